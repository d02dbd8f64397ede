//! Reads events from the directories of nodes, and from plain files.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::log::{Lines, LogReader, Segment};
use crate::source::{Gap, Item, Offsets, ReadOptions, Source, SourceError};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct FileSource {
    inputs: Vec<Input>,
    since: u64,
    follow: bool,
    total_bytes: u64,
    read_bytes: u64,
}

struct Input {
    path: PathBuf,
    name: String,
    reader: Reader,
    /// The offset that is expected next.
    next: u64,
}

enum Reader {
    Dir(LogReader),
    File(Lines),
}

impl FileSource {
    pub(crate) fn open(paths: &[PathBuf], options: &ReadOptions) -> Result<Self, SourceError> {
        let since = options.since;
        let follow = options.follow;
        let mut source = Self { inputs: Vec::new(), since, follow, total_bytes: 0, read_bytes: 0 };
        for path in paths {
            let failed = |error| io_error(path, error);
            let name = path.display().to_string();
            let mut next = options.offsets.get(&name).copied().unwrap_or_default();
            let reader = if path.is_dir() {
                let segments = Segment::list(path).map_err(failed)?;
                if segments.is_empty() {
                    return Err(SourceError::NoSegments(path.clone()));
                }
                let follows_old = segments.windows(2).filter(|pair| pair[0].modified < since).map(|pair| &pair[1]);
                let starts = segments.iter().filter(|it| it.created < since).chain(follows_old);
                next = starts.map(|it| it.first).fold(next, u64::max);
                let from = segments.iter().rposition(|it| it.first <= next).unwrap_or_default();
                source.total_bytes += segments[from..].iter().map(|it| it.bytes).sum::<u64>();
                Reader::Dir(LogReader::new(path, next))
            } else {
                let file = Segment::stat(path.clone(), 0).map_err(failed)?;
                let mut lines = Lines::open(&file).map_err(failed)?;
                while lines.next < next && lines.advance().map_err(failed)? {}
                source.total_bytes += file.bytes.saturating_sub(lines.position);
                Reader::File(lines)
            };
            source.inputs.push(Input { path: path.clone(), name, reader, next });
        }
        Ok(source)
    }
}

fn io_error(path: &Path, error: io::Error) -> SourceError {
    SourceError::Io { path: path.into(), error }
}

impl Reader {
    fn read(&mut self, next: u64, follow: bool) -> io::Result<Option<(u64, &[u8])>> {
        match self {
            Self::Dir(log) => log.read(),
            Self::File(lines) => Ok(if lines.advance()? {
                Some((lines.next - 1, &lines.line))
            } else {
                // The last line of a finished file needs no newline.
                (!follow && !lines.line.is_empty() && lines.next == next).then_some((next, &lines.line))
            }),
        }
    }
}

impl Source for FileSource {
    fn read(&mut self, max_events: usize, each: &mut dyn FnMut(Item<'_>)) -> Result<bool, SourceError> {
        let mut count = 0;
        let mut is_rewound = false;
        // Taking turns keeps one busy directory from starving the others.
        let turns = self.inputs.len().min(1);
        self.inputs.rotate_left(turns);
        for Input { path, name, reader, next } in &mut self.inputs {
            while count < max_events {
                let read = reader.read(*next, self.follow).map_err(|error| io_error(path, error))?;
                let Some((offset, bytes)) = read else { break };
                if let Some(gap) = Gap::before(name, *next, offset, bytes, self.since) {
                    each(Item::Gap(gap));
                }
                if !bytes.trim_ascii().is_empty() {
                    each(Item::Event { partition: name, offset, bytes });
                }
                (*next, count) = (offset + 1, count + 1);
                self.read_bytes += bytes.len() as u64 + 1;
            }
            let Reader::Dir(log) = reader else { continue };
            if count < max_events && log.is_replaced() {
                (*log, *next, is_rewound) = (LogReader::new(path, 0), 0, true);
            } else if log.next > *next {
                if let Some(gap) = Gap::before(name, *next, log.next, &[], self.since) {
                    each(Item::Gap(gap));
                }
                *next = log.next;
            }
        }
        if self.follow && count < max_events {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(count < max_events && !is_rewound)
    }

    fn offsets(&self) -> Offsets {
        self.inputs.iter().map(|input| (input.name.clone(), input.next)).collect()
    }

    fn progress(&self) -> f64 {
        (self.read_bytes as f64 / self.total_bytes.max(1) as f64).min(1.0)
    }
}
