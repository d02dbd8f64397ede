//! Operations and outages of an open or closed tracker, while its lists, counts and peers are in flight.
//!
//! The operator follows the guides, and so waits only until all nodes are ready, never until an import has spread. A
//! node may start, for the first time or again, with or without its disk, behind a firewall or while the others are
//! down. The invariants on peers hold as in any other run.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tidings_api::{AclAction, AclName, AclRequest};
use tidings_protocol::InfoHash;
use tidings_tracker::tables::store_joined_lists;

use super::counts::Counts;
use super::{CONVERGED, GREEN_IS_RIGHT, LEAVES, UNTIL_ENDED};
use crate::sim::invariants::availability;
use crate::sim::plan::{Event, Firewall, Seeds, TTL, Tracker};
use crate::sim::run::{STEP, Simulation};
use crate::sim::{Running, World, custody};

/// No graceful schedule loses an entry of a list.
pub const LISTS_SURVIVE: &str = "lists survive";
/// A change reaches a node over whichever direction works.
pub const LISTS_ARRIVE: &str = "lists arrive";
/// A node that has joined with a token, or that knows of a node with lists, serves no denied torrent.
pub const JOINER_DENIES: &str = "a joiner denies";

const MAX_IMPORT: u32 = 1000;
/// This many entries take longer to reach another node than a node may wait without progress.
const LARGE_IMPORT: u32 = 25_000;
pub(super) const PATIENCE: Duration = Duration::from_secs(90);
/// Longer than a node may keep its clients waiting.
pub(super) const OUTAGE: Duration = Duration::from_secs(25);
/// Longer than any swarm outlives its last announce.
pub(super) const LONG_ABSENCE: Duration = Duration::from_secs(TTL as u64 + 10);

/// Longer than a node that is in contact with all others keeps the hash of a client.
pub(super) const LONG_CUT: Duration = Duration::from_secs(TTL as u64 + 280);

/// An invariant is violated, and the run cannot go on.
pub(crate) struct Violated;

pub(super) type Outcome = Result<(), Violated>;

pub(super) struct Operator<'a> {
    pub simulation: &'a mut Simulation,
    pub world: Arc<World>,
    pub random: SmallRng,
    pub nodes: Range<usize>,
    pub list: AclName,
    /// The entries are the numbers below this one.
    pub imported: u32,
    pub counts: Counts,
    /// While the cluster is closed by its stored settings, the nodes whose disks have learnt of that.
    pub closed_nodes: Option<BTreeSet<usize>>,
}

/// Operates the cluster until shortly before the end of its faults, and leaves all nodes running.
pub(crate) fn run(simulation: &mut Simulation) -> Outcome {
    let world = simulation.world.clone();
    let plan = &world.plan;
    let mut operator = Operator::new(simulation);
    operator.found_cluster()?;
    let is_large = operator.random.random_bool(0.05);
    operator.import(0, if is_large { LARGE_IMPORT } else { 10 });
    operator.check_lists(LISTS_SURVIVE, PATIENCE)?;
    if is_large {
        operator.restart(1, false, None)?;
    } else if plan.faults_end > world.now() + LONG_CUT + Duration::from_secs(160) {
        let node = operator.random.random_range(operator.nodes.clone());
        operator.download_through_cut(node, LONG_CUT)?;
    } else if plan.tracker == Tracker::Closed && operator.random.random_bool(0.4) {
        operator.miss_import()?;
    }
    while world.now() + Duration::from_secs(160) < plan.faults_end && !is_large {
        operator.operate()?;
    }
    operator.check_lists(LISTS_SURVIVE, PATIENCE)?;
    operator.check_counts()?;
    operator.check_settings()?;
    if plan.seeds == Seeds::FirstOnly && !is_large { operator.reinstall_during_outage() } else { Ok(()) }
}

pub(super) fn entry(number: u32) -> InfoHash {
    let mut bytes = [7; 20];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    InfoHash(bytes)
}

impl<'a> Operator<'a> {
    pub(super) fn new(simulation: &'a mut Simulation) -> Self {
        let world = simulation.world.clone();
        let plan = &world.plan;
        Self {
            random: SmallRng::seed_from_u64(plan.seed ^ 0x0be7),
            nodes: 0..plan.nodes.len(),
            list: if plan.tracker == Tracker::Open { AclName::DeniedTorrents } else { AclName::AllowedTorrents },
            imported: 0,
            counts: Counts::default(),
            closed_nodes: None,
            world,
            simulation,
        }
    }

    pub(super) fn process(&self, node: usize) -> Running {
        self.world.running(node).expect("it is running")
    }

    /// Returns the size of a node's list, or `None` while it is down.
    fn entries(&self, node: usize) -> Option<u32> {
        Some(self.world.running(node)?.member.tables.acls.get(self.list).summary().entries as u32)
    }

    fn is_ready(&self, node: usize) -> bool {
        self.world.node(node, |state| state.is_ready())
    }

    pub(super) fn check(&self, invariant: &'static str, holds: bool, failure: impl Into<String>) -> Outcome {
        self.world.checked(invariant);
        if !holds {
            self.world.violated(invariant, failure);
        }
        holds.then_some(()).ok_or(Violated)
    }

    /// Returns whether the condition has held within `limit`.
    pub(super) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.world.now() + limit;
        while !holds(self) && self.world.now() < end {
            self.simulation.step();
            self.watch_closure();
            self.watch_counts();
        }
        holds(self)
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Waits until the running nodes are ready and connected, as `tidings status` would show them.
    pub(super) fn wait_until_ready(&mut self) -> Outcome {
        let up: Vec<usize> = self.nodes.clone().filter(|node| !self.simulation.is_down(*node)).collect();
        let links =
            |it: &Self, node| it.process(node).view().links.all().iter().filter(|link| link.is_routable()).count();
        let are_ready =
            self.run_until(PATIENCE, |it| up.iter().all(|node| it.is_ready(*node) && links(it, *node) == up.len() - 1));
        self.check(CONVERGED, are_ready, "a node is not ready")
    }

    pub(super) fn check_lists(&mut self, invariant: &'static str, limit: Duration) -> Outcome {
        let have_all =
            self.run_until(limit, |it| it.nodes.clone().filter_map(|node| it.entries(node)).all(|n| n == it.imported));
        self.check(invariant, have_all, "not all nodes have all entries")
    }

    /// Starts the nodes for the first time: in turn with tokens, or together with hand-written settings and a firewall.
    fn found_cluster(&mut self) -> Outcome {
        if self.world.plan.seeds == Seeds::FirstOnly {
            for node in self.nodes.clone().skip(1) {
                self.simulation.kill(node);
                self.world.node(node, |state| state.has_token = true);
            }
            for node in self.nodes.clone().skip(1) {
                self.wait_until_ready()?;
                self.simulation.start(node);
            }
            return self.wait_until_ready();
        }
        let node = self.random.random_range(self.nodes.clone());
        let firewall = *Firewall::ALL.choose(&mut self.random).expect("not empty");
        self.simulation.apply(Event::Firewall { node, firewall, time: UNTIL_ENDED });
        let refuses = |it: &Self, node| {
            it.world.node(node, |state| state.serving.is_some())
                && it.process(node).member.access.lists().refuses_clients()
        };
        let has_refused = self.run_until(OUTAGE, |it| {
            it.list == AclName::DeniedTorrents && it.nodes.clone().any(|node| refuses(it, node))
        });
        self.check(availability::NAME, !has_refused, "a node waits for no list")?;
        // Behind a closed gossip port, the others may already have peers, and then rightly count as a cluster.
        let are_ready = firewall == Firewall::Gossip
            || self
                .nodes
                .clone()
                .all(|node| self.entries(node) == Some(0) && self.process(node).member.tables.metadata.is_complete());
        self.check(CONVERGED, are_ready, "a new node waits for the lists")?;
        self.simulation.heal();
        self.wait_until_ready()
    }

    fn operate(&mut self) -> Outcome {
        let node = self.random.random_range(self.nodes.clone());
        // Total silence is a first start, unless the node has a token.
        let kinds = &Firewall::ALL[usize::from(!self.world.node(node, |state| state.has_token))..];
        let firewall = kinds.choose(&mut self.random).copied().filter(|_| self.random.random_bool(0.5));
        match self.random.random_range(0..11) {
            10 => self.restore_counts(node),
            9 => self.download_through_cut(node, Duration::ZERO)?,
            8 => self.change_settings(node, (node + 1) % self.nodes.len())?,
            0 | 1 => self.import(node, 0),
            2 => self.download_any(node, 0..self.imported)?,
            3 => self.leave(node)?,
            operation => self.restart(node, operation < 6, firewall)?,
        }
        Ok(())
    }

    /// Adds so many entries, or a random number for zero.
    pub(super) fn import(&mut self, node: usize, entries: u32) {
        let entries = if entries == 0 { self.random.random_range(1..MAX_IMPORT) } else { entries };
        let numbers = self.imported..self.imported + entries;
        self.world.trace(format!("n{node} imports {numbers:?}"));
        self.imported = numbers.end;
        self.add(node, self.list, numbers.map(entry));
    }

    pub(super) fn add(&self, node: usize, list: AclName, entries: impl Iterator<Item = InfoHash>) {
        let request = AclRequest {
            action: AclAction::Add,
            entries: entries.map(|hash| hash.to_string()).collect(),
            author: "ann".into(),
            reason: "a test".into(),
            dry_run: false,
            replacement: None,
        };
        self.process(node).member.tables.acls.get(list).update(request).expect("the node is ready");
    }

    /// Stops a node. One that does not keep its disk has none.
    fn stop(&mut self, node: usize, keeps_disk: bool) -> Outcome {
        if !keeps_disk {
            custody::discard_disk(&self.world, node);
        }
        self.world.node(node, |state| state.has_disk = keeps_disk);
        self.simulation.apply(Event::Stop { node, down: UNTIL_ENDED });
        let has_stopped = self.run_until(PATIENCE, |it| it.simulation.is_down(node));
        if let Some(closed) = self.closed_nodes.as_mut().filter(|_| !keeps_disk) {
            closed.remove(&node);
        }
        self.check(CONVERGED, has_stopped, "a handover does not end")
    }

    /// Starts a node with an empty disk. One with a token joins again if the issuer is running.
    fn reinstall(&mut self, node: usize) {
        custody::discard_disk(&self.world, node);
        let lists = self.world.running(0).map(|issuer| issuer.member.tables.export_lists().expect("the disk works"));
        self.world.node(node, |state| {
            state.has_disk = true;
            if let Some(lists) = lists.filter(|_| state.has_token) {
                store_joined_lists(&*state.disk.mount(), &lists).expect("the disk works");
            }
        });
        self.simulation.start(node);
    }

    /// Asks a node to leave, and replaces its host if that succeeds.
    fn leave(&mut self, node: usize) -> Outcome {
        self.simulation.apply(Event::Leave { node });
        let has_ended = self.run_until(PATIENCE, |it| it.world.node(node, |state| state.departure.is_none()));
        self.check(CONVERGED, has_ended, "a leave does not end")?;
        if self.world.node(node, |state| state.has_left) {
            self.world.checked(LEAVES);
            self.reinstall(node);
        } else if self.simulation.is_down(node) {
            self.simulation.start(node);
        }
        self.simulation.heal();
        self.wait_until_ready()
    }

    pub(super) fn restart(&mut self, node: usize, keeps_disk: bool, firewall: Option<Firewall>) -> Outcome {
        self.stop(node, keeps_disk)?;
        let everywhere = self.nodes.clone().filter_map(|other| self.entries(other)).min();
        let downtime = STEP * self.random.random_range(1..100);
        self.run_for(downtime);
        if let Some(firewall) = firewall {
            self.simulation.apply(Event::Firewall { node, firewall, time: UNTIL_ENDED });
        }
        if keeps_disk {
            self.simulation.start(node)
        } else {
            self.reinstall(node)
        }
        let has_token = self.world.node(node, |state| state.has_token);
        let answers = |it: &Self| {
            it.world.node(node, |state| state.serving.is_some())
                && !it.process(node).member.access.lists().refuses_clients()
        };
        if self.run_until(OUTAGE, answers)
            && !keeps_disk
            && (has_token || matches!(firewall, None | Some(Firewall::InboundTcp)))
        {
            self.check(JOINER_DENIES, self.entries(node) > Some(0), format!("n{node} serves without a list"))?;
        }
        let limit = if firewall.is_some() { OUTAGE / 2 } else { PATIENCE };
        if self.run_until(limit, |it| it.is_ready(node)) && !keeps_disk {
            self.check(GREEN_IS_RIGHT, self.entries(node) >= everywhere, format!("n{node} is ready without its list"))?;
        }

        let other = (node + self.random.random_range(1..self.nodes.len())) % self.nodes.len();
        if firewall == Some(Firewall::InboundTcp) && self.random.random_bool(0.7) {
            let writer = *[node, other].choose(&mut self.random).expect("not empty");
            self.import(writer, 0);
            self.check_lists(LISTS_ARRIVE, OUTAGE)?;
        } else if firewall.is_some() && self.random.random_bool(0.5) {
            self.leave(other)?;
        }
        self.simulation.heal();
        self.wait_until_ready()
    }

    /// Keeps a host off while torrents are imported and downloaded, until their swarms have expired.
    fn miss_import(&mut self) -> Outcome {
        self.stop(1, true)?;
        let before = self.imported;
        self.import(0, MAX_IMPORT);
        for _ in 0..3 {
            self.download_any(0, before..self.imported)?;
        }
        self.run_for(LONG_ABSENCE);
        self.simulation.start(1);
        self.wait_until_ready()?;
        self.check_counts()
    }

    /// Gives a node with a token an empty disk, and crashes the others around its start. It may then crash too.
    fn reinstall_during_outage(&mut self) -> Outcome {
        self.stop(1, false)?;
        self.simulation.start(1);
        self.world.node(1, |state| state.has_disk = true);
        let head_start = STEP * self.random.random_range(1..100);
        self.run_for(head_start);
        let crashes_too = self.random.random_bool(0.5);
        for node in self.nodes.clone().filter(|node| *node != 1 || crashes_too) {
            custody::begin_census(&self.world);
            self.run_for(2 * STEP);
            self.simulation.kill(node);
        }
        if crashes_too {
            self.simulation.start(1);
        }
        self.run_for(OUTAGE);
        let is_right = !self.is_ready(1) || self.entries(1) == Some(self.imported);
        self.check(GREEN_IS_RIGHT, is_right, "n1 is ready with a part of the list")?;
        for node in self.nodes.clone().filter(|node| *node != 1) {
            self.simulation.start(node);
        }
        self.wait_until_ready()?;
        self.check_lists(LISTS_SURVIVE, PATIENCE)
    }
}
