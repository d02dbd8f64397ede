//! The process of a simulated node. It runs the real [`Member`], with a simulated disk, network, clock and frontend.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::any::Any;
use tidings_cluster::NodeDescriptor;
use tidings_cluster::link::{Health, LinkLimits, Security, VERSIONS};
use tidings_common::clock::Clock;
use tidings_common::identity::Label;
use tidings_common::identity::{Claim, ClusterId, DataLabel, Mode, ModeSettings};
use tidings_config::Settings;
use tidings_events::Queue;
use tidings_node::server::features::Features;
use tidings_node::server::member::{Exit, Member, MemberParts, OWNERS_PER_THREAD, Reach, Restoring};
use tidings_node::server::{ClusterParts, Core, Identity, MemberSource};
use tidings_protocol::InfoHash;
use tidings_telemetry::event_loop::TICK_INTERVAL;
use tidings_telemetry::trace::Traces;
use tidings_tracker::access::FileLists;
use tidings_tracker::lifecycle::{Departure, Leave, Lifecycle};
use tidings_tracker::partition::{OwnerIndex, OwnerThread, Owners};
use tidings_tracker::router::Router;
use tidings_tracker::workers::WorkerRegistry;
use tidings_webtorrent::WebTorrent;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{interval, sleep};
use turmoil::net::UdpSocket;

use super::clients::{ClientRequest, ClientResponse, Operation};
use super::disk::{Condition, Disk};
use super::dump::{self, Dump};
use super::invariants::{availability, survival, tail_latency};
use super::net::{self, SimNet};
use super::oracle::Route;
use super::plan::{self, Plan, Profile, TTL, Tracker};
use super::run::STEP;
use super::tickets::{self, Payload, TicketTransport};
use super::{EPOCH, Running, SimClock, World, accounting, custody, gossip, webtorrent};
use tidings_tracker::router::SharedRoutes;

/// Owner actors per node.
pub const OWNERS: usize = OWNERS_PER_THREAD;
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
/// Name under which the requests to leave that a node has refused are counted among the checks.
pub const REFUSED_LEAVES: &str = "refused leaves";
pub(super) const CLUSTER: ClusterId = ClusterId(7);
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
    settings.private.enabled = plan.tracker == Tracker::Private;
    settings.private.checkpoint_interval = Duration::from_secs(if plan.profile == Profile::Years { 20 } else { 4 });
    if plan.tracker == Tracker::Closed {
        settings.set("acl.mode", "allow").expect("it is valid");
    }
    settings.events.enabled = true;
    settings.limits.max_hint_queue_size = plan.hint_bytes;
    settings.limits.max_in_flight = MAX_IN_FLIGHT;
    settings.limits.max_swarms = 10_000;
    settings.limits.max_peers = 100_000;
    // All IPv6 peers are in one network, which counts as one host.
    (settings.limits.max_peers_per_host, settings.limits.max_swarm_peers_per_host) = (100_000, 10_000);
    settings.set("announce.peer_ttl", &format!("{TTL}s")).expect("it is valid");
    settings
}

/// Returns the features of all nodes.
pub(super) fn features(plan: &Plan) -> Features {
    Features {
        private: (plan.tracker == Tracker::Private).then_some(tidings_private::open),
        webtorrent: plan.webtorrent.then_some(webtorrent::start),
        events: None,
    }
}

fn describe(world: &World, node: usize, settings: &Settings, label: Label) -> NodeDescriptor {
    let state = &world.nodes.lock()[&node];
    let error = if state.has_absurd_clock() { 0 } else { state.offset.load(Relaxed) };
    NodeDescriptor {
        id: settings.node.id.as_str().into(),
        region: plan::region_name(state.region).as_str().into(),
        incarnation: (EPOCH + world.true_time().as_millis()).saturating_add_signed(error),
        link: SocketAddr::new(turmoil::lookup(plan::name(node)), net::PORT),
        weight: 1,
        replicate: settings.cluster.replicate,
        partitions: settings.cluster.partitions,
        replicas: settings.cluster.replicas_per_region,
        peer_ttl: settings.without_stored().announce.peer_ttl_secs(),
        secret: 7,
        label,
        // A planned upgrade happens at the first restart.
        versions: world.plan.upgrade.filter(|_| state.restarts > 1).unwrap_or(VERSIONS),
    }
}

/// Starts the member of a node, as a process does up to the point at which it waits to listen.
async fn start(world: &Arc<World>, node: usize, seed: u64) -> turmoil::Result<Member> {
    let seeds: Vec<IpAddr> = world.plan.seeds_of(node).map(|at| turmoil::lookup(plan::name(at))).collect();
    let mut settings = settings(world);
    settings.node.id = plan::name(node);
    settings.cluster.seeds = seeds.iter().map(|ip| SocketAddr::new(*ip, gossip::PORT).to_string()).collect();
    let (offset, disk) = world.node(node, |state| {
        settings.cluster.issuer = state.has_token.then(|| "n0:7073".into());
        let keeps_tables = state.has_disk || settings.private.enabled;
        (state.offset.clone(), if keeps_tables { state.disk.clone() } else { Disk::default() })
    });
    disk.set_condition(Condition::Working);
    let modes =
        ModeSettings { mode: if settings.private.enabled { Mode::Private } else { Mode::Public }, convert_to: None };
    let (label, volume) = DataLabel::read(disk.mount())?.claim(modes, Claim::Member(CLUSTER))?;
    let clock: Arc<dyn Clock> = Arc::new(SimClock::new(world, offset));
    let me = describe(world, node, &settings, label);
    let events = Arc::<Queue>::default();
    world.event_queues.lock().push(events.clone());

    let parts = MemberParts {
        features: features(&world.plan),
        me: Some(me.clone()),
        placement_key: [7; 16],
        is_assigned: false,
        lists: FileLists::load(&settings)?,
        clock: clock.clone(),
        random: StdRng::seed_from_u64(seed),
        traces: Traces::off(),
        pseudonyms: None,
        sink: Some(events),
        workers: WorkerRegistry::default(),
        threads: vec![OwnerThread::current()],
        settings,
        volume,
    };
    let restoring = Restoring::open(parts).await?;
    let core = &restoring.member.core;
    let owners = core.router.owners();
    tokio::spawn(tick(world.clone(), node, owners.clone()));
    tokio::spawn(custody::answer_censuses(world.clone(), node, owners.clone(), routes(core)));
    custody::restore(world, node, owners).await;

    let members = if world.plan.chitchat {
        MemberSource::Gossip(Arc::new(TicketTransport { world: world.clone(), node }))
    } else {
        let (gossip, members) = gossip::start(world, node, me.clone(), seeds, seed ^ 1, clock).await?;
        MemberSource::Simulated { members, gossip }
    };
    let gossip = SocketAddr::new(me.link.ip(), gossip::PORT);
    world.node(node, |state| state.incarnation = me.incarnation);
    let parts = ClusterParts {
        net: Arc::new(SimNet { world: world.clone(), node, incarnation: me.incarnation }),
        identity: Identity { link: me.link, me, gossip, gossip_advertised: gossip },
        remembered: Default::default(),
        keys: None,
        security: Security::Plain,
        limits: LinkLimits { distant_round_trip: DISTANT_ROUND_TRIP, ..LinkLimits::default() },
        members,
        sealed: None,
    };
    Ok(restoring.join(Some(parts), false).await?)
}

fn routes(core: &Core) -> SharedRoutes {
    core.routes.clone().expect("a node of a cluster has routes")
}

/// Runs one incarnation of a node until it crashes or exits.
pub async fn run(world: Arc<World>, node: usize) -> turmoil::Result {
    let restarts = world.node(node, |state| {
        state.restarts += 1;
        state.started = world.now();
        state.restarts
    });
    let seed = world.plan.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (node as u64) << 32 ^ restarts;
    let member = Arc::new(start(&world, node, seed).await?);
    let (commands, mut received) = mpsc::unbounded_channel();
    let running = Running {
        commands,
        member: member.clone(),
        runtime: Handle::current(),
        routes: routes(&member.core),
        owners: member.core.router.owners().clone(),
        status: member.cluster.as_ref().expect("it has joined").view.status.clone(),
    };
    world.node(node, |state| state.running = Some(running.clone()));
    if world.plan.profile != Profile::Years
        && let Some(private) = running.private()
    {
        tokio::spawn(accounting::serve(world.clone(), node, private, seed));
    }

    member.admitted(|_| false).await?;
    world.trace(format!("{} serves", plan::name(node)));
    world.node(node, |state| state.serving = Some(world.now()));
    let websockets = webtorrent::serve(&world, node, &member);
    let (stop, stopped) = oneshot::channel();
    let serving = tokio::spawn(Frontend::new(&world, node, &member.core).serve(stopped));
    while let Some(command) = received.recv().await {
        match command {
            Command::Dump(to) => *to.lock() = dump::take(&running, &world.plan).await,
            Command::FailOwner(owner) => {
                fail_owner(&member, owner).await;
                custody::excuse_loss(&world, node);
            }
            Command::Depart(Departure::Leave) => _ = tokio::spawn(ask_to_leave(world.clone(), node, running.clone())),
            Command::Depart(Departure::Stop) => break,
        }
    }

    let stop_serving = async {
        world.node(node, |state| state.serving = None);
        let _ = stop.send(());
        websockets.stop().await;
        let _ = serving.await;
    };
    let has_disk = world.node(node, |state| state.has_disk);
    let exit = member.depart(Reach::Cluster, has_disk, stop_serving, async {}).await;
    end_process(&world, node, &running, exit, has_disk).await;
    Ok(())
}

/// Does what `tidings cluster leave` does, and stops the node if it may leave.
async fn ask_to_leave(world: Arc<World>, node: usize, running: Running) {
    let mut lifecycle = running.member.lifecycle.subscribe();
    running.member.lifecycle.send_modify(Lifecycle::ask_to_leave);
    let _ = lifecycle.wait_for(|it| it.status().leave != Leave::Asked).await;
    let outcome = lifecycle.borrow().status().leave.clone();
    world.trace(format!("the leave of {} is {outcome:?}", plan::name(node)));
    if outcome == Leave::Confirmed {
        let _ = running.commands.send(Command::Depart(Departure::Stop));
    } else {
        world.checked(REFUSED_LEAVES);
        // The others have yet to hear that it stays.
        world.node(node, |state| (state.departure, state.serving) = (None, Some(world.now())));
    }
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
async fn fail_owner(member: &Member, owner: OwnerIndex) {
    let webtorrent = member.webtorrent.as_deref().and_then(|it| (it as &dyn Any).downcast_ref::<WebTorrent>());
    if let Some(webtorrent) = webtorrent {
        webtorrent.kill_owner();
    }
    let _ = member.core.router.visit_owner::<()>(owner, |_, _| std::panic::resume_unwind(Box::new("on purpose"))).await;
}

/// Writes the snapshot of a member that has departed, or excuses the loss that it reports.
async fn end_process(world: &World, node: usize, running: &Running, exit: Exit, has_disk: bool) {
    let unconfirmed = exit.unconfirmed_peers.expect("a node of a cluster counts them");
    world.checked(EXITS);
    survival::check_exit(world, node, unconfirmed);
    if exit.departure == Departure::Stop && has_disk {
        custody::save(world, node, &running.owners, &running.routes).await;
    } else if unconfirmed > 0 {
        world.checked(REPORTED_LOSSES);
        custody::begin_census(world);
        sleep(2 * STEP).await;
        custody::excuse_loss(world, node);
    }
    custody::forget(world, node);
    world.trace(format!("{} ends with {exit:?}", plan::name(node)));
    world.node(node, |state| {
        state.gone = exit.departure == Departure::Leave;
        state.has_left = running.member.lifecycle.borrow().status().leave == Leave::Ended(Vec::new());
        state.running = None;
    });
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
                world.node(self.node, |state| state.nonces.insert(announce.num_want));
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
