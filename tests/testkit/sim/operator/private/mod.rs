//! Years of operation of a private tracker in a few minutes of virtual time.
//!
//! A seed draws faults and [`Operation`]s for three nodes, while clients announce and administrators write.

mod administrators;
mod clients;
mod damage;
mod identity;
mod operations;
mod oracle;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_common::clock::Uptime;
use tokio::task::JoinHandle;

use self::administrators::Token;
use self::clients::Clients;
use self::damage::Integrity;
pub use self::operations::Operation;
use self::oracle::{Nodes, Oracle, Requirements};
use self::process::{AllTotals, Backup, Process};
use super::{CONVERGED, GREEN_IS_RIGHT};
use crate::sim::World;
use crate::sim::disk::{Condition, Disk};
use crate::sim::run::{STEP, Simulation};

/// Every answered announce of which a copy survives counts once.
pub const COUNTED_ONCE: &str = "counted once";
/// No revoked passkey or token, banned or removed user, or removed torrent returns.
pub const STAYS_REVOKED: &str = "stays revoked";
/// Within half a minute, a running node reports or repairs any damage to its logs.
pub const SCRUBBED: &str = "scrubbed";
/// A torn write is never taken for damage.
pub const CRASH_IS_NO_DAMAGE: &str = "a crash is no damage";
/// No data passes between clusters or modes.
pub const CLUSTERS_APART: &str = "clusters stay apart";
/// No node starts on a part of a backup.
pub const RESTORED_WHOLE: &str = "restored whole";
/// Name under which the writes that a loss of power has torn are counted among the checks.
pub const TORN_WRITES: &str = "torn writes";

const NODES: usize = 3;
/// The operator and the clients act once in this time.
const TURN: Duration = Duration::from_millis(100);
const FAULTS_DURATION: Duration = Duration::from_secs(200);
/// Chances per turn.
const OPERATION_CHANCE: f64 = 0.04;
const ADMINISTRATION_CHANCE: f64 = 0.06;
/// Time in which healthy, connected nodes must have exchanged everything.
const REPAIR_TIME: Duration = Duration::from_secs(30);
/// Time after which a green node must have a fact. It reports a difference after 15 seconds.
const DETECTION_TIME: Duration = Duration::from_secs(20);
/// Time in which two nodes connect and exchange their status.
const CONTACT_TIME: Duration = Duration::from_secs(3);
const CONVERGENCE_TIME: Duration = Duration::from_secs(90);

struct Operator<'a> {
    simulation: &'a mut Simulation,
    world: Arc<World>,
    random: SmallRng,
    has_wrong_clocks: bool,
    /// Whether the last copy of something may be destroyed. Otherwise, all totals must be exact.
    is_reckless: bool,
    /// For each connected pair of processes, since when. A process is its node and its number of starts.
    connected_since: BTreeMap<[(usize, u64); 2], Uptime>,
    /// For each node, since when its disk has been working.
    working_since: [Uptime; NODES],
    integrity: [Integrity; NODES],
    /// When a disk was last stalled.
    stalled_at: Option<Uptime>,
    leaving: Option<usize>,
    /// The node in whose place one of another cluster runs.
    stranger: Option<usize>,
    /// The green nodes that are reading their totals, with what they must have.
    readings: Vec<(usize, Requirements, JoinHandle<Option<AllTotals>>)>,
    backup: Option<Backup>,
    clients: Clients,
    /// The tokens that no administrator has withdrawn yet.
    tokens: Vec<Token>,
    oracle: Oracle,
}

/// Whether a seed flips about ten times as many bits as the others.
pub const fn has_failing_disks(seed: u64) -> bool {
    seed % 4 == 2
}

/// Runs the faults and operations of a plan's seed, and checks the final state.
pub(crate) fn run(simulation: &mut Simulation) {
    let seed = simulation.world.plan.seed;
    let has_wrong_clocks = seed % 2 == 1;
    let mut operator = Operator {
        world: simulation.world.clone(),
        random: SmallRng::seed_from_u64(seed),
        is_reckless: seed.is_multiple_of(3),
        connected_since: BTreeMap::new(),
        working_since: [Uptime::ZERO; NODES],
        integrity: Default::default(),
        stalled_at: None,
        leaving: None,
        stranger: None,
        readings: Vec::new(),
        backup: None,
        clients: Clients::new(has_wrong_clocks),
        tokens: Vec::new(),
        oracle: Oracle::default(),
        has_wrong_clocks,
        simulation,
    };
    operator.run_for(Duration::from_secs(6));
    administrators::populate(&operator.usable(0).expect("it has started").private);
    operator.run_for(Duration::from_secs(1));
    let faults_end = operator.world.now() + FAULTS_DURATION;
    while operator.world.now() < faults_end {
        if operator.random.random_bool(OPERATION_CHANCE) {
            operator.operate();
        }
        if has_failing_disks(seed) && operator.random.random_bool(OPERATION_CHANCE) {
            operator.try_operation(Operation::FlipBit);
        }
        if operator.random.random_bool(ADMINISTRATION_CHANCE) {
            let node = operator.random.random_range(0..NODES);
            operator.administer(node);
        }
        operator.run_clients(false);
        operator.step();
    }
    operator.recover();
    operator.check_final();
}

impl Operator<'_> {
    fn disk(&self, node: usize) -> Disk {
        self.world.node(node, |state| state.disk.clone())
    }

    fn starts(&self, node: usize) -> u64 {
        self.world.node(node, |state| state.restarts)
    }

    fn process(&self, node: usize) -> Option<Process> {
        let running = self.world.running(node).filter(|_| self.stranger != Some(node))?;
        Some(Process { private: running.private()?, running })
    }

    /// Returns the process if its disk works, so that it can be queried.
    fn usable(&self, node: usize) -> Option<Process> {
        let disk = self.disk(node);
        self.process(node).filter(|_| disk.condition() == Condition::Working && !disk.is_losing_power())
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.world.now() < end {
            self.step();
        }
    }

    /// Advances the time by one [`TURN`].
    fn step(&mut self) {
        for _ in 0..TURN.as_millis() / STEP.as_millis() {
            self.simulation.step();
            self.follow_power();
        }
        let now = self.world.now();
        for node in 0..NODES {
            if self.usable(node).is_none() {
                self.working_since[node] = now;
            }
            if self.process(node).is_some() && self.disk(node).condition() == Condition::Stalled {
                self.stalled_at = Some(now);
            }
        }
        self.update_connections();
        self.continue_leave();
        self.check_readings();
        if now.since_start().subsec_millis() < TURN.subsec_millis() {
            self.spread_facts();
            self.check_files();
            self.check_green_nodes();
        }
    }

    /// Notes the pairs of nodes that nothing keeps apart, and whose links work.
    fn update_connections(&mut self) {
        let before = std::mem::take(&mut self.connected_since);
        let reaches = |from, to| {
            let is_open = !self.world.drops_syn(from, to) && self.world.firewall(from).is_none();
            is_open && self.process(from).is_some_and(|process| process.reaches(to))
        };
        let pairs = (0..NODES).flat_map(|one| (0..NODES).map(move |other| [one, other]));
        let connected = pairs.filter(|[one, other]| reaches(*one, *other) && reaches(*other, *one));
        let processes = connected.map(|pair| pair.map(|node| (node, self.starts(node))));
        let since = processes.map(|pair| (pair, before.get(&pair).copied().unwrap_or(self.world.now())));
        self.connected_since = since.collect();
    }

    /// Returns a node and the others with a working disk that it has been connected to for `time`.
    fn contacts(&self, node: usize, time: Duration) -> Nodes {
        let has_lasted = |since: Uptime| since + time <= self.world.now();
        let links = self.connected_since.iter().filter(|([one, _], since)| one.0 == node && has_lasted(**since));
        let others = links.map(|([_, other], _)| other.0).filter(|other| has_lasted(self.working_since[*other]));
        others.fold(1 << node, |nodes, other| nodes | 1 << other)
    }

    fn spread_facts(&mut self) {
        let ago = |seconds| self.world.now().saturating_sub(Duration::from_secs(seconds));
        let pushed = ago(2)..ago(1);
        let was_any_stalled = self.stalled_at.is_some_and(|time| time >= pushed.start);
        // The reply to an announce can follow its push by five seconds.
        let contact = CONTACT_TIME + Duration::from_secs(7);
        for node in (0..NODES).filter(|node| self.working_since[*node] + contact <= self.world.now()) {
            self.oracle.push(node, self.contacts(node, contact), &pushed, was_any_stalled);
        }
        for node in (0..NODES).filter(|node| self.working_since[*node] + REPAIR_TIME <= self.world.now()) {
            let group = self.contacts(node, REPAIR_TIME);
            self.oracle.spread(group, self.world.now().saturating_sub(REPAIR_TIME));
        }
    }

    fn check_green_nodes(&mut self) {
        for node in 0..NODES {
            let Some(process) = self.usable(node).filter(Process::is_green) else { continue };
            let before = self.world.now().saturating_sub(DETECTION_TIME);
            let required = self.oracle.requirements(self.contacts(node, Duration::ZERO), before);
            if let Some(wrong) = required.undone_withdrawal(&process.private) {
                self.world.violated(GREEN_IS_RIGHT, format!("n{node}: {wrong}"));
            }
            self.readings.push((node, required, process.totals()));
        }
    }

    fn check_readings(&mut self) {
        for (node, required, task) in self.readings.extract_if(.., |(.., task)| task.is_finished()) {
            // An error is no wrong answer.
            let Some(Ok(Some(totals))) = task.now_or_never() else { continue };
            self.world.checked(GREEN_IS_RIGHT);
            if let Some(wrong) = required.missing_credit(&totals).or(self.clients.excess_credit(&totals)) {
                self.world.violated(GREEN_IS_RIGHT, format!("n{node}: {wrong}"));
            }
        }
    }

    /// Ends all faults, lets the clients finish, and waits for the nodes to agree.
    fn recover(&mut self) {
        self.world.trace("Recovering");
        self.simulation.heal();
        for node in 0..NODES {
            self.try_operation_on(Operation::CorrectClock, node);
            self.disk(node).set_condition(Condition::Working);
            self.disk(node).keep_power();
        }
        let deadline = self.world.now() + CONVERGENCE_TIME;
        while self.world.nodes.lock().values().any(|it| it.departure.is_some()) && self.world.now() < deadline {
            self.step();
        }
        self.step();
        for node in 0..NODES {
            self.try_operation_on(Operation::Start, node);
        }
        // Long enough for a scrub.
        self.run_for(Duration::from_secs(15));
        let has = |part: fn(Process) -> bool| (0..NODES).filter_map(|node| self.usable(node)).any(part);
        if !has(|it| it.private.has_tables()) || !has(|it| it.private.accounting.is_complete()) {
            self.world.trace("No node is complete");
            self.restore(0);
        }
        let deadline = self.world.now() + CONVERGENCE_TIME;
        while !self.clients.are_done() && self.world.now() < deadline {
            self.run_clients(true);
            self.step();
        }
        let deadline = self.world.now() + CONVERGENCE_TIME;
        self.run_for(Duration::from_secs(5));
        while self.difference().is_some() && self.world.now() < deadline {
            self.run_for(Duration::from_secs(1));
        }
    }

    /// Describes why the nodes have not converged.
    fn difference(&mut self) -> Option<String> {
        let processes: Vec<_> = (0..NODES).filter_map(|node| self.usable(node)).collect();
        let totals: Vec<_> = processes.iter().map(|it| self.simulation.join(it.totals()).flatten()).collect();
        for (node, process) in processes.iter().enumerate() {
            let replicas = process.private.accounting.replicas();
            if !process.is_green() || replicas.iter().any(|replica| replica.agrees_through.is_none()) {
                let status = process.running.member.lifecycle.borrow().status().clone();
                return Some(format!(
                    "n{node} reports {:?}, {status:?} and {replicas:?}",
                    process.private.shortfalls()
                ));
            }
            if totals[node] != totals[0] {
                return Some(format!("n{node} and n0 have different totals"));
            }
            let rows = |process: &Process| {
                let users = process.private.directory.users.snapshot();
                (
                    users.index().by_id.iter().cloned().collect::<Vec<_>>(),
                    process.running.member.tables.metadata.digest(),
                )
            };
            if rows(process) != rows(&processes[0]) {
                return Some(format!("n{node} and n0 have different rows"));
            }
        }
        (!self.clients.are_done()).then(|| "clients are not answered".into())
    }

    fn check_final(&mut self) {
        if let Some(difference) = self.difference() {
            self.world.violated(CONVERGED, difference);
        }
        let required = self.oracle.requirements(Nodes::MAX, self.world.now());
        let lossy = self.oracle.lossy_accounts();
        if self.clients.transferred.len() > lossy.len() {
            self.world.checked(COUNTED_ONCE);
        }
        if required.withdrawal_count() > 0 {
            self.world.checked(STAYS_REVOKED);
        }
        for node in 0..NODES {
            let process = self.usable(node).expect("all have started");
            let totals = self.simulation.join(process.totals()).flatten().unwrap_or_default();
            let undone = required.undone_withdrawal(&process.private);
            let miscounted = self.clients.transferred.iter().find_map(|(account, bytes)| {
                let found = totals.get(account).map_or([0; 2], |it| [it.uploaded, it.downloaded]);
                let is_too_much = found[0] > bytes[0] || found[1] > bytes[1];
                // With receipts, a lost announce costs its own bytes at most.
                let lost = lossy.get(account).copied().unwrap_or_default();
                let is_too_little = found[0] + lost[0] < bytes[0] || found[1] + lost[1] < bytes[1];
                let is_bounded = self.clients.echoes(*account) || !lossy.contains_key(account);
                let is_wrong = is_too_much || (is_too_little && is_bounded);
                is_wrong.then(|| format!("{account:?} has {found:?}, not {bytes:?} bytes"))
            });
            if let Some(wrong) = miscounted.or(required.missing_credit(&totals)) {
                self.world.violated(COUNTED_ONCE, format!("n{node}: {wrong}"));
            }
            if let Some(undone) = undone {
                self.world.violated(STAYS_REVOKED, format!("n{node}: {undone}"));
            }
        }
    }
}
