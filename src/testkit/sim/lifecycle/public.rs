//! Graceful operations on a public tracker, while its access lists are in flight.
//!
//! Two or three nodes run the real tables and links over narrow connections. The operator follows the guides, and so
//! waits only until all nodes are ready, never until an import has spread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_api::{AclAction, AclName, AclRequest};
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, RemoteNode, Security, Services};
use tidings_common::clock::{Clock, Uptime};
use tidings_common::identity::{ClusterId, Label, Mode};
use tidings_config::Settings;
use tidings_protocol::InfoHash;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::{Metadata, MetadataService};
use tidings_tracker::tables::Tables;
use tidings_tracker::tables::lifecycle::{Origin, TableCopy};
use tidings_tracker::tables::roster::Expectation;
use tidings_tracker::workers::{WorkerRegistry, Workers};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use super::net::{self, Network};
use super::node::{hello, id};
use super::{CONVERGED, GREEN_IS_RIGHT, STEP};
use crate::sim::disk::Disk;
use crate::sim::{SimClock, Violation};

/// No graceful schedule loses an entry of a list.
pub const LISTS_SURVIVE: &str = "lists survive";

const OPERATIONS: usize = 8;
/// With this many bytes per step, the largest import takes about a second to reach another node.
const BUFFER_BYTES: usize = 1024;
const MAX_IMPORT: u32 = 1000;
const PATIENCE: Duration = Duration::from_secs(60);

struct Process {
    copy: TableCopy,
    incarnation: u64,
    _workers: Workers,
    runtime: Runtime,
}

struct Simulation {
    random: SmallRng,
    millis: Arc<AtomicU64>,
    network: Network,
    disks: Vec<Disk>,
    processes: Vec<Option<Process>>,
    starts: u64,
    /// A node that reaches no other, and of which the others have not heard.
    isolated: Option<usize>,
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
        isolated: None,
        imported: 0,
    };
    for node in 0..nodes {
        simulation.start(node, if node == 0 { Origin::MayBeFirst } else { Origin::Joined });
        simulation.wait_until_ready()?;
    }
    for _ in 0..OPERATIONS {
        let node = simulation.random.random_range(0..nodes);
        match simulation.random.random_range(0..3) {
            0 => simulation.import(node),
            operation => simulation.restart(node, operation == 1)?,
        }
    }
    let imported = simulation.imported;
    let have_all = |it: &Simulation| it.running().all(|process| process.entries() == imported);
    simulation.run_until(LISTS_SURVIVE, "not all nodes have all entries", have_all)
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
        !self.copy.access.lists().is_loading()
    }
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
        let copy = TableCopy { me: id(node), origin, tables, access, service, links };
        copy.open();
        services.register(copy.service.clone());
        workers.spawn("table-loading", copy.clone(), TableCopy::run);
        drop(entered);
        self.processes[node] = Some(Process { copy, incarnation: self.starts, _workers: workers, runtime });
    }

    fn import(&mut self, node: usize) {
        let numbers = self.imported..self.imported + self.random.random_range(1..MAX_IMPORT);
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
        self.run_for_a_while();

        // The first node has no token, and relies on gossip to tell it of the others.
        let origin = if node == 0 { Origin::MayBeFirst } else { Origin::Joined };
        self.isolated = (origin == Origin::Joined && self.random.random_bool(0.3)).then_some(node);
        self.start(node, origin);
        if self.isolated.is_some() {
            self.run_for_a_while();
            if !keeps_disk && self.process(node).is_ready() {
                return Err(Violation { invariant: GREEN_IS_RIGHT, message: format!("n{node} is ready on its own") });
            }
            self.isolated = None;
        }
        self.wait_until_ready()?;
        if !keeps_disk && has_lists_everywhere && self.process(node).entries() == 0 {
            return Err(Violation { invariant: GREEN_IS_RIGHT, message: format!("n{node} is ready without a list") });
        }
        Ok(())
    }

    /// Waits until all nodes are ready and connected, as `tidings status` would show them.
    fn wait_until_ready(&mut self) -> Result<(), Violation> {
        let is_linked = |it: &Process| it.copy.links.all().iter().all(|link| link.is_routable());
        self.step();
        self.run_until(CONVERGED, "a node is not ready", |it| it.running().all(|it| it.is_ready() && is_linked(it)))
    }

    fn run_for_a_while(&mut self) {
        for _ in 0..self.random.random_range(1..40) {
            self.step();
        }
    }

    fn run_until(
        &self,
        invariant: &'static str,
        failure: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..2 * PATIENCE.as_millis() / STEP.as_millis() {
            if holds(self) {
                return Ok(());
            }
            self.step();
        }
        Err(Violation { invariant, message: failure.into() })
    }

    fn step(&self) {
        let is_reachable = |node: &usize| self.processes[*node].is_some() && self.isolated != Some(*node);
        let reachable: Vec<usize> = (0..self.processes.len()).filter(is_reachable).collect();
        let pairs = reachable.iter().flat_map(|one| reachable.iter().map(move |other| (*one, *other)));
        let pairs: BTreeSet<_> = pairs.filter(|(one, other)| one != other).collect();
        self.network.set_connected(pairs.clone());
        self.millis.fetch_add(STEP.as_millis() as u64, Relaxed);
        for (node, process) in self.processes.iter().enumerate() {
            let Some(Process { copy, runtime, .. }) = process else { continue };
            let remote = |&(_, other): &(usize, usize)| RemoteNode {
                id: id(other),
                incarnation: self.process(other).incarnation,
                addr: net::address(other),
            };
            let remotes: Vec<_> = pairs.iter().filter(|(one, _)| *one == node).map(remote).collect();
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
