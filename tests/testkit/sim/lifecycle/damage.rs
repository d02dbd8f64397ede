//! Disks that damage their files or lose power, and what a node must make of that.

use rand::RngExt;
use rand::seq::IndexedRandom;
use tidings_accounting::{ACCOUNTS_DIR, JOURNAL_DIR};
use tidings_common::clock::Uptime;
use tidings_common::record_log::{RecordLog, Uncommitted};
use tidings_private::Shortfall;
use tidings_tracker::metadata::TABLES_DIR;

use super::{CRASH_IS_NO_DAMAGE, NODES, REPAIR_TIME, SCRUBBED, Simulation};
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

impl Simulation {
    /// Damages any file of a node, whether or not it is running. Returns `false` if it has none.
    pub(super) fn damage_file(&mut self, node: usize, damage: Damage) -> bool {
        let Some(file) = self.hosts[node].disk.damage(damage, &mut self.random) else { return false };
        self.log(format!("{file} of n{node} is damaged"));
        self.integrity[node] = Integrity::Damaged { since: self.now };
        self.working_since[node] = self.now;
        self.destroy_copies(node);
        true
    }

    pub(super) fn lose_log(&mut self, node: usize) {
        self.hosts[node].kill();
        self.hosts[node].disk.remove(LOGS.choose(&mut self.random).expect("not empty"));
        self.destroy_copies(node);
    }

    /// Tears one of a running node's next writes, which ends the process. That must lose no copy of anything.
    pub(super) fn lose_power(&mut self, node: usize) {
        self.hosts[node].disk.lose_power_after(self.random.random_range(0..12), &mut self.random);
    }

    /// Ends the processes that have lost power.
    pub(super) fn follow_power(&mut self) {
        for node in 0..NODES {
            if self.hosts[node].process.is_some() && self.hosts[node].disk.has_lost_power() {
                self.log(format!("n{node} has lost power"));
                self.report.torn_writes += 1;
                self.hosts[node].kill();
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
            let Some(process) = self.hosts[node].usable() else { continue };
            let reported = process.private.shortfalls().into_iter().find(|it| matches!(it, Shortfall::Damaged { .. }));
            match (self.integrity[node], reported) {
                (Integrity::Untouched, Some(damage)) => {
                    self.violated(CRASH_IS_NO_DAMAGE, format!("n{node}: {damage:?}"))
                }
                (Integrity::Damaged { .. }, Some(_)) => self.integrity[node] = Integrity::Damaged { since: self.now },
                (Integrity::Damaged { since }, None)
                    if since.max(self.working_since[node]) + REPAIR_TIME <= self.now =>
                {
                    self.integrity[node] = Integrity::Scrubbed;
                    self.report.repairs += 1;
                    if let Some(file) = self.damaged_file(node) {
                        self.violated(SCRUBBED, format!("n{node} neither reports nor repairs {file}"));
                    }
                }
                _ => {}
            }
        }
    }

    /// Verifies a copy of a node's disk.
    fn damaged_file(&self, node: usize) -> Option<String> {
        let disk = self.hosts[node].disk.copy();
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
