//! Reading events back from files or from Kafka.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use tidings_common::clock::Clock;

use crate::event::time_of;
use crate::files::FileSource;
use crate::kafka;
use crate::kafka_options::{KafkaError, KafkaOptions};

/// The next offset of each partition, by name. A file or a directory counts as a partition.
pub type Offsets = BTreeMap<String, u64>;

/// Where events are stored.
#[derive(Clone, Debug)]
pub enum Location {
    /// Event directories of nodes, and other files with one event per line.
    Files(Vec<PathBuf>),
    /// A topic.
    Kafka(KafkaOptions),
}

/// Which events to read.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Events before this time, in milliseconds since the Unix epoch, are not needed. Some may be returned anyway.
    pub since: u64,
    /// Events before these offsets have been read already.
    pub offsets: Offsets,
    /// Whether the caller keeps reading at the end.
    pub follow: bool,
}

/// What a source has read.
#[derive(Debug)]
pub enum Item<'a> {
    /// An event, not yet validated.
    Event {
        /// Its partition, file or directory.
        partition: &'a str,
        /// Its position there, from 0.
        offset: u64,
        /// Its JSON text.
        bytes: &'a [u8],
    },
    /// Events that may be needed have been deleted. Reading continues after them.
    Gap(Gap),
    /// A problem that the source retries by itself.
    Warning(String),
}

/// A range of offsets that retention has deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{partition}: offsets {first} to {last} have been deleted")]
pub struct Gap {
    /// The partition or directory.
    pub partition: String,
    /// The first missing offset.
    pub first: u64,
    /// The last missing offset.
    pub last: u64,
}

impl Gap {
    /// Returns the gap from the offset `first` up to `end`, unless the event after it shows that all of it is too old.
    pub(crate) fn before(partition: &str, first: u64, end: u64, event: &[u8], since: u64) -> Option<Self> {
        let matters = first < end && time_of(event).is_none_or(|time| time >= since);
        matters.then(|| Self { partition: partition.into(), first, last: end - 1 })
    }
}

/// Why a source cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// A file or directory is unreadable.
    #[error("cannot read {}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A directory has no segment.
    #[error("{} has no event files: expected a node's events.dir, or name the files themselves", .0.display())]
    NoSegments(PathBuf),
    /// The broker is unreachable or has refused a request.
    #[error(transparent)]
    Kafka(#[from] KafkaError),
}

/// A blocking reader of events. Each partition is read in order.
pub trait Source: Send {
    /// Passes at most `max_events` events to `each`, waiting for at most about a second. Returns whether the source has
    /// reached its end.
    ///
    /// # Errors
    /// If a file is unreadable or, unless the source follows, the broker has not responded for a minute.
    fn read(&mut self, max_events: usize, each: &mut dyn FnMut(Item<'_>)) -> Result<bool, SourceError>;

    /// Returns the offsets from which a new source would continue.
    fn offsets(&self) -> Offsets;

    /// Returns the fraction of the initial backlog that has been read, from 0 to 1.
    fn progress(&self) -> f64;
}

impl Location {
    /// Opens the files, or connects to the broker.
    ///
    /// # Errors
    /// If a path is missing, the broker is unreachable or the topic does not exist.
    pub fn open(&self, options: ReadOptions, clock: Arc<dyn Clock>) -> Result<Box<dyn Source>, SourceError> {
        match self {
            Self::Files(paths) => Ok(Box::new(FileSource::open(paths, &options)?)),
            Self::Kafka(kafka) => Ok(kafka::consume(kafka, options, clock)?),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(paths) => {
                f.write_str(&paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "))
            }
            Self::Kafka(KafkaOptions { topic, brokers, .. }) => write!(f, "topic {topic} at {brokers}"),
        }
    }
}
