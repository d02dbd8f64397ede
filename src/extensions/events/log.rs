//! A log of JSON Lines files. As in Kafka, an event's offset counts the events before it, and each segment is named
//! after the offset of its first event.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings_common::files;

/// Longer lines are truncated when they are read. An event has less than 1 KiB.
const MAX_LINE_BYTES: u64 = 64 << 10;
/// The limits on size and age are met by deleting this fraction of the log at a time.
const SEGMENTS: u32 = 16;
const MAX_SEGMENT_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub path: PathBuf,
    /// The offset of its first event.
    pub first: u64,
    pub bytes: u64,
    /// Time of the last write, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// No event of an earlier segment is newer than this.
    pub created: u64,
}

impl Segment {
    pub(crate) fn stat(path: PathBuf, first: u64) -> io::Result<Self> {
        let metadata = fs::metadata(&path)?;
        let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let modified = millis(metadata.modified()?);
        let created = metadata.created().map_or(modified, millis).min(modified);
        Ok(Self { path, first, bytes: metadata.len(), modified, created })
    }

    /// Lists the segments in a directory, oldest first.
    pub(crate) fn list(dir: &Path) -> io::Result<Vec<Self>> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let stem = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl"));
            let Some(first) = stem.filter(|stem| stem.len() == 20).and_then(|stem| stem.parse::<i64>().ok()) else {
                continue;
            };
            match Self::stat(path, first.unsigned_abs()) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                segment => segments.push(segment?),
            }
        }
        segments.sort_by_key(|segment| segment.first);
        Ok(segments)
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    files::make_dir(dir)?;
    let file = files::create(&dir.join("events.lock"))?;
    file.try_lock()?;
    Ok(file)
}

fn is_deleted(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}

fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}.jsonl"))
}

/// The writing end of a log.
pub(crate) struct Log {
    pub dir: PathBuf,
    max_bytes: u64,
    retention_millis: u64,
    /// Offsets are stored only in the names of segments, so the last one is never deleted.
    segments: VecDeque<Segment>,
    /// The last segment and the time of its first write. `None` makes the next write start a segment.
    active: Option<(File, u64)>,
    end: u64,
    lock: File,
}

impl Log {
    /// Locks a directory, creating it if needed, and discards a line that a crash has left incomplete.
    pub(crate) fn open(dir: &Path, max_bytes: u64, retention: Duration) -> io::Result<Self> {
        let lock = lock(dir)?;
        if Segment::list(dir)?.is_empty() {
            // Tells readers that this is a log.
            files::create(&segment_path(dir, 0))?;
        }
        let mut segments = VecDeque::from(Segment::list(dir)?);
        let mut end = 0;
        if let Some(last) = segments.back_mut() {
            let mut lines = Lines::open(last)?;
            while lines.advance()? {}
            if lines.position < last.bytes {
                OpenOptions::new().write(true).open(&last.path)?.set_len(lines.position)?;
            }
            (last.bytes, end) = (lines.position, lines.next);
        }
        let retention_millis = retention.as_millis() as u64;
        Ok(Self { dir: dir.into(), max_bytes, retention_millis, segments, active: None, end, lock })
    }

    /// Deletes the events in `dir` that exceed the retention, unless a node is writing there and does that itself.
    pub(crate) fn expire(dir: &Path, retention: Duration, now: u64) -> io::Result<()> {
        let expire = || {
            let has_events = Segment::list(dir)?.iter().any(|segment| segment.bytes > 0);
            if has_events { Self::open(dir, u64::MAX, retention)?.trim(0, now) } else { Ok(()) }
        };
        match expire() {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotFound) => Ok(()),
            result => result,
        }
    }

    /// Returns the offset of the oldest event.
    pub(crate) fn start(&self) -> u64 {
        self.segments.front().map_or(self.end, |segment| segment.first)
    }

    /// Returns the offset of the next event.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns whether someone has deleted the current segment. If so, the next write starts another.
    pub(crate) fn detect_deletion(&mut self) -> bool {
        let is_deleted = self.active.take_if(|(file, _)| is_deleted(file)).is_some();
        if is_deleted {
            self.segments.retain(|segment| segment.path.exists());
        }
        is_deleted
    }

    /// Appends `count` complete lines, or none of them. `now` is in milliseconds since the Unix epoch.
    pub(crate) fn append(&mut self, lines: &[u8], count: u64, now: u64) -> io::Result<()> {
        let limit = MAX_SEGMENT_BYTES.min(self.max_bytes / u64::from(SEGMENTS));
        if self.active.is_none() || self.segments.back().is_some_and(|last| last.bytes >= limit) {
            self.roll(now)?;
        }
        let (Some((file, started)), Some(last)) = (&mut self.active, self.segments.back_mut()) else {
            return Err(ErrorKind::NotFound.into());
        };
        if let Err(error) = file.write_all(lines) {
            let _ = file.set_len(last.bytes);
            self.active = None;
            return Err(error);
        }
        if last.bytes == 0 {
            *started = now;
        }
        (last.bytes, last.modified) = (last.bytes + lines.len() as u64, now);
        self.end += count;
        Ok(())
    }

    /// Starts a segment, or reuses the last one if it is empty.
    fn roll(&mut self, now: u64) -> io::Result<()> {
        if is_deleted(&self.lock) {
            self.lock = lock(&self.dir)?;
        }
        let path = segment_path(&self.dir, self.end);
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        file.set_len(0)?;
        self.segments.pop_back_if(|last| last.first == self.end);
        self.segments.push_back(Segment { path, first: self.end, bytes: 0, modified: now, created: now });
        self.active = Some((file, now));
        Ok(())
    }

    /// Deletes the segments that exceed the size or the age limit, or have no event from the offset `needed` on.
    pub(crate) fn trim(&mut self, needed: u64, now: u64) -> io::Result<()> {
        // Only whole segments are deleted, by the time of their last write. Their first event is up to one span older, so
        // a segment is deleted one span early, and no event outlives the retention.
        let span = self.retention_millis / u64::from(SEGMENTS);
        let is_due = self.active.as_ref().is_none_or(|(_, started)| now.abs_diff(*started) >= span);
        let must_roll = is_due && self.segments.back().is_some_and(|last| last.bytes > 0);
        // A new segment cannot be created on a full disk. The deletions are what frees it, so the error waits for them.
        let rolled = if must_roll { self.roll(now) } else { Ok(()) };
        let mut bytes = self.bytes();
        while let (Some(oldest), Some(next)) = (self.segments.front(), self.segments.get(1)) {
            let is_expired = now.saturating_sub(oldest.modified) >= self.retention_millis - span;
            if bytes <= self.max_bytes && !is_expired && next.first > needed {
                break;
            }
            fs::remove_file(&oldest.path)
                .or_else(|it| if it.kind() == ErrorKind::NotFound { Ok(()) } else { Err(it) })?;
            bytes -= oldest.bytes;
            self.segments.pop_front();
        }
        rolled
    }
}

/// Reads the complete lines of one file, which may still grow.
pub(crate) struct Lines {
    file: BufReader<File>,
    /// The offset of the file's first line.
    pub first: u64,
    /// The offset of the next line.
    pub next: u64,
    /// Bytes up to the next line.
    pub position: u64,
    /// The line before it, without its newline. At the end of the file, the incomplete line, if any.
    pub line: Vec<u8>,
}

impl Lines {
    pub(crate) fn open(segment: &Segment) -> io::Result<Self> {
        let file = BufReader::with_capacity(128 << 10, File::open(&segment.path)?);
        Ok(Self { file, first: segment.first, next: segment.first, position: 0, line: Vec::new() })
    }

    /// Reads the next line. Returns `false` if there is none yet.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        self.line.clear();
        let mut length = (&mut self.file).take(MAX_LINE_BYTES).read_until(b'\n', &mut self.line)? as u64;
        if self.line.pop_if(|byte| *byte == b'\n').is_none() {
            if length == 0 {
                return Ok(false);
            }
            if length < MAX_LINE_BYTES {
                return match self.file.seek(SeekFrom::Start(self.position)) {
                    Err(error) if error.kind() != ErrorKind::NotSeekable => Err(error),
                    _ => Ok(false),
                };
            }
            length += self.file.skip_until(b'\n')? as u64;
        }
        (self.position, self.next) = (self.position + length, self.next + 1);
        Ok(true)
    }
}

/// The reading end of a log, possibly in another process.
pub(crate) struct LogReader {
    dir: PathBuf,
    lines: Option<Lines>,
    /// The offset of the next event. It jumps over events that have been deleted.
    pub next: u64,
}

impl LogReader {
    pub(crate) fn new(dir: &Path, next: u64) -> Self {
        Self { dir: dir.into(), lines: None, next }
    }

    /// Returns the next event and its offset, or `None` if there is none yet.
    pub(crate) fn read(&mut self) -> io::Result<Option<(u64, &[u8])>> {
        while !self.advance()? {
            let segments = Segment::list(&self.dir)?;
            // The writer may have added to this segment and begun another since the last read. Moving on without a second
            // look would skip those lines.
            if self.advance()? {
                break;
            }
            let segment = match &self.lines {
                Some(lines) => segments.iter().find(|it| it.first > lines.first),
                None => segments.iter().rfind(|it| it.first <= self.next).or(segments.first()),
            };
            let Some(segment) = segment else { return Ok(None) };
            match Lines::open(segment) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                lines => (self.lines, self.next) = (Some(lines?), self.next.max(segment.first)),
            }
        }
        Ok(self.lines.as_ref().map(|lines| (self.next - 1, &lines.line[..])))
    }

    /// After [`read`](Self::read) has reached the end, returns whether the directory now holds another log.
    pub(crate) fn is_replaced(&self) -> bool {
        let Some(lines) = &self.lines else { return false };
        let Some(last) = Segment::list(&self.dir).ok().and_then(|mut segments| segments.pop()) else { return false };
        let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|it| it.ino());
        let is_other_file = || inode(lines.file.get_ref().metadata()) != inode(fs::metadata(&last.path));
        lines.next < self.next || last.first < lines.first || (last.first == lines.first && is_other_file())
    }

    fn advance(&mut self) -> io::Result<bool> {
        let Some(lines) = &mut self.lines else { return Ok(false) };
        while lines.advance()? {
            if lines.next > self.next {
                self.next = lines.next;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
