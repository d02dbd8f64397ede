//! Restores snapshots into all owners at startup, and into a single owner after it restarts.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::ActorId;
use tidings_common::clock::Now;
use tidings_swarm::AddressFamily;

use super::context::{Context, Stop, visit_blocking};
use super::format::{AnySwarm, FrameReader, SavedSwarm, SnapshotError};
use super::sealed;
use crate::partition::merge::{MergeCounts, Merger, StoredFamily};
use crate::partition::record_codec::AgedRecord;
use crate::partition::{OwnerHandle, Partitions};

/// Consecutive failed restores after which an owner starts empty, to break the crash loop.
const MAX_FAILURES: u8 = 3;
/// Interval between progress logs during a long restore.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Restorer {
    context: Arc<Context>,
    /// Indexed by owner.
    owners: Vec<RestoredOwner>,
    /// Whether each file contains exactly the records of the owner with the same index.
    pub files_match_owners: bool,
}

/// Restore state of one owner index.
#[derive(Clone, Copy, Default)]
struct RestoredOwner {
    /// The actor that was restored. A different actor must be refilled before it may overwrite the snapshot.
    id: Option<ActorId>,
    /// Consecutive owner failures during a restore.
    failures: u8,
}

impl Restorer {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, owners: Vec::new(), files_match_owners: false }
    }

    pub(crate) fn is_restored(&self, number: usize, handle: &OwnerHandle) -> bool {
        self.owners.get(number).and_then(|owner| owner.id) == Some(handle.actor().get_id())
    }

    /// Waits up to `pause`. Returns early after refilling restarted owners, or on a stop request.
    pub(crate) fn wait(&mut self, pause: Duration) -> Option<Stop> {
        let woken = self.context.control.wait(pause);
        if woken.refill && woken.stop != Some(Stop::Immediately) {
            let owners = self.context.owners.load().len();
            (0..owners).for_each(|number| self.refill(number));
        }
        woken.stop
    }

    /// Restores all files. Runs before the node listens, so that no client sees a partially restored swarm.
    pub(crate) fn restore_all(&mut self) {
        let began = self.context.uptime();
        let handles = self.context.owners.load();
        let restored = |handle: &OwnerHandle| RestoredOwner { id: Some(handle.actor().get_id()), failures: 0 };
        self.owners = handles.iter().map(restored).collect();
        drop(handles);

        let loaded = self.load_files(None);
        if loaded.files > 0 {
            let took = self.context.uptime().saturating_sub(began);
            let RestoreCounts { kept, expired, rejected } = loaded.counts;
            let files = loaded.files;
            tracing::info!(
                event = "restore_finished",
                peers = kept,
                expired,
                rejected,
                files,
                ?took,
                "restored the peers of the last run",
            );
        }
    }

    /// Refills a restarted owner. Its file is still current, because nothing is published for it until this completes.
    pub(crate) fn refill(&mut self, number: usize) {
        let Some(id) = self.context.owners.load().get(number).map(|handle| handle.actor().get_id()) else { return };
        if self.owners.len() <= number {
            self.owners.resize(number + 1, RestoredOwner::default());
        }
        let owner = &mut self.owners[number];
        if owner.id == Some(id) {
            return;
        }
        owner.id = Some(id);

        if owner.failures >= MAX_FAILURES {
            owner.failures = 0;
            tracing::error!(
                event = "refill_abandoned",
                owner = number,
                "partition owner keeps crashing while loading its snapshot; starting empty",
            );
            // On failure, the next round overwrites the file.
            let _ = self.context.dir.quarantine(number, self.context.clock.now().wall_millis);
            return;
        }

        let loaded = self.load_files(Some(number));
        let owner = &mut self.owners[number];
        owner.failures = if loaded.owner_failed { owner.failures + 1 } else { 0 };
        let peers = loaded.counts.kept;
        tracing::info!(event = "owner_refilled", owner = number, peers, "refilled a partition owner from its snapshot");
    }

    /// Loads all files, or only the files that may contain records of the given owner.
    fn load_files(&mut self, only: Option<usize>) -> Loaded {
        let files = self.context.dir.list().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot list the snapshots in node.data_dir");
            Vec::new()
        });
        let mut loading = Loading {
            handles: Vec::clone(&self.context.owners.load()),
            batches: Vec::new(),
            only,
            loaded: Loaded::default(),
            last_progress: self.context.uptime(),
        };
        for (number, path) in files {
            if only.is_none_or(|only| only == number || !self.files_match_owners) {
                self.load_file(number, &path, &mut loading);
                loading.loaded.files += 1;
            }
        }
        self.context.control.status.restored_records.fetch_add(loading.loaded.counts.kept, Relaxed);
        loading.loaded
    }

    fn load_file(&mut self, number: usize, path: &Path, loading: &mut Loading) {
        let context = &*self.context;
        let (wall, ttl) = (context.clock.now().wall_millis, context.config.emergency.peer_ttl(context.uptime()));
        let before = loading.loaded.counts;
        loading.batches = vec![OwnerBatch::default(); loading.handles.len()];

        let mut report = ReadReport::default();
        let mut length = 0;
        let read = sealed::open(path, context.config.key.as_ref()).map_err(SnapshotError::Io).and_then(|file| {
            length = path.metadata().map_or(0, |metadata| metadata.len());
            read_snapshot(file, wall, ttl, &mut report, |swarm| {
                let partition = context.owners.partition(context.owners.hash(swarm.info_hash()));
                let owner = context.owners.owner_of(partition, loading.handles.len()).0;
                loading.push(owner, swarm, context);
            })
        });
        loading.loaded.counts.expired += report.expired;
        (0..loading.handles.len()).for_each(|owner| loading.send(owner));

        let Err(cause) = read else { return };
        context.control.status.corrupt_files.fetch_add(1, Relaxed);
        let restored = loading.loaded.counts.kept - before.kept;
        let bytes_lost = length.saturating_sub(report.intact_bytes);
        match context.dir.quarantine(number, wall) {
            Ok(moved) => tracing::warn!(
                file = %path.display(), %cause, restored, bytes_lost, quarantine = %moved.display(),
                "snapshot is corrupt; restored only the peers before the corruption",
            ),
            Err(error) => tracing::warn!(
                file = %path.display(), %cause, restored, bytes_lost, %error,
                "snapshot is corrupt and cannot be quarantined; restored only the peers before the corruption",
            ),
        }
    }
}

/// Result of [`Restorer::load_files`].
#[derive(Default)]
struct Loaded {
    counts: RestoreCounts,
    files: usize,
    /// Whether an owner failed during the restore.
    owner_failed: bool,
}

/// A restore in progress.
struct Loading {
    handles: Vec<OwnerHandle>,
    /// Pending records for each owner.
    batches: Vec<OwnerBatch>,
    only: Option<usize>,
    loaded: Loaded,
    last_progress: Duration,
}

#[derive(Clone, Default)]
struct OwnerBatch {
    swarms: Vec<AnySwarm>,
    records: usize,
}

impl Loading {
    fn push(&mut self, owner: usize, swarm: AnySwarm, context: &Context) {
        if self.only.is_some_and(|only| only != owner) {
            return;
        }
        let Some(batch) = self.batches.get(owner) else { return };
        if batch.records + swarm.records() > MAX_MERGE_RECORDS {
            self.send(owner);
            self.log_progress(context.uptime());
        }
        let batch = &mut self.batches[owner];
        batch.records += swarm.records();
        batch.swarms.push(swarm);
    }

    fn log_progress(&mut self, now: Duration) {
        if now.saturating_sub(self.last_progress) > PROGRESS_INTERVAL {
            self.last_progress = now;
            tracing::info!(peers = self.loaded.counts.kept, "restoring");
        }
    }

    fn send(&mut self, owner: usize) {
        let OwnerBatch { swarms, records } = std::mem::take(&mut self.batches[owner]);
        if records > 0 {
            let merge = move |partitions: &mut _, now| merge_swarms(&swarms, partitions, now);
            let merged = visit_blocking(&self.handles[owner], merge);
            self.loaded.owner_failed |= merged.is_none();
            let rejected = RestoreCounts { rejected: records as u64, ..RestoreCounts::default() };
            self.loaded.counts += merged.unwrap_or(rejected);
        }
    }
}

/// Maximum records merged per visit, since the owner may be serving.
pub(crate) const MAX_MERGE_RECORDS: usize = 2_048;

/// Number of restored records by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoreCounts {
    /// Records stored.
    pub kept: u64,
    /// Records that expired since the snapshot.
    pub expired: u64,
    /// Records rejected by a configured limit, or lost to an unresponsive owner.
    pub rejected: u64,
}

impl std::ops::AddAssign for RestoreCounts {
    fn add_assign(&mut self, other: Self) {
        self.kept += other.kept;
        self.expired += other.expired;
        self.rejected += other.rejected;
    }
}

/// Statistics from reading one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadReport {
    /// Records skipped as expired.
    pub expired: u64,
    /// Bytes before the first error, if there is one.
    pub intact_bytes: u64,
}

/// Reads a snapshot and calls `each` with up to [`MAX_MERGE_RECORDS`] records of one swarm at a time.
/// Skips records that are older than `ttl` seconds at `wall`.
///
/// # Errors
/// Returns the first read error, after passing all preceding records to `each`.
pub(crate) fn read_snapshot(
    source: impl Read,
    wall: u64,
    ttl: u16,
    report: &mut ReadReport,
    mut each: impl FnMut(AnySwarm),
) -> Result<(), SnapshotError> {
    let mut frames = FrameReader::open(source)?;
    loop {
        report.intact_bytes = frames.offset();
        let Some(frame) = frames.read()? else { return Ok(()) };
        // Round up, so that restarts never extend a peer's life. A clock that went back counts as no elapsed time.
        let passed = wall.saturating_sub(frame.wall).div_ceil(1_000);
        let expired = &mut report.expired;
        for swarm in frame.swarms {
            match swarm {
                AnySwarm::V4(swarm) => aged(swarm, passed, ttl, expired).for_each(|swarm| each(AnySwarm::V4(swarm))),
                AnySwarm::V6(swarm) => aged(swarm, passed, ttl, expired).for_each(|swarm| each(AnySwarm::V6(swarm))),
            }
        }
    }
}

/// Ages a swarm's records by `passed` seconds, drops expired records, and batches the rest.
fn aged<F: AddressFamily>(
    SavedSwarm { info_hash, completed, mut records }: SavedSwarm<F>,
    passed: u64,
    ttl: u16,
    expired: &mut u64,
) -> impl Iterator<Item = SavedSwarm<F>> {
    let before = records.len();
    records.retain_mut(|record| {
        let age = passed.saturating_add(record.age.into());
        record.age = age.min(u64::from(u16::MAX)) as u16;
        age <= ttl.into()
    });
    *expired += (before - records.len()) as u64;
    let mut records = records.into_iter();
    std::iter::from_fn(move || {
        let records: Vec<AgedRecord<F>> = records.by_ref().take(MAX_MERGE_RECORDS).collect();
        (!records.is_empty()).then_some(SavedSwarm { info_hash, completed, records })
    })
}

/// Merges swarms into the partitions that they belong to.
pub(crate) fn merge_swarms(swarms: &[AnySwarm], partitions: &mut Partitions, now: Now) -> RestoreCounts {
    let mut merger = Merger::new(partitions, now, 0);
    for swarm in swarms {
        match swarm {
            AnySwarm::V4(swarm) => merge_swarm(swarm, &mut merger),
            AnySwarm::V6(swarm) => merge_swarm(swarm, &mut merger),
        }
    }
    let MergeCounts { kept, expired, rejected, .. } = merger.counts;
    RestoreCounts { kept, expired, rejected }
}

fn merge_swarm<F: StoredFamily>(swarm: &SavedSwarm<F>, merger: &mut Merger<'_>) {
    merger.merge_copy(&swarm.info_hash, swarm.completed, swarm.records.iter().copied());
}
