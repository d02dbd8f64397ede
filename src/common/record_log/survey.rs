//! A look at a log that changes nothing and needs no lock.

use std::io;

use super::LogError;
use super::manifest;
use super::segment::Segment;
use crate::identity::Label;
use crate::volume::Volume;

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
