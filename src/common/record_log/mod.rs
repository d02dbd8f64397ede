//! An append-only log of checksummed records, in which damage costs only the records that it touches.
//!
//! A log is a directory of numbered *segments*, and two copies of a *manifest* that lists them with their lengths. The
//! manifest tells damage from a crash, as in Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage"
//! (FAST 2018): all that it lists was durable and must verify, and only what follows can be an unfinished write.
//!
//! Every read is verified. The log reports damage, and leaves the repair to its owner, who knows the other copies. All
//! methods block. `docs/design/tables.md` gives the rationale.
//!
//! As in TigerBeetle's fault model, a disk may flip bits, lose pages, misplace a write, fail a read, or tear a write
//! during a power failure. A file may be truncated, deleted or replaced.

mod manifest;
mod segment;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use self::manifest::{Contents, Manifest};
use self::segment::{HEADER_BYTES, Segment};
use crate::identity::Label;
use crate::volume::{Lock, Volume};

/// A segment is full at an eighth of the log's size, within these bounds. That keeps the number of open files low.
const MIN_SEGMENT_BYTES: u64 = 64 << 10;
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Size of the largest append.
const MAX_APPEND_BYTES: u64 = 1 << 30;
/// Amount that one call of [`RecordLog::scan`] or [`RecordLog::scrub`] reads.
pub const SCAN_BYTES: u32 = 1 << 20;
/// The rate at which a scrub reads during a pass, and on average, in bytes per second.
const SCRUB_RATE: f64 = (1 << 20) as f64;
const AVERAGE_SCRUB_RATE: f64 = (100 << 10) as f64;
/// Bounds of the time between two passes.
const MIN_SCRUB_INTERVAL: Duration = Duration::from_secs(10);
const MAX_SCRUB_INTERVAL: Duration = Duration::from_hours(24);

/// A failed access to a log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Another process has opened the log.
    #[error("{} is in use; stop the node that uses it, or change node.data_dir", path.display())]
    InUse {
        /// The log's directory.
        path: PathBuf,
    },
    /// A file does not contain what was written to it.
    #[error("{} is damaged", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The operating system has reported an error, such as a full disk.
    #[error("cannot access {}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// What opening a log does with the records that were appended after the last commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncommitted {
    /// They count, so an append is durable by itself.
    Keep,
    /// They are dropped, so the appends between two commits are one transaction.
    Discard,
}

/// The address of a record. Later records have greater ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The number of its segment.
    pub segment: u32,
    offset: u32,
    /// The bytes that it occupies, including its header.
    pub size: u32,
}

/// An open log, which no other process can open.
pub struct RecordLog {
    volume: Arc<dyn Volume>,
    name: &'static str,
    manifest: Manifest,
    segments: BTreeMap<u32, Segment>,
    /// The segment that takes appends, unless the next one must start a new one.
    head: Option<u32>,
    next_segment: u32,
    note: Vec<u8>,
    label: Option<Label>,
    salt: u64,
    damaged: BTreeSet<u32>,
    /// Whether segments were found without a manifest, so that others may be missing.
    has_lost_manifest: bool,
    /// The segment and the offset at which the scrub continues.
    scrub_from: (u32, u32),
    _lock: Lock,
}

impl RecordLog {
    /// Opens the log in the directory `name`, or creates an empty one. Its owner then [replays](Self::replay) it.
    ///
    /// # Errors
    /// If the log is in use or its files cannot be opened. Damage is no error; see [`damage`](Self::damage).
    pub fn open(volume: Arc<dyn Volume>, name: &'static str, uncommitted: Uncommitted) -> Result<Self, LogError> {
        let lock = volume.lock(name).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => LogError::InUse { path: volume.path(name) },
            _ => LogError::Io { path: volume.path(name), error },
        })?;
        let files = volume.list(name).map_err(|error| LogError::Io { path: volume.path(name), error })?;
        let found: BTreeSet<u32> = files.iter().filter_map(|file| Segment::number(file)).collect();
        let (manifest, contents) = Manifest::open(&*volume, name)?;
        let has_lost_manifest = contents.is_none() && !found.is_empty();
        let new = || Contents { salt: volume.label().map_or(0, |label| label.id.0), ..Contents::default() };
        let Contents { lengths, next_segment, note, label, salt } = contents.unwrap_or_else(new);

        let mut segments = BTreeMap::new();
        for (number, len) in &lengths {
            segments.insert(*number, Segment::open(&*volume, name, salt, *number, *len)?);
        }
        let keeps_uncommitted = uncommitted == Uncommitted::Keep || has_lost_manifest;
        for number in found.iter().filter(|number| !lengths.contains_key(number)) {
            let segment = Segment::open(&*volume, name, salt, *number, 0)?;
            if *number >= next_segment && keeps_uncommitted {
                segments.insert(*number, segment);
            } else {
                segment.remove(&*volume)?;
            }
        }
        let last = segments.keys().next_back().copied();
        for (number, segment) in &mut segments {
            // The writer had finished each segment before it began the next.
            if has_lost_manifest || (keeps_uncommitted && Some(*number) != last) {
                segment.accept_file()?;
            } else if keeps_uncommitted {
                segment.accept_uncommitted(&manifest)?;
            }
            segment.truncate()?;
        }
        let mut log = Self {
            label: volume.label().or(label),
            volume,
            name,
            manifest,
            segments,
            head: last,
            next_segment: last.map_or(next_segment, |last| next_segment.max(last.saturating_add(1))),
            note,
            salt,
            damaged: BTreeSet::new(),
            has_lost_manifest,
            scrub_from: (0, 0),
            _lock: lock,
        };
        if label.is_some() && label != log.label {
            // The disk may be full, which must not prevent a start. The next commit has the new label too.
            let _ = log.write_manifest(&[]);
        }
        Ok(log)
    }

    /// Visits every intact record, oldest first, and notes any [damage](Self::damage).
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn replay(&mut self, mut visit: impl FnMut(Location, &[u8])) -> Result<(), LogError> {
        for (segment, _) in self.segments() {
            let mut next = Some(0);
            while let Some(offset) = next {
                next = self.scan(segment, offset, &mut visit)?;
            }
        }
        Ok(())
    }

    /// Visits the intact records in about [`SCAN_BYTES`] of a segment, and notes any [damage](Self::damage). `offset` is
    /// zero at first, and then the result of the previous call, which is `None` at the end of the segment.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn scan(
        &mut self,
        segment: u32,
        offset: u32,
        visit: impl FnMut(Location, &[u8]),
    ) -> Result<Option<u32>, LogError> {
        let Some(file) = self.segments.get(&segment) else { return Ok(None) };
        let scan = file.scan(&self.manifest, offset, visit)?;
        if scan.has_gap {
            self.damaged.insert(segment);
        }
        Ok(scan.next)
    }

    /// Verifies the next [`SCAN_BYTES`] on the disk itself, past any cache. Returns whether that has completed a pass
    /// over the log, after which it also checks and repairs the copies of the manifest.
    ///
    /// # Errors
    /// If a file cannot be read. Damage is no error; see [`damage`](Self::damage).
    pub fn scrub(&mut self) -> Result<bool, LogError> {
        let (from, offset) = self.scrub_from;
        if let Some((&number, segment)) = self.segments.range(from..).next() {
            let offset = if number == from { offset } else { 0 };
            if !segment.is_linked() {
                self.damaged.insert(number);
            }
            segment.uncache(offset);
            self.scrub_from = match self.scan(number, offset, |_, _| {})? {
                Some(offset) => (number, offset),
                None => (number.saturating_add(1), 0),
            };
        }
        if self.segments.range(self.scrub_from.0..).next().is_some() {
            return Ok(false);
        }
        self.scrub_from = (0, 0);
        self.manifest.scrub(&*self.volume)?;
        Ok(true)
    }

    /// Returns how long to wait before the next [`scrub`](Self::scrub). A small log is verified every ten seconds, and
    /// one of a gigabyte every three hours.
    pub fn scrub_pause(&self) -> Duration {
        if self.scrub_from == (0, 0) {
            let pause = Duration::from_secs_f64(self.size() as f64 / AVERAGE_SCRUB_RATE);
            return pause.clamp(MIN_SCRUB_INTERVAL, MAX_SCRUB_INTERVAL);
        }
        let next = self.segments.range(self.scrub_from.0..).next();
        let bytes = next.map_or(0, |(_, segment)| segment.len().min(SCAN_BYTES));
        Duration::from_secs_f64(f64::from(bytes) / SCRUB_RATE)
    }

    /// Reads and verifies one record.
    ///
    /// # Errors
    /// If it is damaged, which is also noted, or cannot be read.
    pub fn read(&mut self, location: Location) -> Result<Vec<u8>, LogError> {
        let Some(segment) = self.segments.get(&location.segment) else {
            return Err(LogError::Io { path: self.path(), error: io::ErrorKind::NotFound.into() });
        };
        let record = segment.read(&self.manifest, location)?;
        record.ok_or_else(|| {
            self.damaged.insert(location.segment);
            LogError::Damaged { path: segment.path().to_owned() }
        })
    }

    /// Writes records to the disk, and returns their locations. [`Uncommitted`] decides whether they need a commit.
    ///
    /// # Errors
    /// If the write fails or exceeds 1 GiB. The log is then unchanged, but the records may be found after a crash.
    pub fn append(&mut self, records: &[impl AsRef<[u8]>]) -> Result<Vec<Location>, LogError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let size: u64 = records.iter().map(|record| record.as_ref().len() as u64 + u64::from(HEADER_BYTES)).sum();
        if size > MAX_APPEND_BYTES {
            return Err(LogError::Io { path: self.path(), error: io::ErrorKind::FileTooLarge.into() });
        }
        // From here on, segments without a manifest are damage.
        if !self.manifest.is_written() {
            self.write_manifest(&[])?;
        }
        self.head()?.append(records)
    }

    fn head(&mut self) -> Result<&mut Segment, LogError> {
        let full = (self.size() / 8).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES);
        if let Some((number, last)) = self.segments.iter_mut().next_back() {
            last.drop_failed_append()?;
            // Writes to a deleted file succeed, and are gone with the process.
            if !last.is_linked() {
                self.damaged.insert(*number);
            }
        }
        let has_room = |number: &u32| {
            let len = self.segments.get(number).map(Segment::len);
            len.is_some_and(|len| u64::from(len) < full) && !self.damaged.contains(number)
        };
        let number = self.head.filter(has_room).unwrap_or(self.next_segment);
        let segment = match self.segments.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let segment = Segment::open(&*self.volume, self.name, self.salt, number, 0)?;
                self.next_segment = number.saturating_add(1);
                entry.insert(segment)
            }
        };
        self.head = Some(number);
        Ok(segment)
    }

    /// Makes the next append start a new segment, so that the current one can be removed.
    pub const fn rotate(&mut self) {
        self.head = None;
    }

    /// Commits all records so far, together with a small `note` of the owner's.
    ///
    /// # Errors
    /// If the write fails. It may have taken effect nevertheless, and the next commit includes it.
    pub fn commit(&mut self, note: &[u8]) -> Result<(), LogError> {
        self.remove(&[], note)
    }

    /// Like [`commit`](Self::commit), but also deletes segments, and with them their damage.
    ///
    /// # Errors
    /// If the write fails. The segments then remain until a crash, after which they may be gone.
    pub fn remove(&mut self, segments: &[u32], note: &[u8]) -> Result<(), LogError> {
        note.clone_into(&mut self.note);
        self.write_manifest(segments)?;
        self.has_lost_manifest = false;
        for number in segments {
            self.damaged.remove(number);
            if let Some(segment) = self.segments.remove(number) {
                // The next start removes a file that the manifest does not list.
                let _ = segment.remove(&*self.volume);
            }
        }
        Ok(())
    }

    fn write_manifest(&mut self, without: &[u32]) -> Result<(), LogError> {
        let lengths = self.segments().into_iter().filter(|(number, _)| !without.contains(number)).collect();
        self.manifest.write(&Contents {
            lengths,
            next_segment: self.next_segment,
            note: self.note.clone(),
            label: self.label,
            salt: self.salt,
        })
    }

    /// Returns the note of the last commit. It is empty if there was none, or if both copies of the manifest are lost.
    pub fn note(&self) -> &[u8] {
        &self.note
    }

    /// Returns the number and the size in bytes of each segment, oldest first.
    pub fn segments(&self) -> Vec<(u32, u32)> {
        self.segments.iter().map(|(number, segment)| (*number, segment.len())).collect()
    }

    /// Returns the size of all segments in bytes.
    pub fn size(&self) -> u64 {
        self.segments.values().map(|segment| u64::from(segment.len())).sum()
    }

    /// Returns a file in which a read has found damage. That lasts until the segment is removed or, for a lost manifest,
    /// until the next commit.
    pub fn damage(&self) -> Option<PathBuf> {
        let segment = self.damaged.first().and_then(|number| self.segments.get(number));
        segment.map(|segment| segment.path().to_owned()).or(self.has_lost_manifest.then(|| self.manifest.path()))
    }

    /// Returns the segments in which a read has found damage.
    pub const fn damaged_segments(&self) -> &BTreeSet<u32> {
        &self.damaged
    }

    /// Returns the file of a segment, for messages.
    pub fn segment_path(&self, segment: u32) -> PathBuf {
        self.segments.get(&segment).map_or_else(|| self.path(), |segment| segment.path().to_owned())
    }

    /// Returns the log's directory, for messages.
    pub fn path(&self) -> PathBuf {
        self.volume.path(self.name)
    }
}

/// What a log's directory holds. A missing directory holds nothing.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The labels in the intact copies of the manifest.
    pub labels: Vec<Label>,
    /// The note of the last commit.
    pub note: Vec<u8>,
    pub has_records: bool,
}

impl Survey {
    pub(crate) fn take(volume: &dyn Volume, log: &str) -> Result<Self, LogError> {
        let files = match volume.list(log) {
            Ok(files) => files,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(LogError::Io { path: volume.path(log), error }),
        };
        let mut copies = manifest::read_copies(volume, log, &files)?;
        Ok(Self {
            labels: copies.iter().filter_map(|contents| contents.label).collect(),
            has_records: files.iter().any(|file| Segment::number(file).is_some())
                || copies.iter().any(|contents| !contents.lengths.is_empty()),
            note: copies.pop().map(|contents| contents.note).unwrap_or_default(),
        })
    }
}
