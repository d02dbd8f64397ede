//! WebTorrent: introduces WebRTC peers to each other, whichever nodes have their sockets.
//!
//! The crate plugs into the HTTP frontend as its [`UpgradeHandler`](tidings_tracker::frontend::http::UpgradeHandler).
//! Each `websocket` has a `session` with the peers of its client. The `registry` keeps this node's peers registered with
//! the `owner` of their swarm, an actor on some node, which selects the recipients of offers. Offers and answers then go
//! straight from node to node, through the `relay`. See `docs/design/webtorrent.md`.

#![warn(unreachable_pub)]

mod handoff;
mod inbox;
mod outbox;
mod owner;
mod owner_client;
mod peers;
mod pending_offers;
pub mod protocol;
mod quota;
mod registry;
mod relay;
mod requests;
mod service;
mod session;
mod websocket;

use std::sync::Arc;

use tidings_cluster::NodeId;
use tidings_cluster::link::Services;
use tidings_config::{AllowedOrigins, Settings};
use tidings_protocol::{Counts, InfoHash};
use tidings_tracker::access::{Access, Pool};
use tidings_tracker::outcomes::{Outcomes, TraceSlot};
use tidings_tracker::router::Router;
use tidings_tracker::workers::Workers;
use tokio::time::sleep;

use self::owner::LocalOwner;
pub use self::owner::Totals;
use self::owner_client::OwnerClient;
use self::quota::Quota;
use self::registry::{RENEW_INTERVAL, Registry};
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
    /// The announce interval outside emergency mode, in seconds.
    interval: u32,
    access: Arc<Access>,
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
    /// Starts the owner actor under `supervisor`. It runs on the current runtime, which should be that of a serving
    /// thread, until that shuts down. The automatic limits in `settings` must have been resolved.
    pub fn start(settings: &Settings, parts: Parts, supervisor: Workers) -> Self {
        let Settings { announce, limits, .. } = settings;
        let owner = Arc::new(LocalOwner::new(parts.clone(), limits.max_in_flight));
        let supervisor = supervisor.without_backoff();
        supervisor.spawn("webtorrent-owner", owner.clone(), LocalOwner::run);

        let Parts { me, router, access, outcomes, random } = parts;
        let connections = limits.max_http_connections.max(MIN_CONNECTIONS);
        let inbox_bytes = Pool::new(connections.saturating_mul(INBOX_BYTES_PER_CONNECTION));
        Self {
            relay: Relay::new(me.clone(), router.clone(), outcomes.clone(), inbox_bytes, random()),
            registry: Registry::new(OwnerClient::new(me, router, owner.clone()), outcomes.clone(), random),
            owner,
            _supervisor: supervisor,
            quota: Quota::new(limits),
            pending_offers: Pool::new(connections.saturating_mul(PENDING_OFFERS_PER_CONNECTION)),
            calls: Pool::new(MAX_CALLS),
            origins: AllowedOrigins::new(&announce.webtorrent_origins),
            interval: announce.webtorrent_interval_secs(),
            access,
            outcomes,
            random,
        }
    }

    /// Serves the requests of other nodes. Call it before the node accepts links: a node that finds the service missing
    /// takes WebTorrent to be off here until this node restarts.
    pub fn register_service(self: &Arc<Self>, services: &Services) {
        services.register(WebTorrentService(self.clone()));
    }

    /// Spawns the worker that keeps this node's peers registered with their owners. Call it once the node has joined its
    /// cluster, since it would take itself for the owner of all swarms before.
    pub fn spawn_renewal(self: &Arc<Self>, workers: &Workers) {
        workers.spawn("webtorrent-leases", self.clone(), |tracker| async move {
            loop {
                tracker.registry.renew().await;
                sleep(RENEW_INTERVAL).await;
            }
        });
    }

    /// Makes the owner actor fail and lose its swarms, so that simulations can check the recovery.
    pub fn kill_owner(&self) {
        self.owner.kill();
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
    pub fn owned(&self) -> Totals {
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
