//! A snapshot file that is open for appending, and the rules for compacting it.

use std::fs::File;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Now;
use tidings_common::volume;
use tidings_swarm::Totals;

use super::format::{AppendPosition, FrameReader, SnapshotError};
use super::log::{ChangeLog, Frame};
use super::{Context, records};

/// Maximum bytes between syncs, so that no sync takes long enough to overflow the change logs.
const MAX_UNSYNCED: u64 = 16 << 20;
/// A file is compacted at this multiple of its compacted size. A log entry takes up to 2.5 times the space of a record
/// in the base, so new peers alone cause no compaction.
const MAX_GROWTH: u64 = 3;
/// Files below this size are not compacted to save space.
const MIN_COMPACTED_SIZE: u64 = 16 << 20;
/// A file with expired records is compacted this many times per peer TTL.
const COMPACTIONS_PER_TTL: u32 = 3;
/// Bytes of each file that are verified after a sync.
const SCRUB_BYTES: u64 = 1 << 20;

pub(super) struct SnapshotFile {
    file: File,
    position: AppendPosition,
    synced_bytes: u64,
    /// Where the scrub continues; `None` at the beginning.
    scrub: Option<FrameReader<File>>,
    /// The owner's count of expired records when the file contained none of them; `None` if it already did when opened.
    expired: Option<u64>,
    /// Unix time in milliseconds up to which the file has every change.
    pub complete_until: u64,
    /// Replaying the file no longer yields the owner's records.
    pub is_outdated: bool,
}

impl SnapshotFile {
    /// Creates the temporary file of an owner.
    pub(super) fn create(context: &Context, owner: usize, totals: [Totals; 2]) -> io::Result<Self> {
        let mut file = context.dir.create(owner)?;
        let position = AppendPosition::create(
            &mut file,
            context.clock.now().wall_millis,
            rand::random(),
            context.config.key.as_ref(),
        )?;
        Ok(Self::new(file, position, Some(expired(totals))))
    }

    /// Continues the file from which a new owner was restored, after cutting off a partly written frame.
    pub(super) fn resume(
        context: &Context,
        owner: usize,
        position: AppendPosition,
        has_expired: bool,
    ) -> io::Result<Self> {
        let file = File::options().append(true).open(context.dir.snapshot(owner))?;
        file.set_len(position.offset)?;
        Ok(Self::new(file, position, (!has_expired).then_some(0)))
    }

    fn new(file: File, position: AppendPosition, expired: Option<u64>) -> Self {
        Self {
            file,
            synced_bytes: 0,
            scrub: None,
            expired,
            complete_until: position.created,
            is_outdated: false,
            position,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.position.offset
    }

    /// Appends the changes that were taken from the owner at `now`.
    pub(super) fn append_log(&mut self, log: &ChangeLog, now: Now) -> io::Result<()> {
        for frame in &log.frames {
            self.append(frame)?;
        }
        self.is_outdated |= log.has_gap;
        if !self.is_outdated {
            self.complete_until = now.wall_millis;
        }
        Ok(())
    }

    pub(super) fn append(&mut self, frame: &Frame) -> io::Result<()> {
        self.position.append(&mut self.file, frame.at.wall_millis, frame.batch.bytes())?;
        if self.bytes() - self.synced_bytes >= MAX_UNSYNCED { self.sync() } else { Ok(()) }
    }

    pub(super) fn end_base(&mut self, now: Now) -> io::Result<()> {
        self.position.end_base(&mut self.file, now.wall_millis)?;
        self.sync()
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.synced_bytes < self.bytes() {
            self.file.sync_data()?;
            self.synced_bytes = self.bytes();
        }
        Ok(())
    }

    /// Verifies the next part of the synced file. A damaged one becomes outdated, so a compaction replaces it.
    pub(super) fn scrub(&mut self, context: &Context, owner: usize) {
        if self.is_outdated {
            return;
        }
        if let Err(cause) = self.verify_next(context, owner) {
            self.is_outdated = true;
            context.control.status.damaged_files.fetch_add(1, Relaxed);
            let path = context.dir.snapshot(owner);
            tracing::warn!(event = "damage_found", path = %path.display(), %cause, "rewriting a damaged snapshot");
        }
    }

    fn verify_next(&mut self, context: &Context, owner: usize) -> Result<(), SnapshotError> {
        let mut frames = match self.scrub.take() {
            Some(frames) => frames,
            // Running out of file descriptors is no damage.
            None => match File::open(context.dir.snapshot(owner)) {
                Ok(file) => FrameReader::open(file, context.config.key.as_ref())?,
                Err(_) => return Ok(()),
            },
        };
        let start = frames.position.offset;
        volume::File::uncache(&self.file, start, SCRUB_BYTES);
        while frames.position.offset < start + SCRUB_BYTES {
            if frames.read()?.is_none() {
                return if frames.position.offset < self.bytes() { Err(SnapshotError::Truncated) } else { Ok(()) };
            }
        }
        self.scrub = Some(frames);
        Ok(())
    }

    /// Whether the file is too large, outdated, or has kept expired addresses for long enough.
    pub(super) fn needs_compaction(&self, totals: [Totals; 2], now: Now, interval: Duration, ttl: Duration) -> bool {
        let age = Duration::from_millis(now.wall_millis.abs_diff(self.position.created));
        self.bytes() > (MAX_GROWTH * compacted_size(totals)).max(MIN_COMPACTED_SIZE)
            || self.is_outdated && age >= interval
            || self.expired != Some(expired(totals)) && age >= ttl / COMPACTIONS_PER_TTL
    }
}

fn expired([v4, v6]: [Totals; 2]) -> u64 {
    v4.expired + v6.expired
}

/// Estimates the size of a base in bytes.
fn compacted_size([v4, v6]: [Totals; 2]) -> u64 {
    23 * (v4.swarms + v6.swarms) as u64 + 16 * records(v4) + 28 * records(v6)
}

#[cfg(test)]
mod tests {
    use tidings_common::clock::Uptime;

    use super::*;

    /// Whether a file of `megabytes` that is `age` seconds old is compacted.
    fn is_compacted(megabytes: u64, age: u64, is_outdated: bool, totals: Totals) -> bool {
        let mut file = tempfile::tempfile().unwrap();
        let mut position = AppendPosition::create(&mut file, 0, 0, None).unwrap();
        position.offset = megabytes * 1_000_000;
        let file = SnapshotFile { is_outdated, ..SnapshotFile::new(file, position, Some(0)) };
        let now = Now { uptime: Uptime::ZERO, wall_millis: age * 1_000 };
        file.needs_compaction([totals, Totals::default()], now, Duration::from_secs(30), Duration::from_secs(2_700))
    }

    #[test]
    fn compacts_only_for_size_gaps_and_expiry() {
        let million = Totals { swarms: 1, leechers: 1_000_000, ..Totals::default() };
        assert!(!is_compacted(40, 1_000_000, false, million), "one log entry per peer");
        assert!(is_compacted(50, 0, false, million));
        assert!(!is_compacted(16, 1_000_000, false, Totals::default()));
        assert_eq!([29, 30].map(|age| is_compacted(16, age, true, million)), [false, true]);
        let one_expired = Totals { expired: 1, ..million };
        assert_eq!([899, 900].map(|age| is_compacted(16, age, false, one_expired)), [false, true]);
    }
}
