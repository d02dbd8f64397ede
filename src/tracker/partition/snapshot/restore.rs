//! Restores snapshots into all owners at startup, and into a single owner after it restarts.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Layout, SwarmKey, UserV4, UserV6, V4, V6};

use super::format::{AppendPosition, FrameReader, SnapshotError};
use super::{Context, MAX_CLOCK_STEP, visit_blocking};
use crate::partition::merge::{MergeCounts, Merger};
use crate::partition::record_codec::{self, AgedRecord, SwarmRecords};
use crate::partition::{OwnerHandle, Partitions, StoredFamily};

/// Entries and records per step while the node serves.
const REFILL_STEP: usize = 1_024;
/// Entries and records per step before the node serves.
const STARTUP_STEP: usize = 8_192;
/// Interval between progress logs during a long restore.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Swarms whose cache misses overlap. The entries of a log are in random order.
const PREFETCHED_SWARMS: usize = 64;

/// The result of a restore.
#[derive(Default)]
pub(super) struct Restored {
    /// `rejected` includes the records that were lost to an unresponsive owner.
    pub counts: MergeCounts,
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
    counts: MergeCounts,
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
            let lost = MergeCounts { rejected: batch.records as u64, ..MergeCounts::default() };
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

/// Computes the ages of a file's frames.
#[derive(Clone, Copy)]
pub(super) struct FileClock {
    /// Milliseconds by which the file's latest frame lies in the future, because the clock was set back.
    pub ahead: u64,
}

impl FileClock {
    pub(super) fn new(latest_wall: u64, now: Now) -> Self {
        Self { ahead: latest_wall.saturating_sub(now.wall_millis) }
    }

    /// Seconds since a frame was written, rounded up so that restarts do not extend a peer's life.
    pub(super) fn age(self, wall: u64, now: Now) -> u16 {
        let millis = now.wall_millis.saturating_add(self.ahead).saturating_sub(wall);
        u16::try_from(millis.div_ceil(1_000)).unwrap_or(u16::MAX)
    }
}

/// Decoded entries for one owner, in file order.
#[derive(Default)]
pub(super) struct ReplayBatch {
    v4: Entries<V4>,
    v6: Entries<V6>,
    user_v4: Entries<UserV4>,
    user_v6: Entries<UserV6>,
    entries: usize,
    records: usize,
}

impl ReplayBatch {
    /// Appends an entry that was written `age` seconds ago.
    pub(super) fn push(&mut self, key: SwarmKey, swarm: &SwarmRecords<'_>, age: u16) {
        match swarm.layout {
            Layout::V4 => self.v4.push(key, swarm, age),
            Layout::V6 => self.v6.push(key, swarm, age),
            Layout::UserV4 => self.user_v4.push(key, swarm, age),
            Layout::UserV6 => self.user_v6.push(key, swarm, age),
        }
        self.entries += 1;
        self.records += swarm.len();
    }

    /// Returns the number of entries and records.
    pub(super) fn weight(&self) -> usize {
        self.entries + self.records
    }

    /// In the result, `kept` is the number of peers and tombstones added to the store.
    pub(super) fn merge(&self, partitions: &mut Partitions, now: Now) -> MergeCounts {
        let before = partitions.records();
        let mut counts = self.v4.merge(partitions, now);
        counts += self.v6.merge(partitions, now);
        counts += self.user_v4.merge(partitions, now);
        counts += self.user_v6.merge(partitions, now);
        MergeCounts { kept: partitions.records().saturating_sub(before) as u64, ..counts }
    }
}

struct Entries<F: AddressFamily> {
    entries: Vec<Entry>,
    records: Vec<AgedRecord<F>>,
}

struct Entry {
    key: SwarmKey,
    completed: u32,
    records: std::ops::Range<usize>,
}

impl<F: AddressFamily> Default for Entries<F> {
    fn default() -> Self {
        Self { entries: Vec::new(), records: Vec::new() }
    }
}

impl<F: StoredFamily> Entries<F> {
    fn push(&mut self, key: SwarmKey, swarm: &SwarmRecords<'_>, age: u16) {
        let start = self.records.len();
        self.records
            .extend(swarm.records::<F>().map(|record| AgedRecord { age: record.age.saturating_add(age), ..record }));
        self.entries.push(Entry { key, completed: swarm.completed, records: start..self.records.len() });
    }

    fn merge(&self, partitions: &mut Partitions, now: Now) -> MergeCounts {
        let mut counts = MergeCounts::default();
        for entries in self.entries.chunks(PREFETCHED_SWARMS) {
            let first_peer = |entry: &Entry| self.records[entry.records.clone()].first().map(|record| record.key);
            F::store(partitions).prefetch(entries.iter().map(|entry| (entry.key.hash, first_peer(entry))));
            let mut merger = Merger::new(partitions, now, 0);
            for Entry { key, completed, records } in entries {
                merger.replay(&key.info_hash, *completed, &self.records[records.clone()]);
            }
            counts += merger.counts;
        }
        counts
    }
}
