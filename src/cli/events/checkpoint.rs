//! The progress of an unfinished `tidings events replay`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use tidings_common::files;
use tidings_events::{Location, Offsets};

use super::warn;

/// What a checkpoint is valid for. Skipping events is only safe if the same process has already merged them.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Job {
    pub source: String,
    pub node: String,
    pub incarnation: u64,
    pub follow: bool,
    pub since_seconds: Option<u64>,
}

#[derive(Deserialize, Serialize)]
struct Contents {
    job: Job,
    offsets: Offsets,
}

/// A checkpoint file. Replaying is idempotent, so a failure to read or write it only costs time.
pub(super) struct Checkpoint<'a> {
    /// `None` in a dry run, for a pipe, and after a failure.
    path: Option<&'a Path>,
    job: Job,
    /// The file belongs to this job.
    is_saved: bool,
}

/// Identifies a source, so that offsets are not applied to another file of the same name. `None` for a pipe.
pub(super) fn fingerprint(location: &Location) -> Option<String> {
    let Location::Files(paths) = location else { return Some(location.to_string()) };
    let describe = |path: &PathBuf| {
        let metadata = fs::metadata(path).ok().filter(|it| it.is_file() || it.is_dir())?;
        let time = if metadata.is_dir() { metadata.created() } else { metadata.modified() };
        let nanos = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default().as_nanos();
        Some(format!("{} {} {nanos};", path.display(), metadata.ino()))
    };
    paths.iter().map(describe).collect()
}

impl<'a> Checkpoint<'a> {
    /// Also returns the offsets to resume from, which are empty unless the file belongs to this job.
    pub(super) fn load(path: Option<&'a Path>, job: Job) -> Result<(Self, Offsets), NotACheckpoint> {
        let saved = path.and_then(|path| fs::read(path).ok()).filter(|bytes| !bytes.is_empty());
        let saved = saved.map(|bytes| serde_json::from_slice::<Contents>(&bytes)).transpose();
        let offsets = saved.map_err(|_| NotACheckpoint)?.filter(|saved| saved.job == job).map(|saved| saved.offsets);
        Ok((Self { path, job, is_saved: offsets.is_some() }, offsets.unwrap_or_default()))
    }

    pub(super) fn save(&mut self, offsets: Offsets) {
        let Some(path) = self.path else { return };
        let contents = serde_json::to_vec(&Contents { job: self.job.clone(), offsets }).unwrap_or_default();
        self.is_saved = true;
        if let Err(error) = files::replace(path, &contents) {
            warn(format_args!("cannot write {}: {error}; an interrupted run will start again", path.display()));
            self.path = None;
        }
    }

    pub(super) fn remove(self) {
        if self.is_saved
            && let Some(path) = &self.path
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// The file holds something else, which must not be overwritten.
#[derive(Debug)]
pub(super) struct NotACheckpoint;
