//! The list of a log's segments, in two files that are overwritten one after the other.
//!
//! A crash can tear only one of them, and damage to one loses nothing. Overwriting needs no free space.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::LogError;
use super::segment::is_bad_sector;
use crate::identity::Label;
use crate::volume::{File, Volume};

/// A longer file is not read completely.
const MAX_BYTES: u64 = 64 << 20;

/// The state of a log at a commit.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Contents {
    /// The length of each segment in bytes.
    pub lengths: BTreeMap<u32, u32>,
    /// No segment so far has had this number or a higher one.
    pub next_segment: u32,
    #[serde(with = "serde_bytes")]
    pub note: Vec<u8>,
    pub label: Option<Label>,
    /// Part of every record's checksum, so that a segment from another cluster is damage.
    pub salt: u64,
}

pub(super) struct Manifest {
    /// If one may be outdated or torn, it is the first, and is overwritten first.
    copies: [ManifestFile; 2],
    /// The number of the last write.
    sequence: u64,
    /// What both copies should contain; empty before the first successful write.
    encoded: Vec<u8>,
}

struct ManifestFile {
    file: Box<dyn File>,
    name: String,
    path: PathBuf,
    /// The CRC-32 of the log's name, from which that of the contents starts.
    seed: u32,
}

/// An intact copy.
struct Version {
    sequence: u64,
    contents: Contents,
    encoded: Vec<u8>,
}

/// Reads the intact copies among a log's `files`, oldest first, without changing anything.
pub(super) fn read_copies(volume: &dyn Volume, log: &str, files: &[String]) -> Result<Vec<Contents>, LogError> {
    let seed = crc32fast::hash(log.as_bytes());
    let mut versions = Vec::new();
    for file in files.iter().filter(|file| matches!(file.as_str(), "manifest.0" | "manifest.1")) {
        versions.extend(ManifestFile::open(volume, format!("{log}/{file}"), seed)?.read()?);
    }
    versions.sort_by_key(|version| version.sequence);
    Ok(versions.into_iter().map(|version| version.contents).collect())
}

impl Manifest {
    /// Also returns the newer of the intact copies, if there is one.
    pub(super) fn open(volume: &dyn Volume, log: &str) -> Result<(Self, Option<Contents>), LogError> {
        let seed = crc32fast::hash(log.as_bytes());
        let open = |number| ManifestFile::open(volume, format!("{log}/manifest.{number}"), seed);
        let mut copies = [open(0)?, open(1)?];
        // Two bad sectors are far less likely than a disk that is unavailable.
        copies[0].bytes().or_else(|_| copies[1].bytes()).map_err(copies[1].failed())?;
        let mut versions = [copies[0].read()?, copies[1].read()?];
        let [first, second] = versions.each_ref().map(|version| version.as_ref().map(|manifest| manifest.sequence));
        if first > second {
            copies.reverse();
            versions.reverse();
        }
        let [_, newer] = versions;
        let Some(Version { sequence, contents, encoded }) = newer else {
            return Ok((Self { copies, sequence: 0, encoded: Vec::new() }, None));
        };
        if first != second {
            // The disk may be full, which must not prevent a start. The scrub tries again.
            let _ = copies[0].write(&encoded);
        }
        Ok((Self { copies, sequence, encoded }, Some(contents)))
    }

    pub(super) const fn is_written(&self) -> bool {
        !self.encoded.is_empty()
    }

    /// Whether the disk itself returns either copy.
    pub(super) fn is_readable(&self) -> bool {
        self.copies.iter().any(|copy| {
            copy.file.uncache(0, MAX_BYTES);
            copy.bytes().is_ok()
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.copies[0].path.clone()
    }

    /// A copy is the length of its body, the body's CRC-32, and the body in MessagePack. Anything may follow.
    pub(super) fn write(&mut self, contents: &Contents) -> Result<(), LogError> {
        self.sequence += 1;
        let body = rmp_serde::to_vec(&(self.sequence, contents)).expect("these types always serialize");
        let header = [body.len() as u32, self.copies[0].checksum(&body)].map(u32::to_le_bytes);
        let encoded = [header.as_flattened(), &body].concat();
        for _ in 0..2 {
            self.copies[0].write(&encoded)?;
            self.copies.reverse();
        }
        self.encoded = encoded;
        Ok(())
    }

    /// Writes a copy again if it is damaged, outdated or missing.
    pub(super) fn scrub(&mut self, volume: &dyn Volume) -> Result<(), LogError> {
        if !self.is_written() || !self.is_readable() {
            return Ok(());
        }
        for copy in &mut self.copies {
            if !copy.file.is_linked() {
                *copy = ManifestFile::open(volume, copy.name.clone(), copy.seed)?;
            }
            copy.file.uncache(0, MAX_BYTES);
            if copy.read()?.is_none_or(|version| version.encoded != self.encoded) {
                tracing::warn!(event = "damage_found", path = %copy.path.display(), "rewriting a damaged file");
                copy.write(&self.encoded)?;
            }
        }
        Ok(())
    }
}

impl ManifestFile {
    fn open(volume: &dyn Volume, name: String, seed: u32) -> Result<Self, LogError> {
        let path = volume.path(&name);
        let file = volume.file(&name).map_err(|error| LogError::Io { path: path.clone(), error })?;
        Ok(Self { file, name, path, seed })
    }

    /// Returns `None` if the file is empty or damaged.
    fn read(&self) -> Result<Option<Version>, LogError> {
        match self.bytes() {
            Err(error) if is_bad_sector(&error) => Ok(None),
            result => Ok(self.decode(&result.map_err(self.failed())?)),
        }
    }

    fn bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.file.size()?.min(MAX_BYTES) as usize];
        self.file.read_at(0, &mut bytes)?;
        Ok(bytes)
    }

    fn decode(&self, bytes: &[u8]) -> Option<Version> {
        let (words, _) = bytes.as_chunks();
        let [len, checksum] = words.first_chunk()?.map(u32::from_le_bytes);
        let encoded = bytes.get(..8 + len as usize)?;
        let body = Some(&encoded[8..]).filter(|body| self.checksum(body) == checksum)?;
        let (sequence, contents) = rmp_serde::from_slice(body).ok()?;
        Some(Version { sequence, contents, encoded: encoded.to_vec() })
    }

    fn write(&self, encoded: &[u8]) -> Result<(), LogError> {
        self.file.write_at(0, encoded).and_then(|()| self.file.sync()).map_err(self.failed())
    }

    fn checksum(&self, body: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.seed);
        hasher.update(body);
        hasher.finalize()
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> LogError {
        |error| LogError::Io { path: self.path.clone(), error }
    }
}
