//! Member discovery, by gossip or from a simulation.

use std::sync::Arc;
use std::time::Duration;

use chitchat::transport::Transport;
use tidings_cluster::gossip_transport::clocks::Clocks;
use tidings_cluster::membership::Gossip;
use tidings_cluster::{Conflict, Members, Membership, MembershipConfig};
use tidings_common::clock::Clock;
use tidings_config::Settings;
use tokio::sync::watch;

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
            Arc::new(membership.map_err(|error| ClusterError::Gossip { addr, reason: format!("{error:#}") })?);

        let members = membership.members();
        let conflict = membership.conflict();
        Ok(Self { members, gossip: membership.clone(), conflict, membership: Some(membership) })
    }
}
