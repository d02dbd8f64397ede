//! What the endpoints report on: handles to the parts of a running node.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::api::SiteReport;
use super::load::LoadMeter;
use crate::access::shared::ChangeLog;
use crate::frontend::http::{HttpContext, SharedCertificate};
use crate::frontend::udp::UdpContext;
use crate::net::outbox::Outbox;
use crate::partition::snapshot::SnapshotStatus;
use crate::partition::{Answers, Replication, SharedStatus};
use crate::router::Router;
use tidings_cluster::gossip::clocks::Clocks;
use tidings_cluster::link::Links;
use tidings_cluster::{Conflict, Membership, SealedTransport};
use tidings_common::clock::Clock;
use tidings_common::config::Settings;
use tidings_common::telemetry::event_loop::EventLoop;

/// The node that the endpoints report on.
pub struct Context {
    pub settings: Settings,
    pub addrs: Addrs,
    /// How many threads serve announces.
    pub threads: usize,
    pub router: Router,
    pub udp: Arc<UdpContext>,
    pub http: Arc<HttpContext>,
    /// Those of all serving threads.
    pub outboxes: Vec<Arc<Outbox>>,
    /// The capacity of the receive queues of all UDP sockets, in bytes of memory.
    pub udp_receive_bytes: usize,
    /// Those of the serving threads and of the control runtime.
    pub event_loops: Vec<Arc<EventLoop>>,
    pub answers: Arc<Answers>,
    /// How busy the node is; see [`measure`](super::measure).
    pub load: LoadMeter,
    /// `None` without a data directory.
    pub snapshots: Option<Arc<SnapshotStatus>>,
    /// `None` for a node without a cluster.
    pub cluster: Option<ClusterView>,
    /// `None` for a node without a cluster.
    pub replication: Option<Arc<Replication>>,
    /// The access lists that all nodes share.
    pub lists: Arc<ChangeLog>,
    /// The certificate for HTTPS that all nodes share.
    pub certificate: Arc<SharedCertificate>,
    /// What the agent of this site has last reported.
    pub site: Mutex<Option<SiteReport>>,
    /// Notified by a request to leave the cluster.
    pub leave: Arc<Notify>,
    pub clock: Arc<dyn Clock>,
}

/// The addresses that a node listens on, with the ports that the system chose for port 0.
#[derive(Clone, Debug, Default)]
pub struct Addrs {
    pub udp: Vec<SocketAddr>,
    pub udp_proxied: Vec<SocketAddr>,
    pub http: Vec<SocketAddr>,
    /// `None` when operations are switched off.
    pub ops: Option<SocketAddr>,
}

/// The parts of a node that connect it to its cluster.
pub struct ClusterView {
    /// The cluster as the partition manager sees it.
    pub status: Arc<SharedStatus>,
    pub links: Arc<Links>,
    /// Weak, so that a node can stop its membership while operations are still up.
    pub membership: Weak<Membership>,
    /// `None` when gossip does not go over the network.
    pub sealed: Option<Arc<SealedTransport>>,
    /// In seconds since the Unix epoch; `None` for a cluster without keys.
    pub certificate_expires: Option<Arc<AtomicU64>>,
    /// What keeps this node or others from being part of the cluster.
    pub conflict: watch::Receiver<Option<Conflict>>,
    /// The clocks of other nodes.
    pub clocks: Arc<Clocks>,
}
