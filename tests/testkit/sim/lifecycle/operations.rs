//! The faults that a run draws, and what its operator does.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tidings_private::HandoverError;
use tidings_tracker::tables::roster::Expectation;
use tokio::task::JoinHandle;

use super::damage::Integrity;
use super::{NODES, Simulation, node};
use crate::sim::disk::{Condition, Damage, Disk};

const HOUR_MILLIS: i64 = 3_600_000;
const DAY_MILLIS: u64 = 86_400_000;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(7);
/// The longest absence outlasts every expiry. After a year, a node would not believe a `tracker id`.
const MAX_SKIPPED_DAYS: u64 = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Kill,
    Start,
    /// Cuts one node off from all others, or from one. It may be down, and start while it is cut off.
    Cut,
    Heal,
    ReplaceDisk,
    /// Deletes the directory of the tables, the journal or the accounts.
    LoseLog,
    LoseFile,
    TruncateFile,
    FlipBit,
    ZeroPage,
    /// Tears a write.
    LosePower,
    /// `tidings cluster leave`, after which the disk is discarded.
    Leave,
    /// `tidings cluster remove` for a dead node, whose disk is discarded.
    Remove,
    BackUp,
    Restore,
    /// Power fails during `tidings cluster restore`, which is then repeated.
    InterruptRestore,
    /// A node that is down is started in the wrong mode, and then with the disk of another cluster.
    StartStranger,
    SkipDays,
    StepClock,
    CorrectClock,
    FillDisk,
    StallDisk,
    DetachDisk,
    RepairDisk,
}

impl Operation {
    /// Each with its relative frequency.
    pub const ALL: [(Self, u32); 24] = [
        (Self::Kill, 5),
        (Self::Start, 22),
        (Self::Cut, 5),
        (Self::Heal, 6),
        (Self::ReplaceDisk, 2),
        (Self::LoseLog, 2),
        (Self::LoseFile, 2),
        (Self::TruncateFile, 2),
        (Self::FlipBit, 6),
        (Self::ZeroPage, 3),
        (Self::LosePower, 4),
        (Self::Leave, 3),
        (Self::Remove, 2),
        (Self::BackUp, 4),
        (Self::Restore, 2),
        (Self::InterruptRestore, 2),
        (Self::StartStranger, 4),
        (Self::SkipDays, 3),
        (Self::StepClock, 2),
        (Self::CorrectClock, 8),
        (Self::FillDisk, 1),
        (Self::StallDisk, 1),
        (Self::DetachDisk, 2),
        (Self::RepairDisk, 8),
    ];
}

/// A node that is leaving.
pub(super) struct Leave {
    pub node: usize,
    pub has_stopped_serving: bool,
    task: JoinHandle<Result<(), HandoverError>>,
}

impl Simulation {
    /// Performs a random operation on a random node, unless it is impossible or would change nothing.
    pub(super) fn operate(&mut self) {
        let (operation, _) =
            *Operation::ALL.choose_weighted(&mut self.random, |(_, weight)| *weight).expect("not empty");
        self.try_operation(operation);
    }

    pub(super) fn try_operation(&mut self, operation: Operation) {
        let node = self.random.random_range(0..NODES);
        if self.perform(operation, node) {
            self.log(format!("{operation:?} n{node}"));
            *self.report.operations.entry(operation).or_default() += 1;
        }
    }

    fn perform(&mut self, operation: Operation, node: usize) -> bool {
        let is_running = self.hosts[node].process.is_some();
        // An announce that is still waiting for its reply may be on this disk alone too.
        let may_destroy = self.is_reckless || !(self.oracle.may_have_last_copy(node) || self.clients.is_any_waiting());
        match operation {
            Operation::Kill if is_running => self.hosts[node].kill(),
            Operation::Start if !is_running => self.hosts[node].start(&self.network),
            Operation::Cut => {
                let spared = self.random.random_range(0..NODES);
                let is_partial = self.random.random_bool(0.3);
                let others = (0..NODES).filter(|other| *other != node && !(is_partial && *other == spared));
                self.cuts.extend(others.flat_map(|other| [(node, other), (other, node)]));
            }
            Operation::Heal if !self.cuts.is_empty() => self.cuts.clear(),
            Operation::ReplaceDisk if may_destroy => self.discard_disk(node),
            Operation::LoseLog if may_destroy => self.lose_log(node),
            Operation::LoseFile if may_destroy => return self.damage_file(node, Damage::Deleted),
            Operation::TruncateFile if may_destroy => return self.damage_file(node, Damage::Truncated),
            Operation::FlipBit if may_destroy => return self.damage_file(node, Damage::FlippedBit),
            Operation::ZeroPage if may_destroy => return self.damage_file(node, Damage::ZeroedPage),
            Operation::LosePower if is_running => self.lose_power(node),
            Operation::Leave if self.leaving.is_none() => {
                let Some(process) = &self.hosts[node].process else { return false };
                let private = process.private.clone();
                let task = process.runtime.spawn(async move { private.prepare_to_leave(HANDOVER_TIMEOUT).await });
                self.leaving = Some(Leave { node, has_stopped_serving: false, task });
            }
            Operation::Remove if !is_running && may_destroy => {
                let Some(other) = self.hosts.iter().find_map(|host| host.usable()) else { return false };
                // That node may be stopping.
                if other.tables.roster.set(node::id(node).to_string(), Some(Expectation::Removed)).is_err() {
                    return false;
                }
                self.discard_disk(node);
            }
            Operation::BackUp => {
                let Some(process) = self.hosts[node].usable().filter(|it| it.private.is_complete()) else {
                    return false;
                };
                // A restored node cannot miss nodes that it has never heard of.
                if process.private.expected_nodes().count() < NODES - 1 {
                    return false;
                }
                let Some(backup) = process.backup() else { return false };
                self.backup = Some(backup);
                self.oracle.back_up(node);
            }
            Operation::Restore if self.backup.is_some() => {
                if self.random.random_bool(0.5) && may_destroy {
                    self.discard_disk(node);
                }
                self.restore(node);
            }
            Operation::InterruptRestore if self.backup.is_some() => {
                if self.random.random_bool(0.5) && may_destroy {
                    self.discard_disk(node);
                }
                self.interrupt_restore(node);
            }
            Operation::StartStranger if !is_running => self.start_stranger(node),
            Operation::SkipDays => {
                let days = *[2, 9, 30, 100].choose(&mut self.random).expect("not empty");
                if self.skipped_days + days > MAX_SKIPPED_DAYS {
                    return false;
                }
                self.skipped_days += days;
                self.time.fetch_add(days * DAY_MILLIS, Relaxed);
                // To the nodes, all contact has ended that long ago.
                self.connected_since.clear();
            }
            Operation::StepClock if self.has_wrong_clocks => {
                let hours =
                    *[-2160, -720, -24, -8, -2, 2, 8, 24, 720, 2160].choose(&mut self.random).expect("not empty");
                self.hosts[node].offset.store(hours * HOUR_MILLIS, Relaxed);
            }
            Operation::CorrectClock => return self.hosts[node].offset.swap(0, Relaxed) != 0,
            Operation::FillDisk if is_running => self.hosts[node].disk.set_condition(Condition::Full),
            Operation::StallDisk if is_running => self.hosts[node].disk.set_condition(Condition::Stalled),
            Operation::DetachDisk if is_running => self.hosts[node].disk.set_condition(Condition::Unavailable),
            Operation::RepairDisk if self.hosts[node].disk.condition() != Condition::Working => {
                self.hosts[node].disk.set_condition(Condition::Working);
            }
            _ => return false,
        }
        true
    }

    fn discard_disk(&mut self, node: usize) {
        self.hosts[node].kill();
        self.hosts[node].disk = Disk::default();
        self.integrity[node] = Integrity::Untouched;
        self.destroy_copies(node);
    }

    pub(super) fn destroy_copies(&mut self, node: usize) {
        self.oracle.destroy(node);
        self.clients.mark_destroyed(node);
    }

    /// Restores the backup or, if there is none, accepts the loss.
    pub(super) fn restore(&mut self, node: usize) {
        self.hosts[node].kill();
        self.working_since[node] = self.now;
        self.hosts[node].restore(self.backup.as_ref());
        if self.backup.is_some() {
            self.oracle.restore(node, self.now);
        }
        self.hosts[node].start(&self.network);
    }

    /// Takes a leaving node through the steps of `tidings cluster leave`.
    pub(super) fn continue_leave(&mut self) {
        let Some(leave) = &mut self.leaving else { return };
        let Some(result) = (&mut leave.task).now_or_never() else { return };
        let node = leave.node;
        let is_handed_over = matches!(result, Ok(Ok(())));
        match &self.hosts[node].process {
            Some(process) if is_handed_over && !leave.has_stopped_serving => {
                let private = process.private.clone();
                leave.task = process.runtime.spawn(async move { private.hand_over(HANDOVER_TIMEOUT, async {}).await });
                leave.has_stopped_serving = true;
                return;
            }
            Some(_) if is_handed_over => {
                self.log(format!("n{node} has left"));
                self.report.handovers += 1;
                let others = (0..NODES).filter(|other| *other != node);
                let others = others.fold(0, |nodes, other| nodes | 1 << other);
                // Clients may already have replies that rely on this node.
                self.collect_replies(false);
                self.oracle.hand_over(node, others);
                self.discard_disk(node);
                self.distrust_damaged_nodes();
            }
            // It stops with a warning, and keeps its disk.
            Some(_) if leave.has_stopped_serving && result.is_ok() => self.hosts[node].kill(),
            _ => {}
        }
        self.leaving = None;
    }
}
