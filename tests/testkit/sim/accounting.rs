//! Accounting in the simulation: clients that move between all nodes, and the invariant on their totals.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tidings_accounting::{
    AccountId, Accounting, AccountingService, Counters, LedgerParts, Observation, Options, Profile, Report, Storage,
};
use tidings_node::server::{Cluster, Core};
use tidings_protocol::Event;
use tidings_tracker::workers::Workers;
use tokio::time::sleep;

use super::World;
use super::disk::Disk;
use crate::transfers::Transfers;

/// Every node ends with exactly the bytes that the clients transferred.
pub const NAME: &str = "exact totals";
const CLIENTS: u32 = 12;
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);
const OPTIONS: Options = Options {
    checkpoint_interval: Duration::from_secs(4),
    max_unsettled: 100_000,
    batch_delay: Duration::from_millis(3),
};

/// The state that outlives the processes of the nodes.
pub struct Ledgers {
    disks: BTreeMap<usize, Disk>,
    idle: VecDeque<Client>,
    /// Uploaded and downloaded bytes of each client that has stopped for good.
    expected: BTreeMap<u32, [u64; 2]>,
    found: BTreeMap<usize, BTreeMap<u32, [u64; 2]>>,
}

#[derive(Clone)]
struct Client {
    user: u32,
    transfers: Transfers,
    echo: Option<Observation>,
}

/// Returns a client to the queue, even if its node crashes.
struct Busy(Arc<World>, Option<Client>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.ledgers.lock().idle.extend(self.1.take());
    }
}

impl Ledgers {
    pub(super) fn new() -> Mutex<Self> {
        let idle = (0..CLIENTS).map(|user| Client { user, transfers: Transfers::default(), echo: None }).collect();
        Mutex::new(Self { disks: BTreeMap::new(), idle, expected: BTreeMap::new(), found: BTreeMap::new() })
    }
}

/// Starts accounting on a node, and the clients that use this node.
pub(super) async fn start(world: &Arc<World>, node: usize, core: &Core, cluster: &Cluster, seed: u64) -> Workers {
    let volume = world.ledgers.lock().disks.entry(node).or_default().mount();
    let parts = LedgerParts {
        storage: Storage::open(volume).expect("readable"),
        options: OPTIONS,
        clock: core.common.clock.clone(),
        links: Some(cluster.view().links),
        process: seed,
        profile: Profile::default(),
        observer: Box::new(|_| {}),
    };
    let accounting = Accounting::start(parts).await.expect("the actor has no name");
    cluster.services().register(AccountingService(accounting.clone()));
    let workers = core.workers.group();
    let ledger = accounting.clone();
    workers.spawn_graceful("ledger", |stop| async move {
        stop.cancelled().await;
        ledger.stop();
    });
    workers
        .spawn("clients", (world.clone(), accounting), move |(world, accounting)| serve(world, node, accounting, seed));
    workers
}

async fn serve(world: Arc<World>, node: usize, accounting: Arc<Accounting>, seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    while world.now() < world.plan.end {
        sleep(ANNOUNCE_INTERVAL).await;
        let is_serving = world.nodes.lock().get(&node).is_some_and(|it| it.serving.is_some() && !it.is_excluded());
        let next = (is_serving && world.runs(node)).then(|| world.ledgers.lock().idle.pop_front()).flatten();
        let mut busy = Busy(world.clone(), next);
        let Some(Client { user, transfers, echo }) = &mut busy.1 else { continue };
        let Transfers { event, uploaded, downloaded, left, .. } = *transfers;
        let counters = Counters::new(uploaded, downloaded, 0);
        let report = Report { event, counters, left, echo: *echo, ..Report::default() };
        match accounting.record(AccountId::new(*user, 1), report.clone()).await {
            Ok(stamp) => *echo = Some(report.receipt(stamp, (stamp.0 / 1_000_000) as u32)),
            // The frontends answer a `stopped` in any case.
            Err(_) if event == Event::Stopped => {}
            Err(_) => continue,
        }
        if !transfers.advance(&mut random, world.now() > world.plan.faults_end) {
            world.ledgers.lock().expected.insert(*user, transfers.totals);
            busy.1 = None;
        }
    }
    let totals = accounting.user_totals(0..=u32::MAX).await.expect("readable");
    let totals = totals.into_iter().map(|((user, _), it)| (user, [it.uploaded, it.downloaded])).collect();
    world.ledgers.lock().found.insert(node, totals);
    if accounting.unsettled_len() == 0 {
        world.checked("settlement");
    }
    std::future::pending().await
}

pub(super) fn check_final(world: &World, nodes: impl Iterator<Item = usize>) {
    let ledgers = world.ledgers.lock();
    for node in nodes {
        world.checked(NAME);
        let found = ledgers.found.get(&node);
        if ledgers.expected.len() < CLIENTS as usize || found != Some(&ledgers.expected) {
            world.violated(NAME, format!("n{node} has {found:?} instead of {:?}", ledgers.expected));
        }
    }
}
