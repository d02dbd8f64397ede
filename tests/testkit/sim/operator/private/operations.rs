//! The faults that a run draws, and what its operator does.

use std::sync::atomic::Ordering::Relaxed;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tidings_tracker::tables::roster::Expectation;

use super::damage::Integrity;
use super::{NODES, Operator};
use crate::sim::chaos::ActiveFault;
use crate::sim::custody;
use crate::sim::disk::{Condition, Damage};
use crate::sim::operator::{LEAVES, UNTIL_ENDED};
use crate::sim::plan::{self, Event, Firewall};

const HOUR_MILLIS: i64 = 3_600_000;
const DAY_MILLIS: u64 = 86_400_000;
/// The longest absence outlasts every expiry. After a year, a node would not believe a `tracker id`.
const MAX_SKIPPED_DAYS: u64 = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum Operation {
    Kill,
    Stop,
    Start,
    /// Cuts one node off from all others, or from one. It may be down, and start while it is cut off.
    Cut,
    /// Closes one protocol or one direction of a node.
    Firewall,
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
    pub const ALL: [(Self, u32); 26] = [
        (Self::Stop, 2),
        (Self::Firewall, 2),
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

impl Operator<'_> {
    /// Performs a random operation on a random node, unless it is impossible or would change nothing.
    pub(super) fn operate(&mut self) {
        let (operation, _) =
            *Operation::ALL.choose_weighted(&mut self.random, |(_, weight)| *weight).expect("not empty");
        self.try_operation(operation);
    }

    pub(super) fn try_operation(&mut self, operation: Operation) {
        let node = self.random.random_range(0..NODES);
        self.try_operation_on(operation, node);
    }

    pub(super) fn try_operation_on(&mut self, operation: Operation, node: usize) {
        if self.perform(operation, node) {
            self.world.trace(format!("{operation:?} n{node}"));
            self.world.checked(operation.into());
        }
    }

    fn perform(&mut self, operation: Operation, node: usize) -> bool {
        let is_down = self.simulation.is_down(node);
        let is_running = self.process(node).is_some();
        let time = UNTIL_ENDED;
        // An announce that is still waiting for its reply may be on this disk alone too.
        let is_spare = !(self.oracle.may_have_last_copy(node) || self.clients.is_any_waiting());
        // A leave promises nothing if the node that has confirmed it is destroyed before it ends.
        let may_destroy = (self.is_reckless || is_spare) && self.leaving.is_none();
        match operation {
            Operation::Kill if !is_down => self.simulation.kill(node),
            Operation::Stop if is_running => self.simulation.apply(Event::Stop { node, down: time }),
            Operation::Start if is_down => self.simulation.start(node),
            Operation::Cut if self.random.random_bool(0.3) => {
                self.simulation.apply(Event::Cut { from: node, to: (node + 1) % NODES, time })
            }
            Operation::Cut => self.simulation.apply(Event::Isolate { node, time }),
            Operation::Firewall => {
                let firewall = *Firewall::ALL.choose(&mut self.random).expect("not empty");
                self.simulation.apply(Event::Firewall { node, firewall, time });
            }
            Operation::Heal => return self.simulation.heal(),
            Operation::ReplaceDisk if may_destroy => self.discard_disk(node),
            Operation::LoseLog if may_destroy => self.lose_log(node),
            Operation::LoseFile if may_destroy => return self.damage_file(node, Damage::Deleted),
            Operation::TruncateFile if may_destroy => return self.damage_file(node, Damage::Truncated),
            Operation::FlipBit if may_destroy => return self.damage_file(node, Damage::FlippedBit),
            Operation::ZeroPage if may_destroy => return self.damage_file(node, Damage::ZeroedPage),
            Operation::LosePower if is_running => self.lose_power(node),
            Operation::Leave if is_running && self.leaving.is_none() => {
                self.simulation.apply(Event::Leave { node });
                self.leaving = Some(node);
            }
            Operation::Remove if is_down && may_destroy => {
                let Some(other) = (0..NODES).find_map(|other| self.usable(other)) else { return false };
                // Its tables may be damaged.
                if other.running.member.tables.roster.set(plan::name(node), Some(Expectation::Removed)).is_err() {
                    return false;
                }
                self.discard_disk(node);
            }
            Operation::BackUp => {
                let Some(process) = self.usable(node).filter(|it| it.private.is_complete()) else {
                    return false;
                };
                // A restored node cannot miss nodes that it has never heard of.
                if process.private.expected_nodes().count() < NODES - 1 {
                    return false;
                }
                let Some(backup) = self.simulation.join(process.backup()).flatten() else { return false };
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
            Operation::StartStranger if is_down => self.start_stranger(node),
            Operation::SkipDays => {
                let days = *[2, 9, 30, 100].choose(&mut self.random).expect("not empty");
                if self.world.skipped.load(Relaxed) / DAY_MILLIS + days > MAX_SKIPPED_DAYS {
                    return false;
                }
                self.world.skipped.fetch_add(days * DAY_MILLIS, Relaxed);
                // To the nodes, all contact has ended that long ago.
                self.connected_since.clear();
            }
            Operation::StepClock if self.has_wrong_clocks => {
                let hours =
                    *[-2160, -720, -24, -8, -2, 2, 8, 24, 720, 2160].choose(&mut self.random).expect("not empty");
                self.simulation.apply(Event::Clock { node, millis: hours * HOUR_MILLIS, time });
            }
            Operation::CorrectClock => {
                return self.simulation.chaos.end_if(&mut self.simulation.sim, |_, it| it == ActiveFault::Clock(node));
            }
            Operation::FillDisk if is_running => self.disk(node).set_condition(Condition::Full),
            Operation::StallDisk if is_running => self.disk(node).set_condition(Condition::Stalled),
            Operation::DetachDisk if is_running => self.disk(node).set_condition(Condition::Unavailable),
            Operation::RepairDisk if self.disk(node).condition() != Condition::Working => {
                self.disk(node).set_condition(Condition::Working);
            }
            _ => return false,
        }
        true
    }

    fn discard_disk(&mut self, node: usize) {
        self.simulation.kill(node);
        custody::discard_disk(&self.world, node);
        self.integrity[node] = Integrity::Untouched;
        self.destroy_copies(node);
    }

    pub(super) fn destroy_copies(&mut self, node: usize) {
        self.oracle.destroy(node);
        self.clients.mark_destroyed(node);
    }

    /// Restores the backup or, if there is none, accepts the loss.
    pub(super) fn restore(&mut self, node: usize) {
        self.simulation.kill(node);
        self.working_since[node] = self.world.now();
        if let Some(backup) = &self.backup {
            self.restore_backup(node, backup).expect("the disk works");
            self.oracle.restore(node, self.world.now());
        } else {
            self.accept_loss(node).expect("the disk works");
        }
        self.simulation.start(node);
    }

    /// Discards the disk of a node once `tidings cluster leave` has succeeded.
    pub(super) fn continue_leave(&mut self) {
        let has_ended = |node: &mut usize| self.world.node(*node, |state| state.departure.is_none());
        let Some(node) = self.leaving.take_if(has_ended).filter(|node| self.world.node(*node, |it| it.has_left)) else {
            return;
        };
        self.world.checked(LEAVES);
        let others = (0..NODES).filter(|other| *other != node).fold(0, |nodes, other| nodes | 1 << other);
        // Clients may already have replies that rely on this node.
        self.collect_replies(false);
        self.oracle.hand_over(node, others);
        self.discard_disk(node);
        self.distrust_damaged_nodes();
    }
}
