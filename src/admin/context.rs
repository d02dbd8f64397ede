//! Handles to the components of a running node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tidings_api::{PopReport, ReplayCounts};
use tidings_cluster::gossip_transport::clocks::Clocks;
use tidings_cluster::link::Links;
use tidings_cluster::{Conflict, Members, Membership, NodeId, NodeVerifier, SealedTransport};
use tidings_common::clock::Clock;
use tidings_common::identity::Label;
use tidings_config::Settings;
use tidings_telemetry::event_loop::EventLoop;
use tidings_telemetry::pseudonyms::Pseudonyms;
use tidings_tracker::frontend::http::{HttpContext, SharedCertificate};
use tidings_tracker::frontend::udp::UdpContext;
use tidings_tracker::lifecycle::{Phase, SharedLifecycle};
use tidings_tracker::metadata::MetadataService;
use tidings_tracker::net::outbox::Outbox;
use tidings_tracker::outcomes::Outcomes;
use tidings_tracker::partition::snapshot::SnapshotStatus;
use tidings_tracker::partition::{Replication, SharedStatus};
use tidings_tracker::router::Router;
use tidings_tracker::tables::Tables;
use tidings_tracker::tables::settings::Current;
use tidings_tracker::workers::WorkerRegistry;
use tokio::sync::watch;

use super::features::{Feature, Users, WebRtcSwarms};
use super::health::Health;
use super::load::LoadMeter;
use crate::setup::Setup;

/// The components of a node that the admin API and the statistics page report on.
pub struct Context {
    /// The node's own. Those that the cluster can store are in [`Self::current`].
    pub settings: Settings,
    /// The cluster whose data the node has, and its mode.
    pub label: Label,
    pub addrs: Addrs,
    /// Number of threads that serve announces.
    pub threads: usize,
    pub router: Router,
    pub udp: Arc<UdpContext>,
    pub http: Arc<HttpContext>,
    /// One outbox per serving thread.
    pub outboxes: Vec<Arc<Outbox>>,
    /// Total capacity of the UDP sockets' receive buffers.
    pub udp_receive_bytes: usize,
    /// Event loops of the serving threads and the control runtime.
    pub event_loops: Vec<Arc<EventLoop>>,
    pub outcomes: Arc<Outcomes>,
    /// The names of clients and users in traces and lookups.
    pub pseudonyms: Arc<Pseudonyms>,
    /// Held while a lookup reads all peers, so that only one does at a time.
    pub peer_search: tokio::sync::Mutex<()>,
    pub torrent_listing: Arc<crate::torrents::Listings>,
    /// The listed torrents that this node owns, and that have lost their last seeder.
    pub lost_seeders: AtomicU64,
    /// Recent request rates and latencies.
    pub load: LoadMeter,
    pub health: Health,
    pub setup: Setup,
    /// `None` without a data directory.
    pub snapshots: Option<Arc<SnapshotStatus>>,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterView>,
    /// `None` on a standalone node.
    pub replication: Option<Arc<Replication>>,
    pub tables: Arc<Tables>,
    pub workers: WorkerRegistry,
    /// The cluster-wide HTTPS certificate.
    pub certificate: Arc<SharedCertificate>,
    /// Last report of the PoP's edge agent.
    pub pop: Mutex<Option<PopReport>>,
    pub lifecycle: SharedLifecycle,
    pub clock: Arc<dyn Clock>,
    /// Identifies this run of the node.
    pub incarnation: u64,
    /// `None` unless the event stream is enabled.
    pub events: Option<Arc<dyn Feature>>,
    /// `None` in public mode.
    pub users: Option<Arc<dyn Users>>,
    /// `None` unless `announce.webtorrent` is set.
    pub webtorrent: Option<Arc<dyn WebRtcSwarms>>,
    /// Results of the replay API since startup, without dry runs.
    pub replayed: Mutex<ReplayCounts>,
}

impl Context {
    /// Returns the settings in force.
    pub fn current(&self) -> Arc<Current> {
        self.tables.settings.current()
    }

    /// Whether the node has begun to stop. Health checks then fail, so that load balancers drain it.
    pub(crate) fn is_stopping(&self) -> bool {
        self.lifecycle.borrow().status().phase >= Phase::HandingOver
    }

    /// Returns the optional features that run on this node.
    pub(crate) fn features(&self) -> impl Iterator<Item = Arc<dyn Feature>> {
        let users = self.users.clone().map(|it| it as _);
        let webtorrent = self.webtorrent.clone().map(|it| it as _);
        [users, webtorrent, self.events.clone()].into_iter().flatten()
    }
}

/// Bound listen addresses, with port 0 resolved to the actual port.
#[derive(Clone, Debug, Default)]
pub struct Addrs {
    pub udp: Vec<SocketAddr>,
    pub udp_proxied: Vec<SocketAddr>,
    pub http: Vec<SocketAddr>,
    /// The listener that requires client certificates, if any.
    pub mtls: Option<SocketAddr>,
    /// `None` if the admin API is disabled.
    pub admin: Option<SocketAddr>,
}

/// The components that connect a node to its cluster.
#[derive(Clone)]
pub struct ClusterView {
    /// Status published by the partition manager.
    pub status: Arc<SharedStatus>,
    pub links: Arc<Links>,
    /// The members as gossip lists them.
    pub members: watch::Receiver<Arc<Members>>,
    /// Knows how the tables of the other nodes compare with this one's.
    pub tables: MetadataService,
    /// Weak, so that membership can shut down before the admin API does.
    pub membership: Weak<Membership>,
    /// Has the revocation lists of all nodes. `None` in a cluster without keys.
    pub verifier: Option<Arc<ArcSwap<NodeVerifier>>>,
    /// Whether the cluster has revoked this node's certificate.
    pub is_revoked: Arc<AtomicBool>,
    /// `None` when gossip does not go over the network.
    pub sealed: Option<Arc<SealedTransport>>,
    /// Expiry of the node certificate in seconds since the Unix epoch; `None` in a cluster without keys.
    pub certificate_expires: Option<Arc<AtomicU64>>,
    /// A conflict that keeps this or another node out of the cluster.
    pub conflict: watch::Receiver<Option<Conflict>>,
    /// Clock offsets of remote nodes.
    pub clocks: Arc<Clocks>,
    pub connectivity: Arc<ArcSwap<Connectivity>>,
    pub clock: Arc<dyn Clock>,
}

impl ClusterView {
    /// Returns the nodes other than `me` that are alive, or that gossip has not forgotten yet.
    pub fn other_nodes(&self, me: &NodeId) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<_> = self.links.all().iter().map(|link| link.target().id.clone()).collect();
        // A seed that has just been reached has no link yet.
        nodes.extend(self.members.borrow().0.iter().filter(|it| it.alive && it.id != *me).map(|it| it.id.clone()));
        nodes
    }
}

/// The state of the network between this node and the others.
#[derive(Default)]
pub struct Connectivity {
    /// Set, with an explanation, while this node reaches other holders but no node reaches it.
    pub unreachable: Option<String>,
    /// Whether the node is `unreachable` only as it is after any start, until the others have learnt of it.
    pub awaits_first_link: bool,
    /// Lasting faults, most important first.
    pub faults: Vec<NetworkFault>,
}

/// A lasting fault between this node and another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkFault {
    /// The other node, or this one if the fault affects all its links.
    pub node: NodeId,
    pub layer: FaultLayer,
    pub description: String,
}

/// What keeps two nodes apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultLayer {
    /// Traffic between members does not pass.
    Network,
    /// A process runs at the address of a member that has left or is down, but is not admitted.
    Admission,
}
