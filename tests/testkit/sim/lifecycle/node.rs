//! A node of a private tracker, without swarms and frontends: its tables, its ledger and its links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_accounting::{AccountId, AccountingService, LedgerTime, Options, Storage, StorageError, Totals};
use tidings_api::BackupPage;
use tidings_cluster::NodeId;
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, RemoteNode, Security, Services, VERSIONS};
use tidings_cluster::rpc::Hello;
use tidings_common::clock::{Clock, Uptime};
use tidings_common::identity::Label;
use tidings_common::volume::Volume;
use tidings_config::Settings;
use tidings_private::directory::Directory;
use tidings_private::{ClusterParts, Neighbours, Private, PrivateParts};
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::{Metadata, MetadataError, MetadataService, TableCursor, TablePart};
use tidings_tracker::tables::Tables;
use tidings_tracker::tables::roster::Expectation;
use tidings_tracker::workers::{WorkerRegistry, Workers};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::net::{self, Network};
use super::{NODES, STEP};
use crate::sim::SimClock;
use crate::sim::disk::{Condition, Disk};

const OPTIONS: Options = Options {
    checkpoint_interval: Duration::from_secs(20),
    max_unsettled: 100_000,
    batch_delay: Duration::from_millis(3),
};

pub(super) fn id(node: usize) -> NodeId {
    format!("n{node}").as_str().into()
}

pub(super) fn hello(node: usize, incarnation: u64, label: Label) -> Hello {
    Hello {
        cluster: "sim".into(),
        node: id(node).to_string(),
        region: "eu".into(),
        incarnation,
        versions: VERSIONS,
        partitions: 16,
        replicas: 2,
        peer_ttl: 2400,
        secret: 7,
        label,
    }
}

/// A machine, whether or not its node is running.
pub(super) struct Host {
    pub number: usize,
    pub disk: Disk,
    /// The error of its wall clock in milliseconds.
    pub offset: Arc<AtomicI64>,
    /// The true time in milliseconds since the start of the simulation.
    pub time: Arc<AtomicU64>,
    pub process: Option<Process>,
    pub starts: u64,
}

pub(super) struct Process {
    pub private: Arc<Private>,
    pub tables: Tables,
    links: Arc<Links>,
    neighbours: Arc<Mutex<Neighbours>>,
    _workers: Workers,
    pub runtime: Runtime,
}

/// The contents of a backup.
pub(super) struct Backup {
    pub tables: Vec<TablePart>,
    pub accounts: Vec<BackupPage>,
}

impl Host {
    fn clock(&self) -> Arc<dyn Clock> {
        let millis = self.time.clone();
        let time = move || Uptime::from_millis(millis.load(Relaxed));
        Arc::new(SimClock::with_time(time, self.offset.clone()))
    }

    /// Opens the tables for a new process.
    pub(super) fn open_tables(&mut self, volume: Arc<dyn Volume>) -> Result<(Tables, Directory), MetadataError> {
        self.starts += 1;
        let settings = Settings::default();
        let clock = self.clock();
        let access = Arc::new(Access::new(FileLists::default(), &settings, 0, Arc::new(Emergency::new(&settings))));
        let mut metadata = Metadata::on_volume(volume, clock.clone(), self.starts << 8 | self.number as u64);
        let directory = Directory::open(&mut metadata, access.bans())?;
        Ok((Tables::open_in(metadata, &access, &clock)?, directory))
    }

    pub(super) fn start(&mut self, network: &Network) {
        let (label, volume) = self.claim();
        let (tables, directory) = self.open_tables(volume.clone()).expect("no damage prevents a start");
        let storage = Storage::open(volume).expect("no damage prevents a start");
        let mut settings = Settings::default();
        settings.node.id = id(self.number).to_string();
        let clock = self.clock();
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("no I/O");

        let hello = hello(self.number, self.starts, label);
        let config = LinkConfig { hello, security: Security::Plain, limits: LinkLimits::default() };
        let services = Arc::new(Services::new(|_| true));
        let interface = network.interface(self.number);
        let links = Links::start(net::address(self.number), config, interface, clock.clone(), services.clone());
        let links = runtime.block_on(links).expect("the address is free");

        let entered = runtime.enter();
        let workers = WorkerRegistry::default().group();
        let metadata = MetadataService::start(tables.metadata.clone(), &links, &workers);
        services.register(metadata.clone());
        let parts = PrivateParts {
            tables: &tables,
            directory,
            storage,
            options: OPTIONS,
            clock,
            cluster_key: [7; 16],
            cluster: Some(ClusterParts { links: links.clone(), metadata, is_revoked: Arc::default() }),
            process: self.starts,
        };
        let private = runtime.block_on(Private::start(&settings, parts)).expect("the actor has no name");
        services.register(AccountingService(private.accounting.clone()));
        workers.spawn("compaction", tables.metadata.clone(), Metadata::run_compaction);
        workers.spawn("grace-timers", private.clone(), Private::run_grace_timers);
        workers.spawn("table-scrub", tables.metadata.clone(), Metadata::run_scrub);
        let neighbours = Arc::new(Mutex::new(Neighbours { is_seed_missing: true, ..Neighbours::default() }));
        let current = neighbours.clone();
        tokio::spawn(private.clone().run_lifecycle(Arc::new(move || current.lock().clone())));
        drop(entered);
        self.process = Some(Process { private, tables, links, neighbours, _workers: workers, runtime });
    }

    pub(super) fn kill(&mut self) {
        self.disk.keep_power();
        self.disk.mount();
        self.process = None;
    }

    /// Returns the process if its disk works, so that it can be queried.
    pub(super) fn usable(&self) -> Option<&Process> {
        self.process.as_ref().filter(|_| self.disk.condition() == Condition::Working && !self.disk.is_losing_power())
    }
}

impl Process {
    pub(super) fn step(&self) {
        self.runtime.block_on(async { sleep(STEP).await });
    }

    /// Tells the node which others are alive, with their incarnations, as gossip would. All nodes are seeds.
    pub(super) fn set_alive(&self, alive: &[(usize, u64)]) {
        let _entered = self.runtime.enter();
        let remote = |&(node, incarnation): &_| RemoteNode { id: id(node), incarnation, addr: net::address(node) };
        self.links.set_remote_nodes(&alive.iter().map(remote).collect::<Vec<_>>());
        let is_seed_missing = alive.len() < NODES - 1;
        *self.neighbours.lock() = Neighbours {
            alive: alive.iter().map(|(node, _)| id(*node)).collect(),
            is_seed_missing,
            ..Neighbours::default()
        };
    }

    /// Adds the node to the roster, as a running node does once a second.
    pub(super) fn enrol(&self, node: usize) {
        let running = Expectation::Running {
            region: "eu".into(),
            address: net::address(node).to_string(),
            has_handed_over: false,
        };
        match self.tables.roster.set(id(node).to_string(), Some(running)) {
            Err(MetadataError::Damaged { .. }) => {}
            result => result.expect("the disk works"),
        }
    }

    /// Whether `tidings status` would report no error about the data or a missing node.
    pub(super) fn is_green(&self) -> bool {
        let private = &self.private;
        let alive = self.neighbours.lock().alive.clone();
        let is_reachable = |node: NodeId| self.links.link(&node).is_some_and(|link| link.is_routable());
        private.shortfalls().is_empty()
            && !private.is_loading()
            && private.accounting.journal_disk().error().is_none()
            && private.accounting.checkpoint_disk().error().is_none()
            && private.expected_nodes().chain(alive).all(is_reachable)
    }

    /// Fails if it finds damage.
    pub(super) fn totals(&self) -> Result<BTreeMap<AccountId, Totals>, StorageError> {
        let mut totals = BTreeMap::new();
        let mut next = Some(AccountId::default());
        while let Some(from) = next {
            let page = self.runtime.block_on(self.private.accounting.page(from..=AccountId::MAX, LedgerTime::ZERO))?;
            totals.extend(page.accounts.into_iter().map(|(id, account)| (id, account.totals)));
            next = page.next;
        }
        Ok(totals)
    }

    /// Returns `None` if it finds damage.
    pub(super) fn backup(&self) -> Option<Backup> {
        let mut backup = Backup { tables: Vec::new(), accounts: Vec::new() };
        let mut cursor = Some(TableCursor::default());
        while let Some(at) = cursor {
            let part = self.tables.metadata.backup_part(&at).ok()?;
            cursor = part.next.clone();
            backup.tables.push(part);
        }
        let mut next = Some(AccountId::default());
        while let Some(from) = next {
            let page = self.runtime.block_on(self.private.accounting.backup_page(from)).ok()?;
            next = page.next;
            backup.accounts.push(page);
        }
        Some(backup)
    }
}
