//! WebTorrent: introduces WebRTC peers to each other, whichever nodes have their sockets.
//!
//! The node that has a socket owns its `WebTorrentSession`. The `registry` keeps that node's peers registered with the
//! owners of their swarms, which select the recipients of offers. Offers and answers then go straight from node to
//! node, through the `relay`. See `docs/design/webtorrent.md`.

mod inbox;
mod outbox;
mod owner;
mod peers;
mod pending_offers;
mod quota;
mod registry;
mod relay;
mod requests;
mod service;
mod session;
mod succession;

use std::sync::Arc;

pub use service::{WebTorrentRequest, WebTorrentService};
pub(crate) use session::{Client, WebTorrentSession};
use tidings_cluster::NodeId;
use tidings_config::Limits;
use tidings_protocol::{Counts, InfoHash};
use tokio::time::sleep;

use self::quota::WebTorrentQuota;
use self::registry::{RENEW_INTERVAL, WebTorrentRegistry};
use self::relay::Relay;
use crate::access::Pool;
use crate::outcomes::{Outcomes, TraceSlot};
use crate::partition::WebRtcTotals;
use crate::router::Router;

/// Bytes in all inboxes together, for each connection that the node allows.
const INBOX_BYTES_PER_CONNECTION: usize = 1 << 10;
/// The same for the offers that wait for an answer.
const PENDING_OFFERS_PER_CONNECTION: usize = 16;
/// A lower limit on connections does not shrink those pools, since one socket can have many peers.
const MIN_CONNECTIONS: usize = 16_384;
/// Calls to owners that this node's sockets may have in flight. A prefix can use half: a quarter of a default mailbox.
const MAX_CALLS: usize = 8192;

/// The WebTorrent state of a node.
pub struct WebTorrent {
    registry: WebTorrentRegistry,
    relay: Relay,
    quota: WebTorrentQuota,
    pending_offers: Pool,
    calls: Pool,
    outcomes: Arc<Outcomes>,
    random: fn() -> u64,
}

/// What a node knows about the WebRTC swarm of a torrent.
pub struct SwarmStatus {
    pub owner: NodeId,
    /// `None` if the owner did not respond.
    pub counts: Option<Counts>,
}

impl WebTorrent {
    /// Creates the state of the node `me`. [`Self::run`] must follow. `random` must be uniform.
    pub fn new(me: NodeId, router: Router, outcomes: Arc<Outcomes>, limits: &Limits, random: fn() -> u64) -> Self {
        let connections = limits.max_http_connections.max(MIN_CONNECTIONS);
        let inbox_bytes = Pool::new(connections.saturating_mul(INBOX_BYTES_PER_CONNECTION));
        Self {
            relay: Relay::new(me.clone(), router.clone(), outcomes.clone(), inbox_bytes, random()),
            registry: WebTorrentRegistry::new(me, router, outcomes.clone(), random),
            quota: WebTorrentQuota::new(limits),
            pending_offers: Pool::new(connections.saturating_mul(PENDING_OFFERS_PER_CONNECTION)),
            calls: Pool::new(MAX_CALLS),
            outcomes,
            random,
        }
    }

    /// Keeps this node's peers registered with their owners, until the task is aborted.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.registry.renew().await;
            sleep(RENEW_INTERVAL).await;
        }
    }

    /// Asks the owner of a torrent's WebRTC swarm for its counts.
    pub async fn swarm_status(&self, info_hash: InfoHash) -> SwarmStatus {
        let selection = self.registry.count(info_hash.into(), &mut TraceSlot::Missed).await;
        SwarmStatus {
            owner: self.registry.owner_of(info_hash.into()),
            counts: selection.ok().map(|selection| selection.counts),
        }
    }

    /// Returns the totals of the swarms that this node owns, without waiting for an actor.
    pub fn owned(&self) -> WebRtcTotals {
        self.registry.owned()
    }

    /// Returns the number of open WebSockets.
    pub fn sockets(&self) -> usize {
        self.relay.sockets()
    }

    /// Returns the number of peers on this node's sockets.
    pub fn peers(&self) -> usize {
        self.quota.peers()
    }
}
