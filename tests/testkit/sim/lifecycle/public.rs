//! Operations and outages of an open tracker, while its access lists are in flight.
//!
//! Two or three nodes run the real tables and links over narrow connections. The operator follows the guides, and so
//! waits only until all nodes are ready, never until an import has spread. A node may start, for the first time or
//! again, with or without its disk, while a firewall cuts it off or while the others are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_api::{AclAction, AclName, AclRequest};
use tidings_cluster::NodeId;
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, RemoteNode, Security, Services};
use tidings_common::clock::{Clock, Uptime};
use tidings_common::identity::{ClusterId, Label, Mode};
use tidings_config::Settings;
use tidings_protocol::InfoHash;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::{Metadata, MetadataService};
use tidings_tracker::tables::Tables;
use tidings_tracker::tables::lifecycle::{Discovery, Origin, TableCopy};
use tidings_tracker::tables::roster::Expectation;
use tidings_tracker::workers::{WorkerRegistry, Workers};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use super::net::{self, Network};
use super::node::{hello, id};
use super::{CONVERGED, GREEN_IS_RIGHT, STEP};
use crate::sim::disk::Disk;
use crate::sim::invariants::availability::{self, MAX_STARTUP};
use crate::sim::{SimClock, Violation};

/// No graceful schedule loses an entry of a list.
pub const LISTS_SURVIVE: &str = "lists survive";

/// A node that knows of a node with lists serves no denied torrent while it waits for them.
pub const JOINER_DENIES: &str = "a joiner denies";

const OPERATIONS: usize = 8;
/// With this many bytes per step, an ordinary import takes up to a second to reach another node.
const BUFFER_BYTES: usize = 1024;
const MAX_IMPORT: u32 = 1000;
/// This many entries take longer to reach another node than a node may wait without progress.
const LARGE_IMPORT: u32 = 25_000;
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than a node may keep its clients waiting.
const OUTAGE: Duration = Duration::from_secs(25);
/// Time after which a node that has heard of no other believes that it is alone.
const SEARCH_TIME: Duration = Duration::from_secs(10);

struct Process {
    copy: TableCopy,
    gossip: Arc<Gossip>,
    incarnation: u64,
    started: Uptime,
    _workers: Workers,
    runtime: Runtime,
}

/// What a process has heard from the others.
#[derive(Default)]
struct Gossip(Mutex<Heard>);

#[derive(Default)]
struct Heard {
    /// The latest incarnation of each node, and whether that has lists. Nodes that fall silent stay.
    nodes: BTreeMap<usize, (u64, bool)>,
    has_searched: bool,
}

impl Discovery for Gossip {
    fn is_alone(&self) -> bool {
        let heard = self.0.lock();
        heard.has_searched && heard.nodes.is_empty()
    }

    fn is_without_lists(&self, node: &NodeId) -> bool {
        self.0.lock().nodes.iter().any(|(other, (_, has_lists))| id(*other) == *node && !has_lists)
    }
}

/// What keeps one node from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    All,
    /// Gossip passes, but no connection does.
    Tcp,
    /// The node can connect to the others, but they cannot connect to it.
    InboundTcp,
    /// Connections would pass, but gossip does not.
    Udp,
}

struct Simulation {
    random: SmallRng,
    millis: Arc<AtomicU64>,
    network: Network,
    disks: Vec<Disk>,
    processes: Vec<Option<Process>>,
    starts: u64,
    cut: Option<(usize, Cut)>,
    /// The entries are the numbers below this one.
    imported: u32,
}

/// Runs one seed.
///
/// # Errors
/// The first violation of an invariant.
pub fn run(seed: u64) -> Result<(), Violation> {
    let nodes = 2 + (seed % 2) as usize;
    let mut simulation = Simulation {
        random: SmallRng::seed_from_u64(seed),
        millis: Arc::default(),
        network: Network::with_buffers(BUFFER_BYTES),
        disks: (0..nodes).map(|_| Disk::default()).collect(),
        processes: (0..nodes).map(|_| None).collect(),
        starts: 0,
        cut: None,
        imported: 0,
    };
    simulation.found_cluster()?;
    if seed % 20 == 19 {
        simulation.import(0, LARGE_IMPORT);
        simulation.check_lists()?;
        simulation.restart(1, false)?;
        return simulation.check_lists();
    }
    for _ in 0..OPERATIONS {
        let node = simulation.random.random_range(0..nodes);
        let entries = simulation.random.random_range(1..MAX_IMPORT);
        match simulation.random.random_range(0..3) {
            0 => simulation.import(node, entries),
            operation => simulation.restart(node, operation == 1)?,
        }
    }
    simulation.check_lists()?;
    simulation.reinstall_during_outage()
}

fn entry(number: u32) -> InfoHash {
    let mut bytes = [7; 20];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    InfoHash(bytes)
}

impl Process {
    fn entries(&self) -> u32 {
        self.copy.tables.acls.get(AclName::DeniedTorrents).summary().entries as u32
    }

    fn is_ready(&self) -> bool {
        self.copy.access.lists().missing().is_none()
    }

    fn refuses_clients(&self) -> bool {
        self.copy.access.lists().refuses_clients()
    }
}

/// The first node has no token, and relies on gossip to tell it of the others.
const fn origin(node: usize) -> Origin {
    if node == 0 { Origin::MayBeFirst } else { Origin::Joined }
}

impl Simulation {
    fn running(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().flatten()
    }

    fn process(&self, node: usize) -> &Process {
        self.processes[node].as_ref().expect("it is running")
    }

    fn start(&mut self, node: usize, origin: Origin) {
        self.starts += 1;
        let millis = self.millis.clone();
        let time = move || Uptime::from_millis(millis.load(Relaxed));
        let clock: Arc<dyn Clock> = Arc::new(SimClock::with_time(time, Arc::default()));
        let settings = Settings::default();
        let access = Arc::new(Access::new(FileLists::default(), &settings, 0, Arc::new(Emergency::new(&settings))));
        let metadata = Metadata::on_volume(self.disks[node].mount(), clock.clone(), self.starts);
        let tables = Arc::new(Tables::open_in(metadata, &access, &clock).expect("the disk works"));

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("no I/O");
        let hello = hello(node, self.starts, Label { id: ClusterId(7), mode: Mode::Public });
        let config = LinkConfig { hello, security: Security::Plain, limits: LinkLimits::default() };
        let services = Arc::new(Services::new(|_| true));
        let links = Links::start(net::address(node), config, self.network.interface(node), clock, services.clone());
        let links = runtime.block_on(links).expect("the address is free");
        let entered = runtime.enter();
        let workers = WorkerRegistry::default().group();
        let service = MetadataService::start(tables.metadata.clone(), &links, &workers);
        let gossip = Arc::<Gossip>::default();
        let discovery = gossip.clone();
        let copy =
            TableCopy { me: id(node), origin, tables, access, service, links, discovery, started: Instant::now() };
        copy.open();
        services.register(copy.service.clone());
        workers.spawn("table-loading", copy.clone(), TableCopy::run);
        drop(entered);
        let started = self.now();
        let incarnation = self.starts;
        self.processes[node] = Some(Process { copy, gossip, incarnation, started, _workers: workers, runtime });
    }

    fn now(&self) -> Uptime {
        Uptime::from_millis(self.millis.load(Relaxed))
    }

    fn draw_cut(&mut self) -> Cut {
        [Cut::All, Cut::Tcp, Cut::InboundTcp, Cut::Udp][self.random.random_range(0..4)]
    }

    /// Starts the nodes for the first time: in turn with tokens, or together with hand-written settings and a firewall.
    fn found_cluster(&mut self) -> Result<(), Violation> {
        let nodes = 0..self.processes.len();
        if self.random.random_bool(0.5) {
            for node in nodes {
                self.start(node, origin(node));
                self.wait_until_ready()?;
            }
            return Ok(());
        }
        self.cut = Some((self.random.random_range(nodes.clone()), self.draw_cut()));
        for node in nodes {
            self.start(node, Origin::MayBeFirst);
        }
        let end = self.now() + OUTAGE;
        while self.now() < end {
            self.step()?;
            if self.running().any(Process::refuses_clients) {
                return Err(Violation { invariant: availability::NAME, message: "a node waits for no list".into() });
            }
        }
        self.run_until(CONVERGED, "a new node is not ready", |it| it.running().all(Process::is_ready))?;
        self.cut = None;
        self.wait_until_ready()
    }

    /// Gives a node that has joined with a token an empty disk, and crashes the others around its start. It may
    /// then crash and restart too.
    fn reinstall_during_outage(&mut self) -> Result<(), Violation> {
        self.disks[1] = Disk::default();
        self.processes[1] = None;
        self.start(1, Origin::Joined);
        for _ in 0..self.random.random_range(0..10) {
            self.step()?;
        }
        for node in (0..self.processes.len()).filter(|node| *node != 1) {
            self.processes[node] = None;
        }
        if self.random.random_bool(0.5) {
            self.processes[1] = None;
            self.start(1, Origin::Joined);
        }
        self.run_for(OUTAGE)?;
        if self.process(1).is_ready() && self.process(1).entries() != self.imported {
            return Err(Violation { invariant: GREEN_IS_RIGHT, message: "n1 is ready with a part of the list".into() });
        }
        self.start(0, Origin::MayBeFirst);
        self.wait_until_ready()?;
        self.check_lists()
    }

    fn check_lists(&mut self) -> Result<(), Violation> {
        let imported = self.imported;
        let have_all = |it: &Self| it.running().all(|process| process.entries() == imported);
        self.run_until(LISTS_SURVIVE, "not all nodes have all entries", have_all)
    }

    fn import(&mut self, node: usize, entries: u32) {
        let numbers = self.imported..self.imported + entries;
        self.imported = numbers.end;
        let request = AclRequest {
            action: AclAction::Add,
            entries: numbers.map(|number| entry(number).to_string()).collect(),
            author: "ann".into(),
            reason: "a test".into(),
            dry_run: false,
            replacement: None,
        };
        self.process(node).copy.tables.acls.get(AclName::DeniedTorrents).update(request).expect("the node is ready");
    }

    /// Stops and starts a node. One that does not keep its disk has none, or leaves and is replaced by a new host.
    fn restart(&mut self, node: usize, keeps_disk: bool) -> Result<(), Violation> {
        let process = self.process(node);
        let copy = process.copy.clone();
        let handover = process.runtime.spawn(async move { copy.hand_over(|_| true, Instant::now() + PATIENCE).await });
        self.run_until(CONVERGED, "a handover does not end", |_| handover.is_finished())?;
        self.processes[node] = None;
        let has_lists_everywhere = self.running().all(|process| process.entries() > 0);
        if !keeps_disk {
            self.disks[node] = Disk::default();
        }
        let downtime = STEP * self.random.random_range(1..40);
        self.run_for(downtime)?;

        self.cut = (node != 0 && self.random.random_bool(0.3)).then(|| (node, self.draw_cut()));
        self.start(node, origin(node));
        if let Some((_, cut)) = self.cut {
            let outage = if self.random.random_bool(0.5) { OUTAGE } else { downtime };
            self.run_for(outage)?;
            let process = self.process(node);
            if !keeps_disk && cut != Cut::InboundTcp && process.is_ready() {
                return Err(Violation { invariant: GREEN_IS_RIGHT, message: format!("n{node} is ready on its own") });
            }
            if !keeps_disk
                && cut == Cut::InboundTcp
                && outage == OUTAGE
                && has_lists_everywhere
                && process.entries() == 0
                && !process.refuses_clients()
            {
                return Err(Violation { invariant: JOINER_DENIES, message: format!("n{node} has fetched no list") });
            }
            self.cut = None;
        } else if !keeps_disk && has_lists_everywhere {
            // A real node does not listen before it has heard of the others.
            self.run_for(3 * STEP)?;
            self.run_until(CONVERGED, "a node does not serve", |it| !it.process(node).refuses_clients())?;
            if self.process(node).entries() == 0 {
                return Err(Violation { invariant: JOINER_DENIES, message: format!("n{node} serves without a list") });
            }
        }
        self.wait_until_ready()?;
        if !keeps_disk && has_lists_everywhere && self.process(node).entries() == 0 {
            return Err(Violation { invariant: GREEN_IS_RIGHT, message: format!("n{node} is ready without a list") });
        }
        Ok(())
    }

    /// Waits until all nodes are ready and connected, as `tidings status` would show them.
    fn wait_until_ready(&mut self) -> Result<(), Violation> {
        let others = self.running().count() - 1;
        let is_linked = |it: &Process| it.copy.links.all().iter().filter(|link| link.is_routable()).count() == others;
        self.step()?;
        self.run_until(CONVERGED, "a node is not ready", |it| it.running().all(|it| it.is_ready() && is_linked(it)))
    }

    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.step()?;
        }
        Ok(())
    }

    fn run_until(
        &mut self,
        invariant: &'static str,
        failure: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..2 * PATIENCE.as_millis() / STEP.as_millis() {
            if holds(self) {
                return Ok(());
            }
            self.step()?;
        }
        Err(Violation { invariant, message: failure.into() })
    }

    /// Returns the pairs of running nodes, each with the cut between them.
    fn pairs(&self) -> Vec<(usize, usize, Option<Cut>)> {
        let running = (0..self.processes.len()).filter(|node| self.processes[*node].is_some());
        let pairs = running.clone().flat_map(|from| running.clone().map(move |to| (from, to)));
        let cut = |from, to| match self.cut {
            Some((node, Cut::InboundTcp)) if node != to => None,
            Some((node, cut)) if node == from || node == to => Some(cut),
            _ => None,
        };
        pairs.filter(|(from, to)| from != to).map(|(from, to)| (from, to, cut(from, to))).collect()
    }

    fn step(&mut self) -> Result<(), Violation> {
        let mut connected = BTreeSet::new();
        for (from, to, cut) in self.pairs() {
            if matches!(cut, None | Some(Cut::Udp)) {
                connected.insert((from, to));
            }
            if !matches!(cut, Some(Cut::All | Cut::Udp)) {
                let Process { incarnation, copy, .. } = self.process(from);
                self.process(to).gossip.0.lock().nodes.insert(from, (*incarnation, copy.has_lists()));
            }
        }
        self.network.set_connected(connected);
        self.millis.fetch_add(STEP.as_millis() as u64, Relaxed);
        self.run_processes();
        self.check_availability()
    }

    /// Checks that only a node that has just started, or that is receiving a large list, refuses its clients.
    fn check_availability(&self) -> Result<(), Violation> {
        let now = self.now();
        for (node, process) in self.processes.iter().enumerate() {
            let Some(process) = process else { continue };
            let is_receiving = process.copy.links.all().iter().any(|link| link.is_routable());
            let has_large_transfer = is_receiving && self.imported >= LARGE_IMPORT;
            let is_starting = now < process.started + MAX_STARTUP;
            if process.refuses_clients() && !is_starting && !has_large_transfer {
                return Err(Violation {
                    invariant: availability::NAME,
                    message: format!("n{node} refuses its clients"),
                });
            }
        }
        Ok(())
    }

    fn run_processes(&self) {
        for (node, process) in self.processes.iter().enumerate() {
            let Some(Process { copy, gossip, started, runtime, .. }) = process else { continue };
            let mut heard = gossip.0.lock();
            heard.has_searched = self.now() >= *started + SEARCH_TIME;
            let remote = |(other, (incarnation, _)): (&usize, &(u64, bool))| RemoteNode {
                id: id(*other),
                incarnation: *incarnation,
                addr: net::address(*other),
            };
            let remotes: Vec<_> = heard.nodes.iter().map(remote).collect();
            drop(heard);
            runtime.block_on(async {
                copy.links.set_remote_nodes(&remotes);
                sleep(STEP).await;
            });
            if copy.tables.metadata.is_complete() {
                let address = net::address(node).to_string();
                let row = Expectation::Running { region: "eu".into(), address, has_handed_over: false };
                // A node that is stopping takes no writes.
                let _ = copy.tables.roster.set(id(node).to_string(), Some(row));
            }
        }
    }
}
