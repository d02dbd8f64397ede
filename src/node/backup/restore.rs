//! Merges a backup into the files of a stopped node.

use std::fs::{self, File};
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidings_accounting::Storage;
use tidings_cluster::key_dir::CA;
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::files;
use tidings_common::volume::Directory;
use tidings_config::Settings;
use tidings_pki::pin;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::{MetadataError, TableRestore};
use tidings_tracker::tables::Tables;

use super::format::{self, Header, Root, SavedFile, Summary};
use super::{BackupError, io_error};
use crate::admin::Contents;

/// A backup that has been verified.
pub struct Backup {
    file: File,
    path: PathBuf,
    header: Header,
    /// What it contains.
    pub summary: Summary,
}

/// The clusters whose backups a restore accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Only the node's own, as far as its files can tell.
    SameCluster,
    Any,
}

/// The rows that a node has when a loss is accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kept {
    pub users: usize,
    pub torrents: usize,
}

/// What a restore has done, apart from merging.
#[derive(Debug, Default)]
pub struct Restored {
    pub key_files: usize,
    /// Whether files of the CA's directory were among them. All join tokens are then revoked.
    pub is_issuer: bool,
    /// Key directories that were left alone, because they have another CA.
    pub skipped: Vec<PathBuf>,
    /// Whether the node had started a new ledger.
    pub has_other_ledger: bool,
}

impl Backup {
    /// Reads the whole file, so that a damaged one changes nothing.
    ///
    /// # Errors
    /// If it is unreadable or damaged.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(io_error("read", path))?;
        let (header, summary) = format::read(&file, path, |_| Ok(()))?;
        Ok(Self { file, path: path.to_owned(), header, summary })
    }

    /// Returns the ID of the node whose keys the backup has, if any.
    pub fn node(&self) -> Option<&str> {
        self.header.node.as_deref()
    }

    /// Returns the text of the node's settings file, if the backup has it.
    pub fn settings(&self) -> Option<&str> {
        self.header.settings.as_deref()
    }

    /// Merges the tables and accounts into the data directory, which must exist. If the backup is of the same node, also
    /// restores its missing keys.
    ///
    /// # Errors
    /// If the node is running, the backup has another origin, or a file cannot be written.
    pub fn restore(&mut self, settings: &Settings, origin: Origin) -> Result<Restored, BackupError> {
        if self.summary.accounts.is_some() && !settings.private.enabled {
            return Err(BackupError::NotPrivate);
        }
        let dir = settings.node.data_dir.as_deref().ok_or(BackupError::NoDataDir)?;
        tidings_pki::with_dir(dir, || {
            // First, because this fails if the node is running.
            let tables = open_tables(settings)?;
            let storage = Storage::new(Arc::new(Directory(dir.to_owned())));
            if origin == Origin::SameCluster && self.is_of_other_cluster(settings, &storage)? {
                return Err(BackupError::OtherCluster);
            }
            let mut restored = self.restore_identity(settings)?;
            let mut table_restore = TableRestore::default();
            self.file.rewind().map_err(io_error("read", &self.path))?;
            format::read(&self.file, &self.path, |part| match &part.contents {
                Contents::Table(part) => Ok(table_restore.add(&tables.metadata, part)?),
                Contents::Accounts(page) => {
                    restored.has_other_ledger |= storage.has_other_ledger(page)?;
                    Ok(storage.restore(page)?)
                }
            })?;
            if self.summary.accounts.is_some() {
                tables.metadata.mark_complete()?;
            }
            Ok(restored)
        })
    }

    /// Compares the CAs or, if either side has none, the ledgers.
    fn is_of_other_cluster(&mut self, settings: &Settings, storage: &Storage) -> Result<bool, BackupError> {
        let pins = |pem: &[u8]| -> Vec<_> {
            pin::certificates(&String::from_utf8_lossy(pem)).iter().filter_map(pin::of_certificate).collect()
        };
        let own = settings.cluster.keys_dir.as_ref().and_then(|dir| fs::read(dir.join(CA)).ok());
        let saved = self.header.files.iter().find(|file| file.path == Path::new(CA));
        if let (Some(own), Some(saved)) = (own, saved) {
            let own = pins(&own);
            return Ok(!pins(&saved.contents).iter().any(|pin| own.contains(pin)));
        }
        let mut has_other_ledger = false;
        self.file.rewind().map_err(io_error("read", &self.path))?;
        format::read(&self.file, &self.path, |part| {
            if let Contents::Accounts(page) = &part.contents {
                has_other_ledger |= storage.has_other_ledger(page)?;
            }
            Ok(())
        })?;
        Ok(has_other_ledger)
    }

    fn restore_identity(&self, settings: &Settings) -> Result<Restored, BackupError> {
        let mut restored = Restored::default();
        if self.header.node.as_ref() != Some(&settings.node.id) {
            return Ok(restored);
        }
        for (root, dir) in [
            (Root::Data, &settings.node.data_dir),
            (Root::Authority, &settings.cluster.authority_dir),
            (Root::Keys, &settings.cluster.keys_dir),
        ] {
            let Some(dir) = dir else { continue };
            let saved = || self.header.files.iter().filter(|file| file.root == root);
            // Files from before a rotation of the CA would not match the others.
            let is_other_ca = |file: &SavedFile| {
                file.path == Path::new(CA) && fs::read(dir.join(CA)).is_ok_and(|current| current != **file.contents)
            };
            if saved().any(is_other_ca) {
                restored.skipped.push(dir.clone());
                continue;
            }
            let files_before = restored.key_files;
            for file in saved().filter(|file| !dir.join(&file.path).exists()) {
                let path = dir.join(&file.path);
                let write = || {
                    let missing: Vec<_> = path.ancestors().skip(1).take_while(|parent| !parent.exists()).collect();
                    for parent in missing.into_iter().rev() {
                        files::make_dir(parent)?;
                    }
                    files::replace(&path, &file.contents)
                };
                write().map_err(io_error("write", &path))?;
                restored.key_files += 1;
            }
            if root == Root::Authority && restored.key_files > files_before {
                // Any of them may have been revoked, or used by a node that has been, since the backup.
                tidings_pki::revoke_all_tokens(dir)?;
                restored.is_issuer = true;
            }
        }
        Ok(restored)
    }
}

/// Declares the users and totals in the data directory complete as they are, although some or all are missing.
///
/// # Errors
/// If the node is running, or a file cannot be written.
pub fn accept_loss(settings: &Settings) -> Result<Kept, BackupError> {
    let dir = settings.node.data_dir.as_deref().ok_or(BackupError::NoDataDir)?;
    tidings_pki::with_dir(dir, || {
        let tables = open_tables(settings)?;
        Storage::new(Arc::new(Directory(dir.to_owned()))).mark_complete(rand::random())?;
        tables.metadata.mark_complete()?;
        let Some(directory) = &tables.directory else { return Ok(Kept::default()) };
        Ok(Kept { users: directory.users.snapshot().row_count(), torrents: directory.torrents.snapshot().row_count() })
    })
}

fn open_tables(settings: &Settings) -> Result<Tables, BackupError> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
    let access = Arc::new(Access::new(FileLists::default(), settings, 0, Arc::new(Emergency::new(settings))));
    match Tables::open(settings.node.data_dir.as_deref(), &access, &clock, rand::random(), settings.private.enabled) {
        Err(MetadataError::InUse { .. }) => Err(BackupError::Running),
        result => Ok(result?),
    }
}
