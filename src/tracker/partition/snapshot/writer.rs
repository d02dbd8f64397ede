//! The snapshot thread: appends each owner's changes to its file, and compacts one file at a time.
//!
//! Invariants:
//! * Only a restored actor is written, so no file is replaced before its records are in memory.
//! * During a compaction, changes go to both the old and the new file.
//! * Nothing is appended to a file after an error in it, so a partly written frame is always the last.
//! * Files of an earlier layout are removed only when every owner has its own file.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::{Now, Uptime};
use tidings_swarm::Totals;
use tidings_telemetry::trace::names;

use super::file::SnapshotFile;
use super::log::{BaseCursor, MAX_STEP};
use super::restore::{Restored, restore};
use super::{Context, MAX_CLOCK_STEP, Stop, records, visit_blocking};
use crate::partition::OwnerHandle;

/// Interval at which changes are written, and so about the most that a crash of the process loses.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between flushes without changes, which only notice expiry and steps of the clock.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between the steps of a compaction, which leaves most of the owner's time to announces.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// Consecutive failed restores after which an owner starts empty, to break the crash loop.
const MAX_FAILED_RESTORES: u8 = 3;

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error("cannot write to node.data_dir: {0}")]
    Disk(#[from] io::Error),
    /// Only the new file is affected, for example because the disk has no room for a second copy.
    #[error("cannot write to node.data_dir: {0}")]
    Compaction(io::Error),
    #[error("an owner actor failed or timed out")]
    Owner,
}

pub(super) struct SnapshotWriter {
    context: Context,
    /// Indexed by owner.
    slots: Vec<Slot>,
    compaction: Option<Compaction>,
    /// The owner whose file was compacted last. Owners take turns.
    last_compacted: usize,
    last_flush: Now,
}

/// The snapshot of one owner.
struct Slot {
    /// The actor that was restored.
    handle: OwnerHandle,
    /// `None` until a compaction has written a file to which changes can be appended.
    file: Option<SnapshotFile>,
    /// IPv4 and IPv6 totals at the last flush.
    totals: [Totals; 2],
    /// Uptime of the first error since the last compaction.
    failing_since: Option<Uptime>,
    /// Uptime before which no compaction starts.
    retry_at: Uptime,
    failed_restores: u8,
}

impl Slot {
    fn new(context: &Context, owner: usize, handle: OwnerHandle, restored: &mut Restored) -> Self {
        let has_expired = restored.counts.expired + restored.counts.rejected > 0;
        let position = restored.positions.remove(&owner);
        // If the file cannot be opened, a compaction replaces it or reports the error.
        let file = position.and_then(|position| SnapshotFile::resume(context, owner, position, has_expired).ok());
        let (totals, failing_since, retry_at, failed_restores) = Default::default();
        Self { handle, file, totals, failing_since, retry_at, failed_restores }
    }
}

/// A new file in progress.
struct Compaction {
    owner: usize,
    file: SnapshotFile,
    cursor: BaseCursor,
    began: Uptime,
    span: tracing::Span,
}

impl SnapshotWriter {
    /// Restores all owners and enables their change logs.
    pub(super) fn restore(context: Context) -> Self {
        let began = context.clock.now();
        let handles = Vec::clone(&context.owners.load());
        let mut restored = restore(&context, &handles, None);
        if let Restored { counts, files: files @ 1.., .. } = restored {
            let took = context.uptime().duration_since(began.uptime);
            tracing::info!(
                event = "restore_finished",
                peers = counts.kept,
                expired = counts.expired,
                rejected = counts.rejected,
                files,
                ?took,
                "restored the peers of the last run",
            );
        }
        let slot = |(owner, handle)| Slot::new(&context, owner, handle, &mut restored);
        let slots = handles.into_iter().enumerate().map(slot).collect();
        let mut writer = Self { context, slots, compaction: None, last_compacted: 0, last_flush: began };
        writer.flush();
        writer
    }

    /// Runs until a stop is requested.
    pub(super) fn run(mut self) {
        let mut last_sync = self.context.uptime();
        let mut had_changes = true;
        loop {
            if self.compaction.is_none() {
                self.start_due_compaction();
            }
            self.context.control.status.writes.end(self.context.uptime());
            let pause = match self.compaction {
                Some(_) => STEP_PAUSE,
                None if had_changes => FLUSH_INTERVAL,
                None => self.prepare_idle_pause(last_sync + self.context.config.interval),
            };
            let woken = self.context.control.wait(pause);
            match woken.stop {
                Some(Stop::Immediately) => return self.abort_compaction(),
                Some(Stop::AndDelete) => return self.delete(),
                Some(Stop::AfterSync) | None => {}
            }
            self.refill_restarted();
            drop(woken.refills);
            if woken.stop.is_some() {
                return self.finish();
            }

            let now = self.context.uptime();
            self.context.control.status.writes.begin(now);
            let is_sync_due = now >= last_sync + self.context.config.interval;
            had_changes = self.has_changes();
            if is_sync_due || self.is_flush_due(now) {
                self.flush();
            }
            if is_sync_due {
                last_sync = now;
                self.sync();
            }
            self.step();
        }
    }

    /// Asks the owners to end the pause at their next change, and returns its length.
    fn prepare_idle_pause(&self, sync_at: Uptime) -> Duration {
        for slot in &self.slots {
            *slot.handle.status().idle_writer.lock() = Some(self.context.control.clone());
        }
        // A change may have come before the request.
        if self.has_changes() {
            return FLUSH_INTERVAL;
        }
        let due = sync_at.min(self.last_flush.uptime + IDLE_FLUSH_INTERVAL);
        due.duration_since(self.context.uptime()).max(FLUSH_INTERVAL)
    }

    fn has_changes(&self) -> bool {
        self.slots.iter().any(|slot| slot.handle.status().needs_flush.load(Relaxed))
    }

    fn is_flush_due(&self, now: Uptime) -> bool {
        let has_changes = self.has_changes();
        let interval = if has_changes { FLUSH_INTERVAL } else { IDLE_FLUSH_INTERVAL };
        now >= self.last_flush.uptime + interval || (has_changes && self.compaction.is_none())
    }

    /// Syncs the last changes, then replaces missing and outdated files without pauses.
    fn finish(mut self) {
        self.abort_compaction();
        self.flush();
        self.sync();
        for owner in 0..self.slots.len() {
            if self.slots[owner].file.as_ref().is_none_or(|file| file.is_outdated) {
                self.start_compaction(owner);
            }
            while self.compaction.is_some() {
                if self.context.control.wait(Duration::ZERO).stop == Some(Stop::Immediately) {
                    return self.abort_compaction();
                }
                self.step();
            }
        }
    }

    fn delete(self) {
        match self.context.dir.remove_all() {
            Ok(()) => {
                tracing::info!(event = "snapshots_deleted", "deleted the snapshots, whose peers other nodes have")
            }
            Err(error) => tracing::warn!(event = "snapshots_kept", %error, "cannot delete the snapshots"),
        }
    }

    fn refill_restarted(&mut self) {
        let handles = std::sync::Arc::clone(&self.context.owners.load());
        for owner in 0..self.slots.len() {
            if !handles[owner].is_same(&self.slots[owner].handle) {
                self.refill(owner, &handles);
            }
        }
    }

    fn refill(&mut self, owner: usize, handles: &[OwnerHandle]) {
        self.close(owner);
        let context = &self.context;
        let failures = self.slots[owner].failed_restores;
        let mut restored = if failures < MAX_FAILED_RESTORES {
            let restored = restore(context, handles, Some(owner));
            let peers = restored.counts.kept;
            tracing::info!(event = "owner_refilled", owner, peers, "refilled an owner actor from its snapshot");
            restored
        } else {
            tracing::error!(
                event = "refill_abandoned",
                owner,
                "owner actor keeps crashing while loading its snapshot; starting empty",
            );
            // On failure, the next compaction overwrites the file.
            let _ = context.dir.quarantine(owner, context.clock.now().wall_millis);
            Restored::default()
        };
        let mut slot = Slot::new(context, owner, handles[owner].clone(), &mut restored);
        slot.failed_restores = if restored.owner_failed { failures + 1 } else { 0 };
        // The new actor has been serving without a change log.
        if let Some(file) = &mut slot.file {
            file.is_outdated = true;
        }
        self.slots[owner] = slot;
    }

    /// Writes the buffered changes of all owners.
    fn flush(&mut self) {
        let now = self.context.clock.now();
        let before = std::mem::replace(&mut self.last_flush, now);
        let expected = Duration::from_millis(before.wall_millis) + now.uptime.duration_since(before.uptime);
        if Duration::from_millis(now.wall_millis).abs_diff(expected) > MAX_CLOCK_STEP {
            // The times in the files no longer give the ages of their records.
            self.abort_compaction();
            for file in self.slots.iter_mut().filter_map(|slot| slot.file.as_mut()) {
                file.is_outdated = true;
            }
        }
        for owner in 0..self.slots.len() {
            // Without an open file, the changes are discarded and nothing can be lost.
            if let Err(error) = self.flush_owner(owner)
                && (self.slots[owner].file.is_some() || self.is_compacting(owner))
            {
                self.fail(owner, &error);
            }
        }
    }

    fn flush_owner(&mut self, owner: usize) -> Result<(), WriteError> {
        let slot = &mut self.slots[owner];
        let taken = visit_blocking(&slot.handle, |partitions, now| (partitions.log.take(), partitions.totals(), now));
        let (log, totals, now) = taken.ok_or(WriteError::Owner)?;
        slot.totals = totals;
        if let Some(file) = &mut slot.file {
            file.append_log(&log, now)?;
        }
        if let Some(compaction) = &mut self.compaction
            && compaction.owner == owner
        {
            compaction.file.append_log(&log, now).map_err(WriteError::Compaction)?;
        }
        Ok(())
    }

    /// Makes the files durable, enforces retention and publishes the status.
    fn sync(&mut self) {
        let now = self.context.clock.now();
        let owners = self.slots.len();
        for owner in 0..owners {
            let slot = &mut self.slots[owner];
            let dir = &self.context.dir;
            if slot.failing_since.is_some_and(|since| now.uptime > since + self.context.peer_ttl()) {
                // These files must not keep expired addresses any longer. Their space may be what compaction lacks.
                dir.remove(|number| number == owner || number >= owners);
            }
            // Writes to a deleted file succeed, so look it up as well.
            if let Some(Err(error)) = slot.file.as_mut().map(|file| file.sync().and(dir.snapshot(owner).metadata())) {
                self.fail(owner, &error.into());
            }
            if let Some(file) = &mut self.slots[owner].file {
                file.scrub(&self.context, owner);
            }
        }

        let dir = &self.context.dir;
        let status = &self.context.control.status;
        // Retried at the next sync.
        let _ = dir.remove_old_corrupt(now.wall_millis);
        if let Ok((all, available)) = dir.disk() {
            status.disk_bytes.store(all, Relaxed);
            status.disk_available_bytes.store(available, Relaxed);
        }
        if let Some(files) = self.slots.iter().map(|slot| slot.file.as_ref()).collect::<Option<Vec<_>>>() {
            status.last_bytes.store(files.iter().map(|file| file.bytes()).sum(), Relaxed);
            status.last_records.store(self.slots.iter().flat_map(|slot| slot.totals).map(records).sum(), Relaxed);
            status.last_millis.store(files.iter().map(|file| file.complete_until).min().unwrap_or(0), Relaxed);
        }
    }

    fn start_due_compaction(&mut self) {
        let now = self.context.clock.now();
        let interval = self.context.config.interval;
        let ttl = self.context.peer_ttl();
        let is_due = |slot: &Slot| match &slot.file {
            Some(file) if slot.failing_since.is_none() => file.needs_compaction(slot.totals, now, interval, ttl),
            _ => now.uptime >= slot.retry_at,
        };
        let mut turns = (1..=self.slots.len()).map(|turn| (self.last_compacted + turn) % self.slots.len());
        if let Some(owner) = turns.find(|owner| is_due(&self.slots[*owner])) {
            self.start_compaction(owner);
        }
    }

    fn start_compaction(&mut self, owner: usize) {
        self.last_compacted = owner;
        // Earlier changes and gaps concern only the old file.
        let flushed = self.flush_owner(owner);
        let create = |()| SnapshotFile::create(&self.context, owner, self.slots[owner].totals);
        match flushed.map(create).and_then(|created| created.map_err(WriteError::Compaction)) {
            Ok(file) => {
                let span = tracing::info_span!(target: names::TARGET, names::span::SNAPSHOT);
                let cursor = BaseCursor::new(self.context.owners.partitions());
                self.compaction = Some(Compaction { owner, file, cursor, began: self.context.uptime(), span });
            }
            Err(error) => self.fail(owner, &error),
        }
    }

    /// Advances the compaction, if there is one.
    fn step(&mut self) {
        let Some(compaction) = self.compaction.take() else { return };
        let owner = compaction.owner;
        match self.advance(compaction) {
            Ok(unfinished) => self.compaction = unfinished,
            Err(error) => self.fail(owner, &error),
        }
    }

    fn advance(&mut self, mut compaction: Compaction) -> Result<Option<Compaction>, WriteError> {
        let Compaction { owner, cursor, .. } = compaction;
        let slot = &mut self.slots[owner];
        let copied = visit_blocking(&slot.handle, move |partitions, now| cursor.step(partitions, now, MAX_STEP));
        let (frame, next) = copied.ok_or(WriteError::Owner)?;
        compaction.file.append(&frame).map_err(WriteError::Compaction)?;
        if let Some(cursor) = next {
            return Ok(Some(Compaction { cursor, ..compaction }));
        }

        let Compaction { mut file, began, span, .. } = compaction;
        let _span = span.entered();
        file.end_base(frame.at).map_err(WriteError::Compaction)?;
        self.context.dir.publish(owner)?;
        let took = self.context.uptime().duration_since(began);
        self.context.control.status.last_duration_millis.store(took.as_micros().div_ceil(1_000) as u64, Relaxed);
        tracing::debug!(event = "snapshot_compacted", owner, bytes = file.bytes(), ?took, "compacted a snapshot");
        slot.file = Some(file);
        if slot.failing_since.take().is_some() && !self.is_failing() {
            self.context.control.status.writes.set_error(None);
            tracing::info!("snapshot writes recovered");
        }
        if self.slots.iter().all(|slot| slot.file.is_some()) {
            self.context.dir.remove(|number| number >= self.slots.len());
        }
        Ok(None)
    }

    fn is_compacting(&self, owner: usize) -> bool {
        self.compaction.as_ref().is_some_and(|compaction| compaction.owner == owner)
    }

    fn abort_compaction(&mut self) {
        if let Some(compaction) = self.compaction.take() {
            self.context.dir.discard(compaction.owner);
        }
    }

    /// Stops writing an owner's files. Its published file remains.
    fn close(&mut self, owner: usize) {
        self.slots[owner].file = None;
        self.discard_new_file(owner);
    }

    fn discard_new_file(&mut self, owner: usize) {
        self.compaction.take_if(|compaction| compaction.owner == owner);
        self.context.dir.discard(owner);
    }

    fn is_failing(&self) -> bool {
        self.slots.iter().any(|slot| slot.failing_since.is_some())
    }

    fn fail(&mut self, owner: usize, error: &WriteError) {
        match error {
            WriteError::Compaction(_) => self.discard_new_file(owner),
            WriteError::Disk(_) | WriteError::Owner => self.close(owner),
        }
        self.context.control.status.errors.fetch_add(1, Relaxed);
        if !matches!(error, WriteError::Owner) {
            self.context.control.status.writes.set_error(Some(error.to_string()));
        }
        if !self.is_failing() {
            tracing::error!(failure = %error, "cannot write a snapshot; the node keeps serving and will retry");
        }
        let slot = &mut self.slots[owner];
        let now = self.context.uptime();
        slot.failing_since.get_or_insert(now);
        slot.retry_at = now + self.context.config.interval;
    }
}
