//! Snapshot file format, version 1.
//!
//! ```text
//! file    = magic (8 bytes) · version (u16) · frame…            all numbers little-endian
//! frame   = length (u32) · CRC-32 of length and payload (u32) · payload
//! payload = 0 · wall (u64) · node id                            header
//!         | 1 · wall (u64) · batch                              data, repeated; see `record_codec`
//!         | 2 · data frames (u64) · records (u64)               footer; missing in a truncated file
//! ```
//!
//! `wall` is Unix time in milliseconds. Each data frame has its own, because its ages are relative to the time at which
//! it was copied.

use std::io::{self, Read};

use tidings_protocol::{Family, InfoHash};
use tidings_swarm::{AddressFamily, V4, V6};

use crate::partition::record_codec::{self, AgedRecord, RecordBatch, SwarmRecords};

const MAGIC: [u8; 8] = *b"TIDSNAP\n";
const VERSION: u16 = 1;
/// Maximum payload size, which bounds the allocation caused by a corrupt length.
const MAX_PAYLOAD: usize = 1 << 20;

const KIND_HEADER: u8 = 0;
const KIND_DATA: u8 = 1;
const KIND_FOOTER: u8 = 2;

/// Error while reading a snapshot file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("read failed: {0}")]
    Io(#[source] io::Error),
    #[error("not a snapshot file")]
    NotASnapshot,
    #[error("unsupported format version {0} (expected {VERSION})")]
    Version(u16),
    #[error("file is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
    /// The checksum matches, but the content is not valid.
    #[error("malformed frame")]
    Malformed,
}

/// Encodes the magic, version and header frame.
pub(crate) fn header(node_id: &str, wall: u64) -> Vec<u8> {
    let payload = [&[KIND_HEADER][..], &wall.to_le_bytes(), node_id.as_bytes()].concat();
    [&MAGIC[..], &VERSION.to_le_bytes(), &frame_head(&payload), &payload].concat()
}

/// Encodes the footer frame with the total data frames and records.
pub(crate) fn footer(frames: u64, records: u64) -> Vec<u8> {
    let payload = [&[KIND_FOOTER][..], &frames.to_le_bytes(), &records.to_le_bytes()].concat();
    [&frame_head(&payload)[..], &payload].concat()
}

/// Encodes the length and checksum that precede a payload.
pub(crate) fn frame_head(payload: &[u8]) -> [u8; 8] {
    let length = (payload.len() as u32).to_le_bytes();
    let mut head = [0; 8];
    head[..4].copy_from_slice(&length);
    head[4..].copy_from_slice(&checksum(length, payload).to_le_bytes());
    head
}

/// Includes the length, so that a zero-filled region does not parse as empty frames.
fn checksum(length: [u8; 4], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(payload);
    hasher.finalize()
}

/// Starts the payload of a data frame whose ages are relative to `wall`.
pub(crate) fn data_frame(wall: u64) -> RecordBatch {
    RecordBatch::after([&[KIND_DATA][..], &wall.to_le_bytes()].concat())
}

/// A decoded entry: some or all records of a swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedSwarm<F: AddressFamily> {
    pub info_hash: InfoHash,
    pub completed: u32,
    pub records: Vec<AgedRecord<F>>,
}

impl<F: AddressFamily> From<SwarmRecords<'_>> for SavedSwarm<F> {
    fn from(swarm: SwarmRecords<'_>) -> Self {
        Self { info_hash: swarm.info_hash, completed: swarm.completed, records: swarm.records().collect() }
    }
}

/// A [`SavedSwarm`] of either family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnySwarm {
    V4(SavedSwarm<V4>),
    V6(SavedSwarm<V6>),
}

impl AnySwarm {
    pub(crate) fn info_hash(&self) -> &InfoHash {
        match self {
            Self::V4(swarm) => &swarm.info_hash,
            Self::V6(swarm) => &swarm.info_hash,
        }
    }

    pub(crate) fn records(&self) -> usize {
        match self {
            Self::V4(swarm) => swarm.records.len(),
            Self::V6(swarm) => swarm.records.len(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataFrame {
    /// Reference time of the record ages, as Unix time in milliseconds.
    pub wall: u64,
    pub swarms: Vec<AnySwarm>,
}

/// Reads the data frames of a file.
#[derive(Debug)]
pub(crate) struct FrameReader<R> {
    source: R,
    offset: u64,
    frames: u64,
    records: u64,
    ended: bool,
}

impl<R: Read> FrameReader<R> {
    /// Reads and validates the file header.
    ///
    /// # Errors
    /// Fails on an I/O error, a corrupt header or an unsupported version.
    pub(crate) fn open(mut source: R) -> Result<Self, SnapshotError> {
        let magic: [u8; 8] = array(&mut source)?;
        if magic != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        let version = u16::from_le_bytes(array(&mut source)?);
        if version != VERSION {
            return Err(SnapshotError::Version(version));
        }
        let header = payload(&mut source)?;
        // The header's time and node ID are only for manual inspection.
        if header.first() != Some(&KIND_HEADER) || header.len() < 9 {
            return Err(SnapshotError::Malformed);
        }
        let offset = 10 + framed(&header);
        Ok(Self { source, offset, frames: 0, records: 0, ended: false })
    }

    /// Returns the offset after the last intact header or data frame.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next data frame; `None` at the end of a complete file.
    ///
    /// # Errors
    /// Fails on an I/O error or a truncated or corrupt frame. The reader must not be used afterwards.
    pub(crate) fn read(&mut self) -> Result<Option<DataFrame>, SnapshotError> {
        if self.ended {
            return Ok(None);
        }
        let payload = payload(&mut self.source)?;
        let mut rest = Rest(&payload);
        match rest.take::<1>()? {
            [KIND_DATA] => {
                let wall = u64::from_le_bytes(rest.take()?);
                let mut swarms = Vec::new();
                for swarm in record_codec::swarms(rest.0) {
                    let swarm = swarm.map_err(|record_codec::Malformed| SnapshotError::Malformed)?;
                    let swarm = match swarm.family {
                        Family::V4 => AnySwarm::V4(swarm.into()),
                        Family::V6 => AnySwarm::V6(swarm.into()),
                    };
                    self.records += swarm.records() as u64;
                    swarms.push(swarm);
                }
                self.frames += 1;
                self.offset += framed(&payload);
                Ok(Some(DataFrame { wall, swarms }))
            }
            [KIND_FOOTER] => {
                let totals = (u64::from_le_bytes(rest.take()?), u64::from_le_bytes(rest.take()?));
                self.ended = true;
                if totals == (self.frames, self.records) { Ok(None) } else { Err(SnapshotError::Malformed) }
            }
            _ => Err(SnapshotError::Malformed),
        }
    }
}

/// Size of a payload including its frame header.
fn framed(payload: &[u8]) -> u64 {
    8 + payload.len() as u64
}

fn array<const N: usize>(source: &mut impl Read) -> Result<[u8; N], SnapshotError> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes).map_err(read_error)?;
    Ok(bytes)
}

fn read_error(error: io::Error) -> SnapshotError {
    if error.kind() == io::ErrorKind::UnexpectedEof { SnapshotError::Truncated } else { SnapshotError::Io(error) }
}

fn payload(source: &mut impl Read) -> Result<Vec<u8>, SnapshotError> {
    let length: [u8; 4] = array(source)?;
    let expected = u32::from_le_bytes(array(source)?);
    let count = u32::from_le_bytes(length) as usize;
    if count > MAX_PAYLOAD {
        return Err(SnapshotError::Checksum);
    }
    let mut payload = vec![0; count];
    source.read_exact(&mut payload).map_err(read_error)?;
    if checksum(length, &payload) != expected {
        return Err(SnapshotError::Checksum);
    }
    Ok(payload)
}

/// The unread rest of a payload.
struct Rest<'a>(&'a [u8]);

impl Rest<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(SnapshotError::Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }
}
