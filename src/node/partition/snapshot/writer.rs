//! Writes snapshots in rounds. A round writes one file per owner and publishes the files together.
//!
//! Invariants:
//! * An owner is not written until it is refilled, so no file is replaced before its records are restored.
//! * Until a round has given every owner its own file, a round publishes all files or none.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Now;
use tidings_common::telemetry::trace::names;
use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Second, Store, Totals};

use super::context::{Context, visit_blocking};
use super::format;
use super::restore::Restorer;
use super::sealed::Output;
use crate::partition::record_codec::RecordBatch;
use crate::partition::{OwnerHandle, Partitions};

pub(crate) struct SnapshotWriter {
    context: Arc<Context>,
    pub restorer: Restorer,
    /// Whether the last round failed and that has been logged.
    failing: bool,
}

/// Reason for an incomplete round.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error("cannot write to node.data_dir: {0}")]
    Disk(#[from] io::Error),
    #[error("a partition owner failed or timed out")]
    Owner,
    #[error("final snapshot timed out")]
    TimedOut,
    #[error("node is shutting down")]
    Stopped,
}

/// Totals of a file or round.
#[derive(Default)]
struct Written {
    bytes: u64,
    records: u64,
}

impl SnapshotWriter {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { restorer: Restorer::new(context.clone()), context, failing: false }
    }

    /// Writes a snapshot of all owners within about `length`, or as fast as possible if that is zero.
    pub(crate) fn write_round(&mut self, length: Duration) {
        let _span = tracing::info_span!(target: names::TARGET, names::span::SNAPSHOT).entered();
        let began = self.context.clock.now();
        let handles = Vec::clone(&self.context.owners.load());
        tracing::debug!(event = "snapshot_round_started", owners = handles.len(), "writing snapshots");

        let total = handles.iter().map(|handle| handle.status().totals.lock().map(units).iter().sum::<u64>()).sum();
        let result = self.write_and_publish(handles.len(), Pace::new(began.uptime, length, total));
        self.context.dir.discard(0..handles.len());
        self.record_disk_usage();
        match result {
            Ok(written) => self.round_finished(handles.len(), began, written),
            Err(error) => self.round_failed(&error),
        }
    }

    fn record_disk_usage(&self) {
        let status = &self.context.control.status;
        if let Ok((all, available)) = self.context.dir.disk() {
            status.disk_bytes.store(all, Relaxed);
            status.disk_available_bytes.store(available, Relaxed);
        }
    }

    fn write_and_publish(&mut self, owners: usize, mut pace: Pace) -> Result<Written, RoundError> {
        let mut total = Written::default();
        let mut complete = Vec::new();
        let mut result = Ok(());
        for number in 0..owners {
            match self.write_owner(number, &mut pace) {
                Ok(written) => {
                    total.bytes += written.bytes;
                    total.records += written.records;
                    complete.push(number);
                }
                // Continue with the remaining owners.
                Err(RoundError::Owner) => result = Err(RoundError::Owner),
                Err(other) => {
                    result = Err(other);
                    break;
                }
            }
        }

        // Until every owner has its own file, the failed owner's records may be in other owners' files.
        let publish = match &result {
            Ok(()) => true,
            Err(RoundError::Owner) => self.restorer.files_match_owners,
            Err(_) => false,
        };
        if publish {
            self.context.dir.publish(&complete)?;
        }
        result.map(|()| total)
    }

    fn round_finished(&mut self, owners: usize, began: Now, written: Written) {
        self.restorer.files_match_owners = true;
        self.context.dir.remove_from(owners);
        // Retried after the next round.
        let _ = self.context.dir.remove_old_corrupt(began.wall_millis);

        let took = self.context.uptime().saturating_sub(began.uptime);
        let status = &self.context.control.status;
        status.last_duration_millis.store(took.as_millis() as u64, Relaxed);
        status.last_bytes.store(written.bytes, Relaxed);
        status.last_records.store(written.records, Relaxed);
        status.last_millis.store(began.wall_millis, Relaxed);

        let Written { bytes, records } = written;
        tracing::debug!(event = "snapshot_round_finished", bytes, records, ?took, "snapshot round finished");
        if std::mem::take(&mut self.failing) {
            tracing::info!("snapshot writes recovered");
        }
    }

    fn round_failed(&mut self, error: &RoundError) {
        tracing::debug!(event = "snapshot_round_failed", %error, "snapshot round failed");
        // Interruption by shutdown is not an error; the final round follows if one was requested.
        if matches!(error, RoundError::Stopped) {
            return;
        }
        self.context.control.status.errors.fetch_add(1, Relaxed);
        if !std::mem::replace(&mut self.failing, true) {
            tracing::error!(failure = %error, "cannot write a snapshot; the node keeps serving and will retry");
        }
    }

    /// Writes the temporary file of an owner.
    fn write_owner(&mut self, number: usize, pace: &mut Pace) -> Result<Written, RoundError> {
        self.restorer.refill(number);
        let handle = self.context.owners.load().get(number).cloned().ok_or(RoundError::Owner)?;
        if !self.restorer.is_restored(number, &handle) {
            return Err(RoundError::Owner);
        }

        let mut file = SnapshotFile::create(&self.context, number)?;
        let mut copier = OwnerCopier::new();
        loop {
            let step = copy_step(&handle, copier, pace.budget(self.context.uptime())?)?;
            copier = step.0;
            let CopyStep { frame, done } = step.1;
            if frame.entries > 0 {
                file.write_frame(frame.bytes(), frame.records as u64)?;
                pace.add((frame.entries + frame.records) as u64);
            }
            if done {
                return Ok(file.finish()?);
            }

            // In the last round, a stop has already been requested.
            let pause = pace.pause(self.context.uptime());
            if !pace.is_last_round() && self.restorer.wait(pause).is_some() {
                return Err(RoundError::Stopped);
            }
        }
    }
}

/// Runs one copy step on the owner.
fn copy_step(
    handle: &OwnerHandle,
    mut copier: OwnerCopier,
    budget: usize,
) -> Result<(OwnerCopier, CopyStep), RoundError> {
    let step = visit_blocking(handle, move |partitions, now| {
        let step = copier.step(partitions, now, budget);
        (copier, step)
    });
    step.ok_or(RoundError::Owner)
}

/// The temporary file of an owner while it is written.
struct SnapshotFile {
    file: Output,
    frames: u64,
    written: Written,
}

impl SnapshotFile {
    fn create(context: &Context, owner: usize) -> io::Result<Self> {
        let output = Output::new(context.dir.create(owner)?, context.config.key.as_ref())?;
        let mut file = Self { file: output, frames: 0, written: Written::default() };
        file.put(&format::header(&context.config.node_id, context.clock.now().wall_millis))?;
        Ok(file)
    }

    fn write_frame(&mut self, payload: &[u8], records: u64) -> io::Result<()> {
        self.put(&format::frame_head(payload))?;
        self.put(payload)?;
        self.frames += 1;
        self.written.records += records;
        Ok(())
    }

    fn finish(mut self) -> io::Result<Written> {
        self.put(&format::footer(self.frames, self.written.records))?;
        self.file.finish()?;
        Ok(self.written)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written.bytes += bytes.len() as u64;
        self.file.put(bytes)
    }
}

/// Timeout for the final round at shutdown.
pub(crate) const FINAL_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum swarms and records per step.
const MIN_STEP: usize = 1_024;

/// Spreads a round evenly over its duration, to avoid load spikes. A unit is a swarm or a record.
struct Pace {
    began: Duration,
    /// Zero for the final round, which is not throttled.
    length: Duration,
    total: u64,
    copied: u64,
}

impl Pace {
    fn new(began: Duration, length: Duration, total: u64) -> Self {
        Self { began, length, total, copied: 0 }
    }

    fn is_last_round(&self) -> bool {
        self.length.is_zero()
    }

    fn add(&mut self, units: u64) {
        self.copied += units;
    }

    /// Units that the next step should copy.
    fn budget(&self, now: Duration) -> Result<usize, RoundError> {
        let elapsed = now.saturating_sub(self.began);
        if self.is_last_round() {
            return if elapsed < FINAL_ROUND_TIMEOUT { Ok(MAX_STEP) } else { Err(RoundError::TimedOut) };
        }
        // Only data added during the round remains.
        if elapsed >= self.length {
            return Ok(MAX_STEP);
        }
        Ok((self.due(elapsed + STEP_INTERVAL).saturating_sub(self.copied) as usize).clamp(MIN_STEP, MAX_STEP))
    }

    /// The pause before the next step.
    fn pause(&self, now: Duration) -> Duration {
        let is_behind = self.due(now.saturating_sub(self.began)) > self.copied;
        if is_behind { Duration::ZERO } else { STEP_INTERVAL }
    }

    /// Units that should have been copied after `elapsed`.
    fn due(&self, elapsed: Duration) -> u64 {
        let share = elapsed.as_secs_f64() / self.length.as_secs_f64();
        (self.total as f64 * share.min(1.0)) as u64
    }
}

/// Returns the number of swarms and records in a store.
fn units(totals: Totals) -> u64 {
    let Totals { swarms, leechers, partial_seeds, seeders, stopped, .. } = totals;
    (swarms + leechers + partial_seeds + seeders + stopped) as u64
}

/// Maximum records per step: 64 KiB of IPv4 or 112 KiB of IPv6 peers. A step blocks the owner for about 0.5 ms.
pub(crate) const MAX_STEP: usize = 4096;

/// Incrementally copies all swarms of a running owner, one visit per step.
///
/// Iterates in descending order, so that concurrent removals skip no swarm ([`Store::swarm`]). A swarm of up to
/// [`MAX_STEP`] records is copied atomically. A larger swarm takes several steps, between which its records may move.
/// Expiry only moves records down, so at worst they are copied twice. An insertion or role change, however, moves one
/// record across a role boundary, possibly past the cursor. The copy may therefore miss one peer per such change during
/// the copy, which takes 20 ms per [`MAX_STEP`] records. A missed peer returns with its next announce, whereas logging
/// moves would slow down every announce.
#[derive(Debug)]
pub(crate) struct OwnerCopier {
    v4: FamilyCopier,
    v6: FamilyCopier,
}

/// The copier of one family.
#[derive(Debug)]
struct FamilyCopier {
    /// Swarms at this position and above are done.
    left: usize,
    /// The large swarm in progress, and its number of remaining records.
    inside: Option<(InfoHash, usize)>,
}

/// The result of a step.
#[derive(Debug)]
pub(crate) struct CopyStep {
    pub frame: RecordBatch,
    /// Whether this was the last step.
    pub done: bool,
}

impl OwnerCopier {
    pub(crate) fn new() -> Self {
        let [v4, v6] = [(); 2].map(|()| FamilyCopier { left: usize::MAX, inside: None });
        Self { v4, v6 }
    }

    /// Copies about `budget` swarms and records, at most [`MAX_STEP`] records.
    pub(crate) fn step(&mut self, partitions: &Partitions, now: Now, budget: usize) -> CopyStep {
        let (mut frame, second) = (format::data_frame(now.wall_millis), Second::new(now.uptime.as_secs()));
        let budget = budget.min(MAX_STEP);
        let done = self.v4.step(&partitions.v4, second, budget, &mut frame)
            && self.v6.step(&partitions.v6, second, budget, &mut frame);
        CopyStep { frame, done }
    }
}

impl FamilyCopier {
    /// Returns true once all swarms are copied.
    fn step<F: AddressFamily>(
        &mut self,
        store: &Store<F>,
        now: Second,
        budget: usize,
        frame: &mut RecordBatch,
    ) -> bool {
        self.left = self.left.min(store.len());
        while let Some(at) = self.left.checked_sub(1)
            && let Some((info_hash, counts, records)) = store.swarm(at)
        {
            if frame.records + frame.entries >= budget {
                return false;
            }
            // Start over if a different swarm has moved to this position.
            let from = match self.inside {
                Some((begun, left)) if begun == info_hash => left.min(records.len()),
                _ => records.len(),
            };
            let room = MAX_STEP - frame.records;
            if from > room && from <= MAX_STEP {
                return false;
            }
            let next = from.saturating_sub(room);
            frame.push(&info_hash, counts.completed, &records[next..from], now);
            if next > 0 {
                self.inside = Some((info_hash, next));
                return false;
            }
            *self = Self { left: at, inside: None };
        }
        true
    }
}
