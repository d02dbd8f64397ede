//! A simulated node: the parts of `tidings_node::server::Node`, without threads, files and real sockets.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tidings_cluster::NodeDescriptor;
use tidings_cluster::link::{Health, LinkLimits, Security, VERSIONS};
use tidings_common::clock::Clock;
use tidings_common::identity::Label;
use tidings_config::Settings;
use tidings_events::Queue;
use tidings_node::server::{Cluster, ClusterParts, Core, Departure, Identity, MemberSource};
use tidings_protocol::InfoHash;
use tidings_telemetry::event_loop::TICK_INTERVAL;
use tidings_telemetry::trace::Traces;
use tidings_tracker::partition::{ManagerMessage, OwnerIndex, OwnerThread, Owners};
use tidings_tracker::router::Router;
use tidings_tracker::workers::WorkerRegistry;
use tidings_webtorrent::WebTorrent;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{interval, sleep};
use turmoil::net::UdpSocket;

use super::clients::{ClientRequest, ClientResponse, Operation};
use super::dump::{self, Dump};
use super::invariants::{availability, survival, tail_latency};
use super::net::{self, SimNet};
use super::oracle::Route;
use super::plan::{self, Plan, TTL};
use super::run::STEP;
use super::tickets::{self, Payload, TicketTransport};
use super::{Running, SimClock, World, accounting, custody, gossip, webtorrent};

/// Owner actors per node.
pub const OWNERS: usize = 2;
/// Maximum requests in flight per owner.
pub const MAX_IN_FLIGHT: usize = 512;
/// Delays are rounded up to steps, so a round trip takes up to 80 ms even inside a region.
pub const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(90);
/// Name under which hedges are counted among the checks.
pub const HEDGES: &str = "hedges";
/// Name under which graceful exits are counted among the checks.
pub const EXITS: &str = "exits";
/// Name under which exits that report a loss are counted among the checks.
pub const REPORTED_LOSSES: &str = "reported losses";
/// Port for client requests.
pub const PORT: u16 = 6969;

/// A command from the driver to a node.
pub enum Command {
    Dump(Arc<Mutex<Option<Dump>>>),
    FailOwner(OwnerIndex),
    Depart(Departure),
}

/// Returns `cluster.hedge_delay`: the default, plus as much as steps can make a healthy reply exceed two round trips.
pub fn hedge_delay(plan: &Plan) -> Duration {
    // A ping that leaves at the end of a step can be back after one more.
    Settings::default().cluster.hedge_delay + plan.local_round_trip().saturating_sub(2 * STEP)
}

/// Returns the settings shared by all nodes.
pub fn settings(world: &World) -> Settings {
    let mut settings = Settings::default();
    let cluster = &mut settings.cluster;
    let plan = &world.plan;
    cluster.name = "sim".into();
    cluster.partitions = plan.partitions;
    cluster.replicas_per_region = plan.replicas;
    cluster.hedge_delay = hedge_delay(plan);
    cluster.rebalance_delay = Duration::from_secs(8);
    cluster.seeds = vec!["192.0.2.1:7071".into()];
    settings.events.enabled = true;
    settings.limits.max_hint_queue_size = plan.hint_bytes;
    settings.limits.max_in_flight = MAX_IN_FLIGHT;
    settings.limits.max_swarms = 10_000;
    settings.limits.max_peers = 100_000;
    // All IPv6 peers are in one network, which counts as one host.
    (settings.limits.max_peers_per_host, settings.limits.max_swarm_peers_per_host) = (100_000, 10_000);
    settings.announce.peer_ttl = Duration::from_secs(TTL.into());
    settings
}

fn node_settings(world: &World, seeds: &[IpAddr]) -> Settings {
    let mut settings = settings(world);
    settings.cluster.seeds = seeds.iter().map(|ip| SocketAddr::new(*ip, gossip::PORT).to_string()).collect();
    settings
}

/// Returns a node's protocol version range, which a planned upgrade changes at its first restart.
fn versions(world: &World, restarts: u64) -> [u16; 2] {
    world.plan.upgrade.filter(|_| restarts > 1).unwrap_or(VERSIONS)
}

fn identity(
    settings: &Settings,
    node: usize,
    region: usize,
    ip: IpAddr,
    versions: [u16; 2],
    clock: &dyn Clock,
) -> NodeDescriptor {
    NodeDescriptor {
        id: plan::name(node).as_str().into(),
        region: plan::region_name(region).as_str().into(),
        incarnation: clock.now().wall_millis,
        link: SocketAddr::new(ip, net::PORT),
        weight: 1,
        replicate: settings.cluster.replicate,
        partitions: settings.cluster.partitions,
        replicas: settings.cluster.replicas_per_region,
        peer_ttl: settings.announce.peer_ttl_secs(),
        secret: 7,
        label: Label::default(),
        versions,
    }
}

/// Runs one incarnation of a node until it crashes or exits.
pub async fn run(world: Arc<World>, node: usize) -> turmoil::Result {
    let ip = turmoil::lookup(plan::name(node));
    let seeds: Vec<IpAddr> = world.plan.seeds_of(node).map(|at| turmoil::lookup(plan::name(at))).collect();
    let settings = node_settings(&world, &seeds);
    let (offset, region, restarts) = {
        let mut nodes = world.nodes.lock();
        let state = nodes.get_mut(&node).expect("registered");
        state.restarts += 1;
        state.departure = None;
        (state.offset.clone(), state.region, state.restarts)
    };
    let seed = world.plan.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (node as u64) << 32 ^ restarts;
    let clock: Arc<dyn Clock> = Arc::new(SimClock::new(&world, offset));
    let me = identity(&settings, node, region, ip, versions(&world, restarts), &*clock);
    let events = settings.events.enabled.then(Arc::<Queue>::default);
    world.event_queues.lock().extend(events.clone());
    let sink = events.map(|queue| queue as _);
    let core = Core::new(&settings, &[7; 16], Some(&me), clock.clone(), Traces::off(), sink, WorkerRegistry::default());
    let (tracker, access) = world.plan.webtorrent.then(|| webtorrent::start(&core, &settings, me.id.clone())).unzip();
    let (restarted, restarted_owners) = mpsc::unbounded_channel();
    let on_restart = Arc::new(move |owner| _ = restarted.send(owner));
    let _supervisor = core.start_owners(vec![OwnerThread::current()], OWNERS, seed, on_restart).await?;
    let routes = core.routes.clone().expect("a node of a cluster has routes");
    let owners = core.router.owners().clone();
    let frontend = Frontend::new(&world, node, &core);
    tokio::spawn(tick(world.clone(), node, owners.clone()));
    tokio::spawn(custody::answer_censuses(world.clone(), node, owners.clone(), routes.clone()));
    custody::restore(&world, node, &owners).await;

    let gossip_addr = SocketAddr::new(ip, gossip::PORT);
    let members = if world.plan.chitchat {
        MemberSource::Gossip(Arc::new(TicketTransport { world: world.clone(), node }))
    } else {
        let (gossip, members) = gossip::start(&world, node, me.clone(), seeds, seed ^ 1, clock).await?;
        MemberSource::Simulated { members, gossip }
    };
    let incarnation = me.incarnation;
    let parts = ClusterParts {
        identity: Identity { link: me.link, me, gossip: gossip_addr, gossip_advertised: gossip_addr },
        routes: routes.clone(),
        keys: None,
        security: Security::Plain,
        net: Arc::new(SimNet { world: world.clone(), node, incarnation }),
        limits: LinkLimits { distant_round_trip: DISTANT_ROUND_TRIP, ..LinkLimits::default() },
        members,
        sealed: None,
    };
    let cluster = Cluster::start(&settings, &core, parts, tracker.clone().map(|it| it as _)).await?;
    refill_owners(&cluster, restarted_owners);
    let ledger = world.plan.accounting.then(|| accounting::start(&world, node, &core, &cluster, seed));
    let _accounting = OptionFuture::from(ledger).await;
    let (commands, mut received) = mpsc::unbounded_channel();
    {
        let mut nodes = world.nodes.lock();
        let state = nodes.get_mut(&node).expect("registered");
        state.incarnation = incarnation;
        let status = cluster.view().status;
        state.running = Some(Running { commands, routes: routes.clone(), owners: owners.clone(), status });
    }
    let started = world.now();
    cluster.wait_until_joined(&settings).await?;
    super::invariants::availability::check_startup(&world, node, started);
    world.trace(format!("{} serves", plan::name(node)));
    world.nodes.lock().get_mut(&node).expect("registered").serving = Some(world.now());
    let websockets = webtorrent::serve(&world, node, &core, &settings, tracker.clone().zip(access));
    let (stop, stopped) = oneshot::channel();
    let serving = tokio::spawn(frontend.serve(stopped));

    let mut withdrawal = None;
    let (departure, unconfirmed) = loop {
        tokio::select! {
            biased;
            command = received.recv() => match command {
                Some(Command::Dump(to)) => *to.lock() = dump::take(&owners, &routes, &cluster, &world.plan).await,
                Some(Command::FailOwner(owner)) => {
                    fail_owner(&core, tracker.as_deref(), owner).await;
                    custody::excuse_loss(&world, node);
                }
                Some(Command::Depart(departure)) => {
                    let withdrawn = cluster.withdraw(departure, world.plan.disks.contains(&node));
                    withdrawal = Some(withdrawn.map(move |unconfirmed| (departure, unconfirmed)).boxed());
                }
                None => return Ok(()),
            },
            Some(withdrawn) = OptionFuture::from(withdrawal.as_mut()) => break withdrawn,
        }
    };
    drop(withdrawal);
    world.nodes.lock().get_mut(&node).expect("registered").serving = None;
    let _ = stop.send(());
    websockets.stop().await;
    let _ = serving.await;
    exit(&world, node, &core, cluster, departure, unconfirmed).await;
    Ok(())
}

/// Ticks the owners, which makes them send their deltas, unless the process is paused.
async fn tick(world: Arc<World>, node: usize, owners: Arc<Owners>) {
    let mut ticks = interval(TICK_INTERVAL);
    loop {
        ticks.tick().await;
        for owner in owners.load().iter().filter(|_| world.runs(node)) {
            owner.tick();
        }
    }
}

/// Makes an owner actor panic, without a message on standard error. The owner of the WebRTC swarms fails with it.
async fn fail_owner(core: &Core, webtorrent: Option<&WebTorrent>, owner: OwnerIndex) {
    if let Some(webtorrent) = webtorrent {
        webtorrent.kill_owner();
    }
    let _ = core.router.visit_owner::<()>(owner, |_, _| std::panic::resume_unwind(Box::new("on purpose"))).await;
}

/// Has the partition manager refill each owner that has restarted. It restores no snapshot.
fn refill_owners(cluster: &Cluster, mut restarted: mpsc::UnboundedReceiver<OwnerIndex>) {
    let manager = cluster.manager().clone();
    tokio::spawn(async move {
        while let Some(owner) = restarted.recv().await {
            let _ = manager.cast(ManagerMessage::Replaced(owner, None));
        }
    });
}

/// Ends the process of a node whose frontends have stopped.
async fn exit(world: &World, node: usize, core: &Core, cluster: Cluster, departure: Departure, mut unconfirmed: u64) {
    unconfirmed += cluster.flush().await;
    cluster.stop().await;
    world.checked(EXITS);
    survival::check_exit(world, node, unconfirmed);
    if departure == Departure::Stop && world.plan.disks.contains(&node) {
        custody::save(world, node, core.router.owners(), core.routes.as_ref().expect("a node of a cluster")).await;
    } else if unconfirmed > 0 {
        world.checked(REPORTED_LOSSES);
        custody::begin_census(world);
        sleep(2 * STEP).await;
        custody::excuse_loss(world, node);
    }
    custody::forget(world, node);
    world.trace(format!("{} exits after {departure:?}, with {unconfirmed} unconfirmed records", plan::name(node)));
    let mut nodes = world.nodes.lock();
    let state = nodes.get_mut(&node).expect("registered");
    state.gone = departure == Departure::Leave;
    state.running = None;
}

#[derive(Clone)]
struct Frontend {
    world: Arc<World>,
    node: usize,
    clock: Arc<dyn Clock>,
    router: Router,
}

impl Frontend {
    fn new(world: &Arc<World>, node: usize, core: &Core) -> Self {
        let clock = core.common.clock.clone();
        let router = core.router.clone();
        Self { world: world.clone(), node, clock, router }
    }

    /// Serves client requests, each in its own task.
    async fn serve(self, mut stopped: oneshot::Receiver<()>) {
        let Ok(socket) = tickets::bind(PORT).await else { return };
        let world = &self.world;
        let socket = Arc::new(socket);
        let started = self.world.now();
        loop {
            let got = tokio::select! {
                biased;
                _ = &mut stopped => break,
                got = world.tickets.recv(&socket) => got,
            };
            while !world.runs(self.node) {
                sleep(TICK_INTERVAL).await;
            }
            let mut next = got.ok();
            while let Some((payload, from)) = next {
                // On a real host, requests sent before startup would have found no socket.
                if let Payload::ClientRequest(request) = payload
                    && request.sent >= started
                {
                    tokio::spawn(self.clone().respond(request, from, socket.clone()));
                }
                next = world.tickets.try_recv(&socket);
            }
        }
        // Drain in-flight requests.
        sleep(Duration::from_millis(700)).await;
    }

    async fn respond(self, request: ClientRequest, from: SocketAddr, socket: Arc<UdpSocket>) {
        let world = &self.world;
        let router = &self.router;
        let start_time = world.now();
        let metrics = &router.cluster().expect("a node of a cluster").metrics;
        let last_resort_before = metrics.last_resort.load(Relaxed);
        let hedges = || metrics.hedges_won.load(Relaxed) + metrics.hedges_lost.load(Relaxed);
        let hedges_before = hedges();
        let mut route = Route::Direct;
        let shed_before = router.owners().shed.load(Relaxed);
        let mut reply = None;
        let mut counts = None;
        match &request.operation {
            Operation::Announce(announce) => {
                world.nodes.lock().get_mut(&self.node).expect("registered").nonces.insert(announce.num_want);
                let was_bypassed = self.is_bypassed(&announce.info_hash);
                // The kernel of a paused node would have noted when the datagram arrived.
                let waited = start_time.duration_since(request.sent + world.plan.local_round_trip());
                let received = self.clock.uptime().saturating_sub(waited);
                let replied = router.announce_received_at(*announce, received).await;
                if was_bypassed || self.is_bypassed(&announce.info_hash) {
                    route = Route::Detour;
                }
                reply = replied.map_err(|error| world.trace(format!("{}: {error}", plan::name(self.node)))).ok();
            }
            Operation::Scrape(info_hashes) => counts = router.scrape(info_hashes).await.ok(),
        }
        let shed = router.owners().shed.load(Relaxed) > shed_before;
        availability::check_response(world, self.node, start_time, reply.is_some() || counts.is_some(), shed);
        tail_latency::check_response(world, self.node, start_time);
        if hedges() > hedges_before {
            world.checked(HEDGES);
            let took = world.now().duration_since(start_time);
            world.trace(format!("{} hedged during a request that took {took:?}", plan::name(self.node)));
            route = Route::Detour;
        }
        if metrics.last_resort.load(Relaxed) > last_resort_before {
            route = Route::LastResort;
        }
        let response = ClientResponse { id: request.id, reply, counts, route };
        world.tickets.send(&socket, from, Payload::ClientResponse(response)).await;
    }

    /// Whether a node of this region passes over a reachable holder of a swarm.
    fn is_bypassed(&self, info_hash: &InfoHash) -> bool {
        let owners = self.router.owners();
        let partition = owners.partition(owners.hash(info_hash));
        let nodes = self.world.nodes.lock();
        let neighbours = nodes.values().filter(|node| node.region == nodes[&self.node].region);
        neighbours.filter_map(|node| node.running.as_ref()).any(|running| {
            let routes = running.routes.load();
            routes.table.in_region(partition).iter().any(|&holder| {
                let health = routes.remote(holder).map(|remote| remote.link.health());
                matches!(health, Some(Health::Behind | Health::Suspected))
            })
        })
    }
}
