//! Member discovery, by gossip or from a simulation.

use std::sync::{Arc, Weak};
use std::time::Duration;

use chitchat::transport::Transport;
use tidings_cluster::gossip_transport::clocks::Clocks;
use tidings_cluster::{Conflict, Members, Membership, MembershipConfig, NodeId, PartitionSet};
use tidings_common::clock::Clock;
use tidings_config::Settings;
use tidings_tracker::partition::Gossip;
use tidings_tracker::tables::lifecycle::{Discovery, TableCopy};
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::ClusterError;
use super::identity::Identity;

pub(super) const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);

/// The source of the member list.
pub enum MemberSource {
    /// Gossip over this transport.
    Gossip(Arc<dyn Transport>),
    /// A simulation's replacement for gossip.
    Simulated { members: watch::Receiver<Arc<Members>>, gossip: Arc<dyn Gossip> },
}

/// A started [`MemberSource`].
pub(super) struct MembershipHandle {
    pub members: watch::Receiver<Arc<Members>>,
    pub gossip: Arc<dyn Gossip>,
    pub conflict: watch::Receiver<Option<Conflict>>,
    /// `None` when simulated.
    pub membership: Option<Arc<Membership>>,
}

impl MembershipHandle {
    pub(crate) async fn start(
        settings: &Settings,
        identity: &Identity,
        source: MemberSource,
        clocks: Arc<Clocks>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, ClusterError> {
        let transport = match source {
            MemberSource::Gossip(transport) => transport,
            MemberSource::Simulated { members, gossip } => {
                return Ok(Self { members, gossip, conflict: watch::channel(None).1, membership: None });
            }
        };

        let addr = identity.gossip;
        let config = MembershipConfig {
            cluster: settings.cluster.name.clone(),
            me: identity.me.clone(),
            listen: addr,
            advertise: identity.gossip_advertised,
            seeds: settings.cluster.seeds.clone(),
            gossip_interval: GOSSIP_INTERVAL,
            clocks,
        };
        let membership = Membership::start(config, transport, clock.clone()).await;
        let membership =
            Arc::new(membership.map_err(|error| ClusterError::Gossip { addr, reason: error.to_string() })?);

        let members = membership.members();
        let conflict = membership.conflict();
        Ok(Self { members, gossip: Arc::new(GossipHandle(membership.clone())), conflict, membership: Some(membership) })
    }
}

/// Advertises this node by gossip.
struct GossipHandle(Arc<Membership>);

impl Gossip for GossipHandle {
    fn set_held(&self, held: PartitionSet) {
        self.0.set_held(held);
    }

    fn set_leaving(&self) {
        self.0.set_leaving();
    }

    fn set_stopping(&self) {
        self.0.set_stopping();
    }

    fn clocks(&self) -> &Clocks {
        self.0.clocks()
    }
}

/// Tells the tables what gossip knows.
pub(super) struct GossipDiscovery {
    pub membership: Weak<Membership>,
    /// Until then, nodes that know this one may yet contact it, even if it has no seeds.
    pub contacted_by: Instant,
}

impl Discovery for GossipDiscovery {
    fn is_alone(&self) -> bool {
        let Some(membership) = self.membership.upgrade() else { return false };
        Instant::now() >= self.contacted_by
            && membership.awaited_seed().is_none()
            && !membership.status().has_found_others
    }

    fn is_without_lists(&self, node: &NodeId) -> bool {
        self.membership.upgrade().is_some_and(|membership| membership.is_without_lists(node))
    }
}

/// Tells the other nodes whether this one has access lists. Never returns.
pub(super) async fn advertise_lists(copy: TableCopy, membership: Arc<Membership>) {
    let mut changes = copy.access.changes();
    loop {
        membership.set_has_lists(copy.has_lists());
        // The sender is a part of `copy`, so it cannot be gone.
        let _ = changes.changed().await;
    }
}
