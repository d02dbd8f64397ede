//! The label of a data directory: who may use the directory, and how the label changes.
//!
//! It is the note of an empty log, which gives it two checksummed copies, and makes each change one atomic write. The
//! manifests of the other logs repeat it, which exposes a log from elsewhere, and replaces a label that was lost.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterId, Label, Mode};
use crate::faults;
use crate::record_log::{LogError, RecordLog, Survey, Uncommitted};
use crate::volume::{File, Lock, Volume, Work};

/// The directory of the log that holds the label.
pub const LABEL_LOG: &str = "site";
/// The logs that hold a cluster's data.
const DATA_LOGS: [&str; 3] = ["tables", "journal", "accounts"];
/// The label of data that has lost every copy of its own. It may be private, so it counts as that.
const UNKNOWN: Label = Label { id: ClusterId(0), mode: Mode::Private };

/// A reason not to use a data directory. Only [`Log`](Self::Log) can follow a change to it.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory and the settings have different modes.
    #[error(
        "{} holds a {found} tracker, but private.enabled is {}; correct that setting or, to make the tracker {wanted}, \
         set node.convert_to = \"{wanted}\" for one start",
        path.display(),
        *wanted == Mode::Private
    )]
    Mode {
        /// The directory.
        path: PathBuf,
        /// Its mode.
        found: Mode,
        /// The mode of the settings.
        wanted: Mode,
    },
    /// A log has come from another cluster's directory.
    #[error(
        "{} belongs to the {found}, but the data directory to the {own}; move it out again. To merge the clusters, back \
         up the other one, and run `tidings cluster restore --force` here",
        path.display()
    )]
    ForeignLog {
        /// The log's directory.
        path: PathBuf,
        /// Its label.
        found: Label,
        /// The data directory's label.
        own: Label,
    },
    /// A backup is of another cluster, or of another mode.
    #[error("the backup is of another cluster: the {found}, not the {own}; to merge its data anyway, add --force")]
    ForeignBackup {
        /// The backup's label.
        found: Label,
        /// The data directory's label.
        own: Label,
    },
    /// A joining host has the data of another cluster.
    #[error(
        "the joining host has data of another cluster: the {own}, not the {cluster}; move its data directory away or, to \
         merge its users, totals and lists into the cluster's for good, add --merge"
    )]
    ForeignCluster {
        /// The cluster's label.
        cluster: Label,
        /// The host's label.
        own: Label,
    },
    /// A private host is joining a public cluster.
    #[error(
        "the joining host has a private tracker, and the cluster is public; move its data directory away, or first \
         convert it with node.convert_to"
    )]
    PublicCluster,
    /// A restore has begun and not ended.
    #[error("a restore into {} is unfinished; run `tidings cluster restore` with the backup again", path.display())]
    UnfinishedRestore {
        /// The directory.
        path: PathBuf,
    },
    /// The label has the right checksum, but cannot be decoded.
    #[error("{} has a label that this release cannot read; move the data directory away", path.display())]
    Malformed {
        /// The label's log.
        path: PathBuf,
    },
    /// A file cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// What the settings say about the mode.
#[derive(Clone, Copy, Debug)]
pub struct ModeSettings {
    /// The mode that the node runs in.
    pub mode: Mode,
    /// The mode that a directory may be converted to. It has no effect unless it equals `mode`.
    pub convert_to: Option<Mode>,
}

/// How a starting node chooses its cluster identity.
#[derive(Clone, Copy, Debug)]
pub enum Claim {
    /// A standalone node or an issuer keeps its identity. This is the identity of a new directory.
    Founder(ClusterId),
    /// Any other node takes this identity, unless it has data or was assigned one.
    Member(ClusterId),
    /// The node has found that its cluster has this identity.
    Adopted(ClusterId),
}

/// The clusters whose data a command accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Only the directory's own.
    SameCluster,
    /// The operator has asked for a merge.
    Any,
}

/// The clusters that a host may join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Requirement {
    /// The laxest mode.
    mode: Mode,
    /// The label of the host's data, unless it has none or is to be merged.
    data: Option<Label>,
}

/// The label of a data directory, as read from it. All methods block.
pub struct DataLabel {
    volume: Arc<dyn Volume>,
    /// `None` for a new directory.
    record: Option<Record>,
    /// What was read, for [`Self::cancel_restore`].
    original: Option<Record>,
    logs: Vec<(&'static str, Survey)>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Record {
    label: Label,
    /// The labels from before a conversion or merge, which a log keeps until it is next opened.
    former: Vec<Label>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
enum State {
    /// The node has derived the identity from its key.
    Derived,
    /// The identity comes from an issuer, a backup or the cluster.
    Assigned,
    /// Like `Assigned`, but the logs have only a part of a backup.
    Restoring,
}

impl Requirement {
    /// Checks a cluster.
    ///
    /// # Errors
    /// If joining it would mix two clusters, or publish a private one.
    pub fn check(self, cluster: Label) -> Result<(), IdentityError> {
        match self.data {
            _ if cluster.mode < self.mode => Err(IdentityError::PublicCluster),
            Some(own) if !own.matches(cluster) => Err(IdentityError::ForeignCluster { cluster, own }),
            _ => Ok(()),
        }
    }
}

impl Record {
    fn labels(&self) -> impl Iterator<Item = &Label> {
        self.former.iter().chain([&self.label])
    }

    /// A private log does not belong in a directory that has always been public.
    fn owns(&self, log: &Label) -> bool {
        self.labels().any(|own| own.id == log.id && own.mode >= log.mode)
    }
}

impl DataLabel {
    /// Reads the label of a directory, which need not exist, without changing anything.
    ///
    /// # Errors
    /// If the directory is unreadable, has a malformed label, or has the logs of several clusters.
    pub fn read(volume: Arc<dyn Volume>) -> Result<Self, IdentityError> {
        let mut logs = Vec::new();
        for name in DATA_LOGS {
            logs.push((name, Survey::take(&*volume, name)?));
        }
        let note = Survey::take(&*volume, LABEL_LOG)?.note;
        let stored = (!note.is_empty()).then(|| rmp_serde::from_slice(&note)).transpose();
        let stored: Option<Record> = stored.map_err(|_| IdentityError::Malformed { path: volume.path(LABEL_LOG) })?;
        let record = stored.clone().or_else(|| infer(&logs));
        let read = Self { volume, record, original: stored, logs };
        if let (Some((name, found)), Some(record)) = (read.foreign_logs().next(), &read.record)
            && !read.is_blank()
        {
            return Err(IdentityError::ForeignLog { path: read.volume.path(name), found, own: record.label });
        }
        Ok(read)
    }

    /// Whether no row or announce has ever been stored.
    fn is_blank(&self) -> bool {
        self.logs.iter().all(|(_, log)| !log.has_records)
    }

    fn foreign_logs(&self) -> impl Iterator<Item = (&'static str, Label)> {
        let is_foreign = |label: &&Label| !self.record.as_ref().is_some_and(|record| record.owns(label));
        self.logs.iter().filter_map(move |(name, log)| Some((*name, *log.labels.iter().find(is_foreign)?)))
    }

    /// Returns the record, unless it is a guess that no data depends on.
    fn binding(&self) -> Option<&Record> {
        let is_binding = |record: &&Record| record.state != State::Derived || !self.is_blank();
        self.record.as_ref().filter(is_binding).filter(|record| record.label != UNKNOWN)
    }

    /// Whether the identity comes from an issuer, a backup or the cluster, so that the cluster is older than the directory.
    pub fn is_assigned(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.state != State::Derived)
    }

    /// Whether a restore has begun and not ended.
    pub fn is_restoring(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.state == State::Restoring)
    }

    /// Checks that a node with these settings may use the directory.
    ///
    /// # Errors
    /// If a restore is unfinished, or the directory has another mode and is not to be converted.
    pub fn check(&self, settings: ModeSettings) -> Result<(), IdentityError> {
        self.check_restore()?;
        self.check_mode(settings)
    }

    fn check_restore(&self) -> Result<(), IdentityError> {
        if self.is_restoring() && !faults::FORGET_RESTORE.is_on() {
            return Err(IdentityError::UnfinishedRestore { path: self.volume.path("") });
        }
        Ok(())
    }

    fn check_mode(&self, ModeSettings { mode, convert_to }: ModeSettings) -> Result<(), IdentityError> {
        let Some(Record { label, .. }) = &self.record else { return Ok(()) };
        let is_harmless = mode == Mode::Private && self.is_blank();
        if label.matches(Label { mode, ..*label }) || is_harmless || convert_to == Some(mode) {
            return Ok(());
        }
        Err(IdentityError::Mode { path: self.volume.path(""), found: label.mode, wanted: mode })
    }

    /// Labels the directory for a starting node. Returns the label, and the volume on which to open the logs.
    ///
    /// # Errors
    /// If [`check`](Self::check) fails, or a file cannot be written.
    pub fn claim(mut self, settings: ModeSettings, claim: Claim) -> Result<(Label, Arc<dyn Volume>), IdentityError> {
        self.check(settings)?;
        let kept = match claim {
            Claim::Founder(_) => self.record.as_ref().filter(|record| record.label != UNKNOWN),
            Claim::Member(_) => self.binding(),
            Claim::Adopted(_) => None,
        };
        let (id, state) = match (kept, claim) {
            (Some(record), _) => (record.label.id, record.state),
            (None, Claim::Founder(id) | Claim::Member(id)) => (id, State::Derived),
            (None, Claim::Adopted(id)) => (id, State::Assigned),
        };
        let label = Label { id, mode: settings.mode };
        self.relabel(label, state)?;
        Ok((label, self.open()?))
    }

    /// Returns what a cluster must be for this host to join it.
    ///
    /// # Errors
    /// If a restore is unfinished.
    pub fn requirement(&self, origin: Origin) -> Result<Requirement, IdentityError> {
        self.check_restore()?;
        let label = self.record.as_ref().map(|record| record.label);
        let data = label.filter(|_| origin == Origin::SameCluster && !self.is_blank());
        Ok(Requirement { mode: label.unwrap_or_default().mode, data })
    }

    /// Gives the directory the label of a cluster that meets its [requirement](Self::requirement).
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn assign(&mut self, cluster: Label) -> Result<(), IdentityError> {
        self.relabel(cluster, State::Assigned)
    }

    /// Makes the directory unusable for a node until [`finish_restore`](Self::finish_restore). A directory without an identity
    /// gets that of the `backup`. Returns the directory's label.
    ///
    /// # Errors
    /// If the backup has another origin, the directory has another mode, or a file cannot be written.
    pub fn begin_restore(
        &mut self,
        settings: ModeSettings,
        backup: Label,
        origin: Origin,
    ) -> Result<Label, IdentityError> {
        self.check_mode(settings)?;
        let record = self.binding();
        let own = Label { id: record.map_or(backup.id, |record| record.label.id), mode: settings.mode };
        let is_same_cluster = record.is_none_or(|record| record.labels().any(|label| label.id == backup.id));
        if origin == Origin::SameCluster && !(is_same_cluster && backup.mode == own.mode) {
            return Err(IdentityError::ForeignBackup { found: backup, own });
        }
        self.relabel(own, State::Restoring)?;
        Ok(own)
    }

    /// Undoes [`begin_restore`](Self::begin_restore), before [`open`](Self::open).
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn cancel_restore(mut self) -> Result<(), IdentityError> {
        self.record = self.original.take();
        self.store()
    }

    /// Makes the directory usable again, once all of a backup is durable in it.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn finish_restore(mut self) -> Result<(), IdentityError> {
        if let Some(record) = &mut self.record {
            record.state = State::Assigned;
        }
        self.store()
    }

    /// Returns the volume on which to open the logs.
    ///
    /// # Errors
    /// If the empty logs of an earlier cluster cannot be removed. Their notes would declare the new cluster's data complete.
    pub fn open(&self) -> Result<Arc<dyn Volume>, IdentityError> {
        for (name, _) in self.foreign_logs() {
            let failed = |error: io::Error| LogError::Io { path: self.volume.path(name), error };
            for file in self.volume.list(name).map_err(failed)? {
                self.volume.remove(&format!("{name}/{file}")).map_err(failed)?;
            }
        }
        let volume = self.volume.clone();
        Ok(match &self.record {
            Some(record) => Arc::new(Labelled { volume, label: record.label }),
            None => volume,
        })
    }

    fn relabel(&mut self, label: Label, state: State) -> Result<(), IdentityError> {
        let mut former = Vec::new();
        if let Some(record) = self.record.as_ref().filter(|_| !self.is_blank()) {
            former.extend(record.labels().filter(|old| **old != label));
        }
        self.record = Some(Record { label, former, state });
        self.store()
    }

    /// Also repairs a damaged copy.
    fn store(&self) -> Result<(), IdentityError> {
        let encode = |record| rmp_serde::to_vec(record).expect("these types always serialize");
        let note = self.record.as_ref().map(encode).unwrap_or_default();
        let mut log = RecordLog::open(self.volume.clone(), LABEL_LOG, Uncommitted::Discard)?;
        // A full disk must not prevent an ordinary start.
        if log.note() != note {
            log.commit(&note)?;
        }
        Ok(())
    }
}

/// Reconstructs a lost record from the logs. The stricter mode wins.
fn infer(logs: &[(&str, Survey)]) -> Option<Record> {
    let labels = logs.iter().flat_map(|(_, log)| &log.labels);
    let has_records = logs.iter().any(|(_, log)| log.has_records);
    let label = labels.rev().max_by_key(|label| label.mode).copied().or(has_records.then_some(UNKNOWN))?;
    Some(Record { label, former: Vec::new(), state: State::Derived })
}

pub(super) struct Labelled {
    pub volume: Arc<dyn Volume>,
    pub label: Label,
}

impl Volume for Labelled {
    fn label(&self) -> Option<Label> {
        Some(self.label)
    }

    fn lock(&self, directory: &str) -> io::Result<Lock> {
        self.volume.lock(directory)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.volume.list(directory)
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.volume.file(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.volume.remove(name)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.volume.path(name)
    }

    fn available(&self) -> u64 {
        self.volume.available()
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.volume.reserve(bytes)
    }

    fn execute(&self, work: Work) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        self.volume.execute(work)
    }
}
