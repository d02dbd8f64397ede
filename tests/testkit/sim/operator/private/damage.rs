//! Disks that damage their files or lose power, and what a node must make of that.

use rand::RngExt;
use rand::seq::IndexedRandom;
use tidings_accounting::{ACCOUNTS_DIR, JOURNAL_DIR};
use tidings_common::clock::Uptime;
use tidings_common::record_log::{RecordLog, Uncommitted};
use tidings_private::Shortfall;
use tidings_tracker::metadata::TABLES_DIR;

use super::{CRASH_IS_NO_DAMAGE, NODES, Operator, REPAIR_TIME, SCRUBBED, TORN_WRITES};
use crate::sim::disk::Damage;

const LOGS: [&str; 3] = [TABLES_DIR, ACCOUNTS_DIR, JOURNAL_DIR];

/// What the simulation has done to the files on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Integrity {
    #[default]
    Untouched,
    /// The node may not have noticed yet, or may have reported it until this time.
    Damaged { since: Uptime },
    /// The node has had time to notice.
    Scrubbed,
}

impl Operator<'_> {
    /// Damages any file of a node, whether or not it is running. Returns `false` if it has none.
    pub(super) fn damage_file(&mut self, node: usize, damage: Damage) -> bool {
        let Some(file) = self.disk(node).damage(damage, &mut self.random) else { return false };
        self.world.trace(format!("{file} of n{node} is damaged"));
        self.integrity[node] = Integrity::Damaged { since: self.world.now() };
        self.working_since[node] = self.world.now();
        self.destroy_copies(node);
        true
    }

    pub(super) fn lose_log(&mut self, node: usize) {
        self.simulation.kill(node);
        self.disk(node).remove(LOGS.choose(&mut self.random).expect("not empty"));
        self.destroy_copies(node);
    }

    /// Tears one of a running node's next writes, which ends the process. That must lose no copy of anything.
    pub(super) fn lose_power(&mut self, node: usize) {
        self.disk(node).lose_power_after(self.random.random_range(0..12), &mut self.random);
    }

    /// Ends the processes that have lost power.
    pub(super) fn follow_power(&mut self) {
        for node in 0..NODES {
            if !self.simulation.is_down(node) && self.disk(node).has_lost_power() {
                self.world.trace(format!("n{node} has lost power"));
                self.world.checked(TORN_WRITES);
                self.simulation.kill(node);
            }
        }
    }

    /// A node that has not noticed its damage cannot keep what another hands over.
    pub(super) fn distrust_damaged_nodes(&mut self) {
        for node in 0..NODES {
            if matches!(self.integrity[node], Integrity::Damaged { .. }) {
                self.destroy_copies(node);
            }
        }
    }

    pub(super) fn check_files(&mut self) {
        for node in 0..NODES {
            let Some(process) = self.usable(node) else { continue };
            let reported = process.private.shortfalls().into_iter().find(|it| matches!(it, Shortfall::Damaged { .. }));
            match (self.integrity[node], reported) {
                (Integrity::Untouched, Some(damage)) => {
                    self.world.violated(CRASH_IS_NO_DAMAGE, format!("n{node}: {damage:?}"))
                }
                (Integrity::Damaged { .. }, Some(_)) => {
                    self.integrity[node] = Integrity::Damaged { since: self.world.now() }
                }
                (Integrity::Damaged { since }, None)
                    if since.max(self.working_since[node]) + REPAIR_TIME <= self.world.now() =>
                {
                    self.integrity[node] = Integrity::Scrubbed;
                    self.world.checked(SCRUBBED);
                    if let Some(file) = self.damaged_file(node) {
                        self.world.violated(SCRUBBED, format!("n{node} neither reports nor repairs {file}"));
                    }
                }
                _ => {}
            }
        }
    }

    /// Verifies a copy of a node's disk.
    fn damaged_file(&self, node: usize) -> Option<String> {
        let disk = self.disk(node).copy();
        let volume = disk.mount();
        LOGS.into_iter().find_map(|name| {
            let mut log = RecordLog::open(volume.clone(), name, Uncommitted::Keep).expect("the disk works");
            log.replay(|_, _| {}).expect("the disk works");
            // Opening repairs a manifest.
            let manifest = (disk.written_bytes() > 0).then(|| format!("a manifest of {name}"));
            log.damage().map(|path| path.display().to_string()).or(manifest)
        })
    }
}
