//! Accounting in the simulation: clients that move between all nodes, and the invariant on their totals.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tidings_accounting::{AccountId, Counters, Observation, Report};
use tidings_private::Private;
use tidings_protocol::Event;
use tokio::time::sleep;

use super::World;
use crate::transfers::Transfers;

/// Every node ends with exactly the bytes that the clients transferred.
pub const NAME: &str = "exact totals";
const CLIENTS: u32 = 12;
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);

/// The state that outlives the processes of the nodes.
pub struct Ledgers {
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
        Mutex::new(Self { idle, expected: BTreeMap::new(), found: BTreeMap::new() })
    }
}

/// Runs the clients that use this node.
pub(super) async fn serve(world: Arc<World>, node: usize, private: Arc<Private>, seed: u64) {
    let accounting = &private.accounting;
    let mut random = SmallRng::seed_from_u64(seed);
    while world.now() < world.plan.end {
        sleep(ANNOUNCE_INTERVAL).await;
        let is_serving = world.nodes.lock().get(&node).is_some_and(|it| it.serving.is_some() && !it.is_excluded());
        let next = (is_serving && world.runs(node) && private.has_tables())
            .then(|| world.ledgers.lock().idle.pop_front())
            .flatten();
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
