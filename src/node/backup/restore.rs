//! Merges a backup into the files of a stopped node.

use std::env;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidings_admin::{BackupPart, Contents};
use tidings_cluster::key_dir::CA;
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::files;
use tidings_common::identity::{DataLabel, IdentityError, LABEL_LOG, Label, Mode, Origin};
use tidings_common::volume::{Directory, Memory, Volume};
use tidings_config::Settings;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::{Metadata, MetadataError, Removed, TABLES_DIR, TablePart, TableRestore};
use tidings_tracker::partition::snapshot::{DataDir, DataDirError};
use tidings_tracker::tables::{self, Tables};

use super::format::{self, Header, Root, SavedFile, Summary};
use super::{BackupError, io_error};
use crate::data_dir::{check_data, mode_settings};
use crate::server::features::{Features, Kept, PrivateFiles};

/// The tables that say how a tracker behaves, rather than what it knows.
const SETTINGS_TABLES: [&str; 2] = ["emergency", tables::settings::TABLE];

/// An open backup, of which only the beginning has been read.
pub struct Backup {
    file: File,
    path: PathBuf,
    header: Header,
    label: Label,
}

/// A restore of a verified backup that has begun. No node starts on the data directory until it has finished.
pub struct Restore<'a> {
    backup: &'a Backup,
    settings: &'a Settings,
    features: Features,
    dir: &'a Path,
    data: DataLabel,
    /// The data directory's.
    label: Label,
    /// Whether an earlier attempt was interrupted.
    is_repeated: bool,
    /// What the backup contains.
    pub summary: Summary,
    lock: DataDir,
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
    /// Whether the backup's stored settings were left out, because they are those of another cluster.
    pub has_skipped_settings: bool,
    /// The entries of the backup that the merge has not brought back, whether or not they were then reinstated.
    pub removed: Vec<Removed>,
}

impl Backup {
    /// Opens a backup.
    ///
    /// # Errors
    /// If it is unreadable, or does not begin like a backup.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(io_error("read", path))?;
        let is_regular = file.metadata().map_err(io_error("read", path))?.is_file();
        if is_regular { Self::from_file(file, path) } else { Self::from_stream(file, path) }
    }

    /// Copies `input`, which errors call `name`, to an unnamed temporary file, because a backup is verified as a whole
    /// before any of it is merged.
    ///
    /// # Errors
    /// If it cannot be copied, or does not begin like a backup.
    pub fn from_stream(mut input: impl Read, name: &Path) -> Result<Self, BackupError> {
        let failed = io_error("copy the backup to", &env::temp_dir());
        let mut file = tempfile::tempfile().map_err(&failed)?;
        io::copy(&mut input, &mut file).map_err(&failed)?;
        file.rewind().map_err(failed)?;
        Self::from_file(file, name)
    }

    fn from_file(file: File, path: &Path) -> Result<Self, BackupError> {
        let (header, label) = format::read_start(&file, path)?;
        Ok(Self { file, path: path.to_owned(), header, label })
    }

    /// Returns the ID of the node whose keys the backup has, if any.
    pub fn node(&self) -> Option<&str> {
        self.header.node.as_deref()
    }

    /// Returns the text of the node's settings file, if the backup has it.
    pub fn settings(&self) -> Option<&str> {
        self.header.settings.as_deref()
    }

    /// Whether the node with these settings has data, and belongs to another cluster than the backup.
    pub fn is_foreign_to(&self, settings: &Settings) -> bool {
        let Some(dir) = settings.node.data_dir.path() else { return false };
        let check = || -> Result<(), IdentityError> {
            let data = DataLabel::read(Arc::new(Directory(dir.to_owned())))?;
            data.requirement(Origin::SameCluster)?.check(self.label)
        };
        matches!(check(), Err(IdentityError::ForeignCluster { .. }))
    }

    /// Begins a restore into the data directory, which must exist, and verifies the backup.
    ///
    /// # Errors
    /// If the node is running, the backup is damaged or has another origin, or a file cannot be written. The data is
    /// then unchanged.
    pub fn begin<'a>(
        &'a self,
        settings: &'a Settings,
        features: Features,
        origin: Origin,
    ) -> Result<Restore<'a>, BackupError> {
        let features = self.select(settings, features)?;
        let dir = settings.node.data_dir.path().ok_or(BackupError::NoDataDir)?;
        tidings_pki::with_dir(dir, || {
            let lock = lock(dir)?;
            let mut data = DataLabel::read(Arc::new(Directory(dir.to_owned())))?;
            let is_repeated = data.is_restoring();
            // Before the verification, which is slow, so that a kill during it leaves no directory that looks new.
            let label = data.begin_restore(mode_settings(settings), self.label, origin)?;
            match self.verify() {
                Ok(summary) => {
                    Ok(Restore { backup: self, settings, features, dir, data, label, is_repeated, summary, lock })
                }
                Err(error) => {
                    data.cancel_restore()?;
                    Err(error)
                }
            }
        })
    }

    /// Returns the entries that a restore would find removed, without changing anything.
    ///
    /// # Errors
    /// If the node is running, its tables are unreadable, or the backup is damaged or has another origin.
    pub fn preview(
        &self,
        settings: &Settings,
        features: Features,
        origin: Origin,
    ) -> Result<Vec<Removed>, BackupError> {
        let features = self.select(settings, features)?;
        let dir = settings.node.data_dir.path().ok_or(BackupError::NoDataDir)?;
        self.verify()?;
        // Only a merge shows which removals win, so it runs on a copy.
        let copy = Arc::new(Memory::default());
        if dir.exists() {
            tidings_pki::with_dir(dir, || {
                let _lock = lock(dir)?;
                copy_tables(dir, &*copy).map_err(io_error("read", dir))
            })?;
        }
        let mut data = DataLabel::read(copy)?;
        data.begin_restore(mode_settings(settings), self.label, origin)?;
        let (tables, private) = open_tables(settings, features, data.open()?)?;
        let mut table_restore = TableRestore::default();
        self.read_tables(|part| table_restore.add(&tables.metadata, part))?;
        self.removals(&tables, private.as_deref(), &[])
    }

    /// Returns the features that a restore needs.
    fn select(&self, settings: &Settings, features: Features) -> Result<Features, BackupError> {
        let features = features.select(settings)?;
        if self.label.mode == Mode::Private && !settings.private.enabled {
            return Err(BackupError::NotPrivate);
        }
        Ok(features)
    }

    /// Finds the entries that a merge of the backup has not brought back, and reinstates those of the named tables.
    fn removals(
        &self,
        tables: &Tables,
        private: Option<&dyn PrivateFiles>,
        reinstate: &[String],
    ) -> Result<Vec<Removed>, BackupError> {
        let mut all = tables.acls.removals();
        all.extend(private.into_iter().flat_map(PrivateFiles::removals));
        self.read_tables(|part| all.iter_mut().try_for_each(|removals| removals.add(part)))?;
        all.into_iter().map(|removals| Ok(removals.finish(reinstate)?)).collect()
    }

    /// Reads the tables of a backup that has been verified.
    fn read_tables(&self, mut visit: impl FnMut(&TablePart) -> Result<(), MetadataError>) -> Result<(), BackupError> {
        (&self.file).rewind().map_err(io_error("read", &self.path))?;
        for part in format::read_parts(&self.file, &self.path)?.1 {
            let Contents::Table(table) = &part.contents else { return Ok(()) };
            visit(table)?;
            if part.next.is_none() {
                return Ok(());
            }
        }
        Err(BackupError::Malformed(self.path.clone()))
    }

    /// Reads the whole backup.
    fn verify(&self) -> Result<Summary, BackupError> {
        self.read(|_| Ok(()))
    }

    fn read(&self, visit: impl FnMut(&BackupPart) -> Result<(), BackupError>) -> Result<Summary, BackupError> {
        (&self.file).rewind().map_err(io_error("read", &self.path))?;
        format::read(&self.file, &self.path, visit)
    }
}

impl Restore<'_> {
    /// Merges the tables and accounts into the data directory. If the backup is of the same node, also restores its
    /// missing keys. The node then counts as having the tables, so that it waits for no node that is gone. The
    /// tables named in `reinstate` get the entries back that have been removed since the backup.
    ///
    /// # Errors
    /// If a file cannot be written. The restore must then be repeated.
    pub fn finish(self, reinstate: &[String]) -> Result<Restored, BackupError> {
        tidings_pki::with_dir(self.dir, || {
            let (tables, mut private) = open_tables(self.settings, self.features, self.data.open()?)?;
            let mut restored = self.restore_identity()?;
            let mut table_restore = TableRestore::default();
            // The settings of a trial must not close or retune a tracker that is in use. A blank one has been set up to
            // take the place of the backup's, so it must be as closed as that was.
            let is_foreign = self.backup.label.id != self.label.id;
            if is_foreign && self.is_blank(&tables) {
                // They come first, because the node is no longer blank if the restore is interrupted and repeated.
                self.backup.read_tables(|part| {
                    if SETTINGS_TABLES.contains(&part.table()) {
                        table_restore.add(&tables.metadata, part)?;
                    }
                    Ok(())
                })?;
            } else {
                restored.has_skipped_settings = is_foreign;
            }
            self.backup.read(|part| match &part.contents {
                Contents::Table(part) if is_foreign && SETTINGS_TABLES.contains(&part.table()) => Ok(()),
                Contents::Table(part) => Ok(table_restore.add(&tables.metadata, part)?),
                Contents::Accounts(page) => {
                    let files = private.as_mut().ok_or(BackupError::NotPrivate)?;
                    restored.has_other_ledger |= files.has_other_ledger(page);
                    Ok(files.restore(page)?)
                }
            })?;
            restored.removed = self.backup.removals(&tables, private.as_deref(), reinstate)?;
            if self.summary.accounts.is_some() || private.is_none() {
                tables.metadata.mark_complete()?;
            }
            self.data.finish_restore()?;
            Ok(restored)
        })
    }

    /// Whether the tracker is known to have no lists, users, settings or clients of its own.
    fn is_blank(&self, tables: &Tables) -> bool {
        // A host that has joined, but has yet to copy the tables, cannot tell what its cluster has.
        let is_uninformed = self.settings.cluster.issuer.is_some() && tables.roster.list().is_empty();
        tables.is_blank() && !is_uninformed && !self.lock.may_have_peers()
    }

    fn restore_identity(&self) -> Result<Restored, BackupError> {
        let Self { backup: Backup { header, label, .. }, settings, .. } = self;
        let mut restored = Restored::default();
        if header.node.as_ref() != Some(&settings.node.id) || label.id != self.label.id {
            return Ok(restored);
        }
        for (root, dir) in [
            (Root::Data, settings.node.data_dir.path()),
            (Root::Authority, settings.cluster.authority_dir.as_deref()),
            (Root::Keys, settings.cluster.keys_dir.as_deref()),
        ] {
            let Some(dir) = dir else { continue };
            let saved = || header.files.iter().filter(|file| file.root == root);
            // Files from before a rotation of the CA would not match the others.
            let is_other_ca = |file: &SavedFile| {
                file.path == Path::new(CA) && fs::read(dir.join(CA)).is_ok_and(|current| current != **file.contents)
            };
            if saved().any(is_other_ca) {
                restored.skipped.push(dir.to_owned());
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
            let has_restored = restored.key_files > files_before || (self.is_repeated && saved().next().is_some());
            if root == Root::Authority && has_restored {
                // Any of them may have been revoked, or used by a node that has been, since the backup.
                tidings_pki::revoke_all_tokens(dir)?;
                restored.is_issuer = true;
                if let Some(saved) = &self.summary.authority {
                    saved.note_backup(dir)?;
                }
            }
        }
        Ok(restored)
    }
}

/// Declares the lists, users and totals in the data directory complete as they are, although some or all are missing.
///
/// # Errors
/// If the node is running or could not start on the directory, or a file cannot be written.
pub fn accept_loss(settings: &Settings, features: Features) -> Result<Kept, BackupError> {
    let features = features.select(settings)?;
    let dir = settings.node.data_dir.path().ok_or(BackupError::NoDataDir)?;
    tidings_pki::with_dir(dir, || {
        let _lock = lock(dir)?;
        let volume = check_data(settings)?.ok_or(BackupError::NoDataDir)?.open()?;
        let (tables, private) = open_tables(settings, features, volume)?;
        let kept = match private {
            Some(mut files) => files.accept_loss()?,
            None => Kept::default(),
        };
        tables.metadata.mark_complete()?;
        Ok(kept)
    })
}

/// Copies the tables of the data directory `dir`, and its label.
fn copy_tables(dir: &Path, to: &dyn Volume) -> io::Result<()> {
    for log in [LABEL_LOG, TABLES_DIR].into_iter().filter(|log| dir.join(log).is_dir()) {
        for file in Directory(dir.to_owned()).list(log)? {
            let name = format!("{log}/{file}");
            to.file(&name)?.write_at(0, &fs::read(dir.join(&name))?)?;
        }
    }
    Ok(())
}

fn lock(dir: &Path) -> Result<DataDir, BackupError> {
    DataDir::open(dir).map_err(|error| match error {
        DataDirError::InUse { .. } => BackupError::Running,
        DataDirError::Newer(newer) => BackupError::Newer(newer),
        error => BackupError::DataDir(error),
    })
}

fn open_tables(
    settings: &Settings,
    features: Features,
    volume: Arc<dyn Volume>,
) -> Result<(Tables, Option<Box<dyn PrivateFiles>>), BackupError> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
    let access = Arc::new(Access::new(FileLists::default(), settings, 0, Arc::new(Emergency::new(settings))));
    let metadata = Metadata::on_volume(volume, clock.clone(), rand::random());
    Ok(features.open_tables(metadata, &access, &clock)?)
}
