//! WebTorrent in the simulation. Nodes run the real HTTP frontend on streams in memory.
//!
//! Clients belong to no host, so that they outlive the nodes. The driver moves their bytes between two steps.

pub mod browsers;
pub mod script;
pub mod socket;

use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_config::Settings;
use tidings_node::server::Core;
use tidings_node::server::features::WebTorrentTracker;
use tidings_node::server::frontends::http_context;
use tidings_node::server::member::Member;
use tidings_tracker::access::Access;
use tidings_tracker::frontend::http::{HttpContext, HttpOptions, serve_in_memory};
use tidings_tracker::workers::Workers;
use tidings_webtorrent::{Parts, WebTorrent};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::World;

/// Connections that a node has yet to accept.
const BACKLOG: usize = 256;

/// Takes new connections to a node, each with the address of its client.
pub type Listener = mpsc::Sender<(DuplexStream, IpAddr)>;

thread_local! {
    /// Shared by all nodes of a run, because [`WebTorrent`] takes a function without state.
    static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::seed_from_u64(0));
}

/// Seeds the nodes of the run on this thread.
pub(super) fn seed(seed: u64) {
    RANDOM.set(SmallRng::seed_from_u64(seed ^ 0x77eb));
}

/// Starts WebTorrent with seeded randomness.
pub(super) fn start(settings: &Settings, core: &Core, access: Arc<Access>) -> Arc<dyn WebTorrentTracker> {
    let mut settings = settings.clone();
    settings.limits.fit_into(u64::MAX);
    let random = || RANDOM.with_borrow_mut(|random| random.random());
    let outcomes = core.common.outcomes.clone();
    let parts = Parts { me: settings.node.id.as_str().into(), router: core.router.clone(), access, outcomes, random };
    Arc::new(WebTorrent::start(&settings, parts, core.workers.group()))
}

/// Serves WebSockets until the returned workers stop, unless WebTorrent is off.
pub(super) fn serve(world: &World, node: usize, Member { core, settings, access, webtorrent, .. }: &Member) -> Workers {
    let workers = core.workers.group();
    let Some(webtorrent) = webtorrent.clone() else { return workers };
    let options = HttpOptions::new(settings).expect("the default header is valid");
    let context = HttpContext { upgrades: Some(webtorrent), ..http_context(options, core, access.clone(), None, None) };
    let (listener, connections) = mpsc::channel(BACKLOG);
    workers.spawn_graceful("http", |stop| serve_in_memory(connections, Arc::new(context), stop));
    world.node(node, |state| state.listener = Some(listener));
    workers
}
