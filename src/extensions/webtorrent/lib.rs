//! WebTorrent: introduces WebRTC peers to each other, whichever nodes have their sockets.
//!
//! The crate plugs into the HTTP frontend as its [`UpgradeHandler`](tidings_tracker::frontend::http::UpgradeHandler).
//! Each `websocket` has a `session` with the peers of its client. The `registry` keeps this node's peers registered with
//! the `owner` of their swarm, an actor on some node, which selects the recipients of offers. Offers and answers then go
//! straight from node to node, through the `relay`.
//!
//! ```text
//! announce:  leecher ──> us-1 <──> ap-2, the owner, which names the seeder and its node
//! offer:                 us-1 ───> eu-1 ──> seeder
//! answer:    leecher <── us-1 <─── eu-1 <── seeder
//! ```
//!
//! A WebRTC peer can be reached only through its socket, so its record is worthless without the node that has that
//! socket. These peers are therefore not replicated. A swarm also has one owner in the whole cluster, rather than one
//! in each region. An announce may cross an ocean, but the owner knows whether a peer id is taken, and how many offers
//! each peer has had. It sees no addresses or session descriptions.

#![warn(unreachable_pub)]

mod handoff;
mod node;
mod owner;
mod owner_client;
mod peers;
pub mod protocol;
mod queues;
mod quota;
mod registry;
mod relay;
mod requests;
mod service;
mod session;
mod websocket;

use std::sync::Arc;

use tidings_cluster::NodeId;
use tidings_config::{AllowedOrigins, Settings};
use tidings_tracker::access::{Access, Pool};
use tidings_tracker::outcomes::Outcomes;
use tidings_tracker::router::Router;
use tidings_tracker::workers::Workers;

pub use self::node::{METRICS, start};
use self::owner::LocalOwner;
use self::owner_client::OwnerClient;
use self::quota::Quota;
use self::registry::Registry;
use self::relay::Relay;
pub use self::service::WebTorrentService;

/// Bytes in all inboxes together, for each connection that the node allows.
const INBOX_BYTES_PER_CONNECTION: usize = 1 << 10;
/// The same for the offers that wait for an answer.
const PENDING_OFFERS_PER_CONNECTION: usize = 16;
/// A lower limit on connections does not shrink those pools, since one socket can have many peers.
const MIN_CONNECTIONS: usize = 16_384;
/// Calls to owners that this node's sockets may have in flight. A prefix can use half: a quarter of a default mailbox.
const MAX_CALLS: usize = 8192;

/// The parts of a node on which WebTorrent builds.
#[derive(Clone)]
pub struct Parts {
    /// The name of this node.
    pub me: NodeId,
    pub router: Router,
    pub access: Arc<Access>,
    pub outcomes: Arc<Outcomes>,
    /// Returns uniformly distributed random numbers.
    pub random: fn() -> u64,
}

/// The WebTorrent tracker of a node.
pub struct WebTorrent {
    owner: Arc<LocalOwner>,
    /// Restarts the owner actor when it fails.
    _supervisor: Workers,
    registry: Registry,
    relay: Relay,
    quota: Quota,
    pending_offers: Pool,
    calls: Pool,
    origins: AllowedOrigins,
    access: Arc<Access>,
    outcomes: Arc<Outcomes>,
    random: fn() -> u64,
}

impl WebTorrent {
    /// Starts the owner actor under `supervisor`. It runs on the current runtime, which should be that of a serving
    /// thread, until that shuts down. The automatic limits in `settings` must have been resolved.
    pub fn start(settings: &Settings, parts: Parts, supervisor: Workers) -> Self {
        let Settings { announce, limits, .. } = settings;
        let owner = Arc::new(LocalOwner::new(parts.clone(), limits.max_in_flight));
        let supervisor = supervisor.without_backoff();
        supervisor.spawn("webtorrent-owner", owner.clone(), LocalOwner::run);

        let connections = limits.max_http_connections.max(MIN_CONNECTIONS);
        let inbox_bytes = Pool::new(connections.saturating_mul(INBOX_BYTES_PER_CONNECTION));
        let relay = Relay::new(&parts, inbox_bytes);
        let Parts { me, router, access, outcomes, random } = parts;
        Self {
            relay,
            registry: Registry::new(OwnerClient::new(me, router, owner.clone()), outcomes.clone(), random),
            owner,
            _supervisor: supervisor,
            quota: Quota::new(limits),
            pending_offers: Pool::new(connections.saturating_mul(PENDING_OFFERS_PER_CONNECTION)),
            calls: Pool::new(MAX_CALLS),
            origins: AllowedOrigins::new(&announce.webtorrent_origins),
            access,
            outcomes,
            random,
        }
    }

    /// Makes the owner actor fail and lose its swarms, so that simulations can check the recovery.
    #[cfg(any(test, feature = "test-util"))]
    pub fn kill_owner(&self) {
        self.owner.kill();
    }
}
