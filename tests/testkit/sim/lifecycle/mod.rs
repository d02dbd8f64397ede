//! Years of operation of a private tracker in a few minutes of virtual time.
//!
//! Three nodes run the real ledger, tables, links and database. A seed draws faults and [`Operation`]s while clients
//! announce and administrators write. Gossip is replaced by the truth, and nodes with a wrong clock are cut off, as it
//! would cut them off.

mod administrators;
mod clients;
mod damage;
mod identity;
mod net;
mod node;
mod operations;
mod oracle;
pub mod public;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_common::clock::Uptime;

use self::administrators::Token;
use self::clients::Clients;
use self::damage::Integrity;
use self::net::Network;
use self::node::{Backup, Host};
use self::operations::Leave;
pub use self::operations::Operation;
use self::oracle::{Nodes, Oracle};
use super::Violation;
use super::disk::{Condition, Disk};

/// Every answered announce of which a copy survives counts once.
pub const COUNTED_ONCE: &str = "counted once";
/// In the end, all nodes have the same totals and rows, and report no shortfall.
pub const CONVERGED: &str = "converged";
/// No revoked passkey or token, banned or removed user, or removed torrent returns.
pub const STAYS_REVOKED: &str = "stays revoked";
/// A node that reports no error has all that it can know of.
pub const GREEN_IS_RIGHT: &str = "green is right";
/// Within half a minute, a running node reports or repairs any damage to its logs.
pub const SCRUBBED: &str = "scrubbed";
/// A torn write is never taken for damage.
pub const CRASH_IS_NO_DAMAGE: &str = "a crash is no damage";
/// No data passes between clusters or modes.
pub const CLUSTERS_APART: &str = "clusters stay apart";
/// No node starts on a part of a backup.
pub const RESTORED_WHOLE: &str = "restored whole";

const NODES: usize = 3;
const STEP: Duration = Duration::from_millis(50);
const FAULTS_DURATION: Duration = Duration::from_secs(200);
/// Chances per step.
const OPERATION_CHANCE: f64 = 0.02;
const ADMINISTRATION_CHANCE: f64 = 0.03;
/// Time in which healthy, connected nodes must have exchanged everything.
const REPAIR_TIME: Duration = Duration::from_secs(30);
/// Time after which a green node must have a fact. It reports a difference after 15 seconds.
const DETECTION_TIME: Duration = Duration::from_secs(20);
/// Time in which two nodes connect and exchange their status.
const CONTACT_TIME: Duration = Duration::from_secs(3);
const CONVERGENCE_TIME: Duration = Duration::from_secs(90);

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The first violation of each invariant.
    pub violations: Vec<Violation>,
    pub log: Vec<String>,
    pub operations: BTreeMap<Operation, u64>,
    pub handovers: u64,
    pub torn_writes: u64,
    /// Number of damaged disks that were intact again half a minute later.
    pub repairs: u64,
    /// Number of accounts whose totals had to be exact in the end.
    pub exact_accounts: usize,
    /// Number of accounts that may have lost an announce with its last copy.
    pub lossy_accounts: usize,
    pub withdrawals: usize,
    /// Number of times that a green node was checked.
    pub green_checks: u64,
}

struct Simulation {
    random: SmallRng,
    /// Does not include skipped days.
    now: Uptime,
    /// The true time in milliseconds, including skipped days.
    time: Arc<AtomicU64>,
    skipped_days: u64,
    has_wrong_clocks: bool,
    /// Whether the last copy of something may be destroyed. Otherwise, all totals must be exact.
    is_reckless: bool,
    hosts: Vec<Host>,
    network: Network,
    cuts: BTreeSet<(usize, usize)>,
    /// For each connected pair of processes, since when. A process is its node and its number of starts.
    connected_since: BTreeMap<[(usize, u64); 2], Uptime>,
    /// For each node, since when its disk has been working.
    working_since: [Uptime; NODES],
    integrity: [Integrity; NODES],
    /// When a disk was last stalled.
    stalled_at: Option<Uptime>,
    leaving: Option<Leave>,
    /// The process of another cluster that runs in place of a node, and that gossip has failed to keep out.
    stranger: Option<(usize, u64)>,
    backup: Option<Backup>,
    clients: Clients,
    /// The tokens that no administrator has withdrawn yet.
    tokens: Vec<Token>,
    oracle: Oracle,
    report: Report,
}

/// Whether a seed flips about ten times as many bits as the others.
pub const fn has_failing_disks(seed: u64) -> bool {
    seed % 4 == 2
}

/// Runs one seed.
pub fn run(seed: u64) -> Report {
    let mut simulation = Simulation::new(seed);
    simulation.start();
    let faults_end = simulation.now + FAULTS_DURATION;
    while simulation.now < faults_end {
        if simulation.random.random_bool(OPERATION_CHANCE) {
            simulation.operate();
        }
        if has_failing_disks(seed) && simulation.random.random_bool(OPERATION_CHANCE) {
            simulation.try_operation(Operation::FlipBit);
        }
        if simulation.random.random_bool(ADMINISTRATION_CHANCE) {
            let node = simulation.random.random_range(0..NODES);
            simulation.administer(node);
        }
        simulation.run_clients(false);
        simulation.step();
    }
    simulation.recover();
    simulation.check_final();
    simulation.report
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let time = Arc::<AtomicU64>::default();
        let host = |number| Host {
            number,
            disk: Disk::default(),
            offset: Arc::default(),
            time: time.clone(),
            process: None,
            starts: 0,
        };
        let has_wrong_clocks = seed % 2 == 1;
        Self {
            random: SmallRng::seed_from_u64(seed),
            now: Uptime::ZERO,
            hosts: (0..NODES).map(host).collect(),
            time,
            skipped_days: 0,
            has_wrong_clocks,
            is_reckless: seed.is_multiple_of(3),
            network: Network::with_buffers(1 << 20),
            cuts: BTreeSet::new(),
            connected_since: BTreeMap::new(),
            working_since: [Uptime::ZERO; NODES],
            integrity: Default::default(),
            stalled_at: None,
            leaving: None,
            stranger: None,
            backup: None,
            clients: Clients::new(has_wrong_clocks),
            tokens: Vec::new(),
            oracle: Oracle::default(),
            report: Report::default(),
        }
    }

    fn log(&mut self, message: String) {
        self.report.log.push(format!("{:7.2} {message}", self.now.since_start().as_secs_f64()));
    }

    fn violated(&mut self, invariant: &'static str, message: String) {
        if self.report.violations.iter().all(|violation| violation.invariant != invariant) {
            self.log(format!("VIOLATED {invariant}: {message}"));
            self.report.violations.push(Violation { invariant, message });
        }
    }

    fn start(&mut self) {
        for host in &mut self.hosts {
            host.start(&self.network);
        }
        self.run_for(Duration::from_secs(5));
        administrators::populate(&self.hosts[0].usable().expect("it has started").private);
        self.run_for(Duration::from_secs(1));
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step();
        }
    }

    fn step(&mut self) {
        self.update_network();
        self.now += STEP;
        self.time.fetch_add(STEP.as_millis() as u64, Relaxed);
        for host in &self.hosts {
            if host.usable().is_none() {
                self.working_since[host.number] = self.now;
            }
            if let Some(process) = &host.process {
                if host.disk.condition() == Condition::Stalled {
                    self.stalled_at = Some(self.now);
                }
                process.step();
            }
        }
        self.follow_power();
        self.continue_leave();
        if self.now.since_start().subsec_millis() == 0 {
            let leaving = self.leaving.as_ref().map(|leave| leave.node);
            for host in self.hosts.iter().filter(|host| Some(host.number) != leaving) {
                if let Some(process) = host.usable() {
                    process.enrol(host.number);
                }
            }
            self.spread_facts();
            self.check_files();
            self.check_green_nodes();
        }
    }

    fn update_network(&mut self) {
        let is_up = |host: &&Host| host.process.is_some() && host.offset.load(Relaxed) == 0;
        let mut connected = BTreeMap::new();
        for one in self.hosts.iter().filter(is_up) {
            for other in self.hosts.iter().filter(is_up) {
                if one.number != other.number && !self.cuts.contains(&(one.number, other.number)) {
                    let pair = [(one.number, one.starts), (other.number, other.starts)];
                    connected.insert(pair, self.connected_since.get(&pair).copied().unwrap_or(self.now));
                }
            }
        }
        // Like the partition manager, repeat it: links switch to a new incarnation only at a later call.
        if connected == self.connected_since
            && !connected.is_empty()
            && !self.now.since_start().subsec_millis().is_multiple_of(250)
        {
            return;
        }
        self.network.set_connected(
            connected.keys().map(|[one, other]| (one.0, other.0)).chain(self.stranger_pairs()).collect(),
        );
        for host in &self.hosts {
            let alive = connected.keys().filter(|[one, _]| one.0 == host.number).map(|[_, other]| *other);
            if let Some(process) = &host.process {
                process.set_alive(&alive.chain(self.stranger).collect::<Vec<_>>());
            }
        }
        self.connected_since = connected;
    }

    /// Returns a node and the others with a working disk that it has been connected to for `time`.
    fn contacts(&self, node: usize, time: Duration) -> Nodes {
        let has_lasted = |since: Uptime| since + time <= self.now;
        let links = self.connected_since.iter().filter(|([one, _], since)| one.0 == node && has_lasted(**since));
        let others = links.map(|([_, other], _)| other.0).filter(|other| has_lasted(self.working_since[*other]));
        others.fold(1 << node, |nodes, other| nodes | 1 << other)
    }

    fn spread_facts(&mut self) {
        let ago = |seconds| self.now.saturating_sub(Duration::from_secs(seconds));
        let pushed = ago(2)..ago(1);
        let was_any_stalled = self.stalled_at.is_some_and(|time| time >= pushed.start);
        // The reply to an announce can follow its push by five seconds.
        let contact = CONTACT_TIME + Duration::from_secs(7);
        for node in (0..NODES).filter(|node| self.working_since[*node] + contact <= self.now) {
            self.oracle.push(node, self.contacts(node, contact), &pushed, was_any_stalled);
        }
        for node in (0..NODES).filter(|node| self.working_since[*node] + REPAIR_TIME <= self.now) {
            let group = self.contacts(node, REPAIR_TIME);
            self.oracle.spread(group, self.now.saturating_sub(REPAIR_TIME));
        }
    }

    fn check_green_nodes(&mut self) {
        for node in 0..NODES {
            let Some(process) = self.hosts[node].usable().filter(|process| process.is_green()) else { continue };
            // An error is no wrong answer.
            let Ok(totals) = process.totals() else { continue };
            let required =
                self.oracle.requirements(self.contacts(node, Duration::ZERO), self.now.saturating_sub(DETECTION_TIME));
            let wrong = required.missing_credit(&totals).or(required.undone_withdrawal(&process.private));
            let wrong = wrong.or(self.clients.excess_credit(&totals));
            self.report.green_checks += 1;
            if let Some(wrong) = wrong {
                self.violated(GREEN_IS_RIGHT, format!("n{node}: {wrong}"));
            }
        }
    }

    /// Ends all faults, lets the clients finish, and waits for the nodes to agree.
    fn recover(&mut self) {
        self.log("Recovering".into());
        self.cuts.clear();
        while self.leaving.is_some() {
            self.step();
        }
        for host in &mut self.hosts {
            host.offset.store(0, Relaxed);
            host.disk.set_condition(Condition::Working);
            host.disk.keep_power();
            if host.process.is_none() {
                host.start(&self.network);
            }
        }
        // Long enough for a scrub.
        self.run_for(Duration::from_secs(15));
        let has = |part: fn(&node::Process) -> bool| self.hosts.iter().filter_map(Host::usable).any(part);
        if !has(|it| it.private.has_tables()) || !has(|it| it.private.accounting.is_complete()) {
            self.log("No node is complete".into());
            self.restore(0);
        }
        let deadline = self.now + CONVERGENCE_TIME;
        while !self.clients.are_done() && self.now < deadline {
            self.run_clients(true);
            self.step();
        }
        let deadline = self.now + CONVERGENCE_TIME;
        self.run_for(Duration::from_secs(5));
        while self.difference().is_some() && self.now < deadline {
            self.run_for(Duration::from_secs(1));
        }
    }

    /// Describes why the nodes have not converged.
    fn difference(&self) -> Option<String> {
        let processes: Vec<_> = self.hosts.iter().filter_map(Host::usable).collect();
        for (node, process) in processes.iter().enumerate() {
            let replicas = process.private.accounting.replicas();
            if !process.is_green() || replicas.iter().any(|replica| replica.agrees_through.is_none()) {
                return Some(format!("n{node} reports {:?} and {replicas:?}", process.private.shortfalls()));
            }
            if process.totals().ok() != processes[0].totals().ok() {
                return Some(format!("n{node} and n0 have different totals"));
            }
            let rows = |process: &node::Process| {
                let users = process.private.directory.users.snapshot();
                (users.index().by_id.iter().cloned().collect::<Vec<_>>(), process.tables.metadata.digest())
            };
            if rows(process) != rows(processes[0]) {
                return Some(format!("n{node} and n0 have different rows"));
            }
        }
        (!self.clients.are_done()).then(|| "clients are not answered".into())
    }

    fn check_final(&mut self) {
        if let Some(difference) = self.difference() {
            self.violated(CONVERGED, difference);
        }
        let required = self.oracle.requirements(Nodes::MAX, self.now);
        let lossy = self.oracle.lossy_accounts();
        self.report.lossy_accounts = lossy.len();
        self.report.exact_accounts = self.clients.transferred.len() - lossy.len();
        self.report.withdrawals = required.withdrawal_count();
        for node in 0..NODES {
            let process = self.hosts[node].usable().expect("all have started");
            let totals = process.totals().unwrap_or_default();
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
                self.violated(COUNTED_ONCE, format!("n{node}: {wrong}"));
            }
            if let Some(undone) = undone {
                self.violated(STAYS_REVOKED, format!("n{node}: {undone}"));
            }
        }
    }
}
