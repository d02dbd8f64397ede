//! Restores snapshots into all owners at startup, and into a single owner after it restarts.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::context::{Context, MAX_CLOCK_STEP, visit_blocking};
use super::format::{AppendPosition, FrameReader, SnapshotError};
use super::replay::{FileClock, ReplayBatch, RestoreCounts};
use crate::partition::{OwnerHandle, record_codec};

/// Entries and records per step while the node serves.
const REFILL_STEP: usize = 1_024;
/// Entries and records per step before the node serves.
const STARTUP_STEP: usize = 8_192;
/// Interval between progress logs during a long restore.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The result of a restore.
#[derive(Default)]
pub(super) struct Restored {
    pub counts: RestoreCounts,
    pub files: usize,
    /// Whether an owner failed during the restore.
    pub owner_failed: bool,
    /// By owner, the files to which changes can be appended.
    pub positions: BTreeMap<usize, AppendPosition>,
}

/// Restores all owners, or `only` one. Files are read in parallel, which keeps every serving thread busy.
pub(super) fn restore(context: &Context, handles: &[OwnerHandle], only: Option<usize>) -> Restored {
    let mut numbers = context.dir.list().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot list the snapshots in node.data_dir");
        Vec::new()
    });
    numbers.retain(|number| only.is_none_or(|only| only == *number || *number >= handles.len()));
    let load = |number| Loader::new(context, handles, only, number).load();
    let loaded: Vec<_> = std::thread::scope(|scope| {
        let spawn =
            |number| std::thread::Builder::new().name("restore".into()).spawn_scoped(scope, move || load(number));
        let threads: Vec<_> = numbers.iter().map(|number| (*number, spawn(*number))).collect();
        // Without a thread, the file is read here.
        let joined =
            threads.into_iter().map(|(number, thread)| (number, thread.ok().and_then(|thread| thread.join().ok())));
        joined.map(|(number, loaded)| loaded.unwrap_or_else(|| load(number))).collect()
    });

    let mut restored = Restored { files: loaded.len(), ..Restored::default() };
    let layout_changed = loaded.iter().any(|file| file.is_mixed || file.number >= handles.len());
    for Loader { number, counts, owner_failed, is_mixed, position, .. } in loaded {
        restored.counts += counts;
        restored.owner_failed |= owner_failed;
        restored.positions.extend(position.filter(|_| !layout_changed).map(|position| (number, position)));
        if is_mixed && let Err(error) = context.dir.retire(number, handles.len()) {
            tracing::warn!(%error, "cannot rename a snapshot of an earlier thread or partition count");
        }
    }
    restored
}

/// The restore of one file.
struct Loader<'a> {
    context: &'a Context,
    handles: &'a [OwnerHandle],
    only: Option<usize>,
    number: usize,
    /// Pending entries for each owner.
    batches: Vec<ReplayBatch>,
    counts: RestoreCounts,
    owner_failed: bool,
    /// The file has records of owners other than `number`.
    is_mixed: bool,
    intact_bytes: u64,
    /// Set if changes can be appended to the file.
    position: Option<AppendPosition>,
}

impl<'a> Loader<'a> {
    fn new(context: &'a Context, handles: &'a [OwnerHandle], only: Option<usize>, number: usize) -> Self {
        let batches = handles.iter().map(|_| ReplayBatch::default()).collect();
        let (counts, owner_failed, is_mixed, intact_bytes, position) = Default::default();
        Self { context, handles, only, number, batches, counts, owner_failed, is_mixed, intact_bytes, position }
    }

    fn load(mut self) -> Self {
        let read = self.read();
        for owner in 0..self.handles.len() {
            self.send(owner);
        }
        if let Err(cause) = read {
            self.quarantine(&cause);
        }
        self
    }

    fn read(&mut self) -> Result<(), SnapshotError> {
        let Context { config, dir, owners, clock, control } = self.context;
        let mut frames = FrameReader::open(File::open(dir.snapshot(self.number))?, config.key.as_ref())?;
        let file_clock = FileClock::new(frames.latest_wall()?, clock.now());
        let step = if self.only.is_some() { REFILL_STEP } else { STARTUP_STEP };
        let mut last_progress = clock.uptime();
        while let Some(frame) = frames.read()? {
            let now = clock.now();
            let age = file_clock.age(frame.wall, now);
            for swarm in record_codec::swarms(&frame.batch) {
                let swarm = swarm.map_err(|record_codec::Malformed| SnapshotError::Malformed)?;
                let key = owners.key(swarm.info_hash);
                let owner = owners.owner_of(owners.partition(key.hash), self.handles.len()).0;
                self.is_mixed |= owner != self.number;
                if self.only.is_none_or(|only| only == owner) {
                    if self.batches[owner].weight() + swarm.len() >= step {
                        self.send(owner);
                    }
                    self.batches[owner].push(key, &swarm, age);
                }
            }
            self.intact_bytes = frames.position.offset;
            if self.number == 0 && now.uptime >= last_progress + PROGRESS_INTERVAL {
                last_progress = now.uptime;
                tracing::info!(peers = control.status.restored_records.load(Relaxed), "restoring");
            }
        }
        let is_continuous = Duration::from_millis(file_clock.ahead) <= MAX_CLOCK_STEP;
        self.position =
            Some(frames.position).filter(|position| is_continuous && position.is_encrypted() == config.key.is_some());
        Ok(())
    }

    fn send(&mut self, owner: usize) {
        let batch = std::mem::take(&mut self.batches[owner]);
        if batch.weight() > 0 {
            let lost = RestoreCounts { rejected: batch.records() as u64, ..RestoreCounts::default() };
            let merged = visit_blocking(&self.handles[owner], move |partitions, now| batch.merge(partitions, now));
            self.owner_failed |= merged.is_none();
            let counts = merged.unwrap_or(lost);
            self.context.control.status.restored_records.fetch_add(counts.kept, Relaxed);
            self.counts += counts;
        }
    }

    fn quarantine(&self, cause: &SnapshotError) {
        let Context { dir, clock, control, .. } = self.context;
        control.status.corrupt_files.fetch_add(1, Relaxed);
        if !matches!(cause, SnapshotError::Version(_) | SnapshotError::NoKey | SnapshotError::Decryption) {
            control.status.damaged_files.fetch_add(1, Relaxed);
        }
        let path = dir.snapshot(self.number);
        let restored = self.counts.kept;
        let bytes_lost = path.metadata().map_or(0, |file| file.len().saturating_sub(self.intact_bytes));
        match dir.quarantine(self.number, clock.now().wall_millis) {
            Ok(moved) => tracing::warn!(
                file = %path.display(), %cause, restored, bytes_lost, quarantine = %moved.display(),
                "cannot read all of a snapshot; the missing peers return from other nodes or with their next announce",
            ),
            Err(error) => tracing::warn!(
                file = %path.display(), %cause, restored, bytes_lost, %error,
                "cannot read all of a snapshot, and cannot quarantine it",
            ),
        }
    }
}
