//! Typed last-writer-wins tables that are replicated in full to every node.
//!
//! This module provides storage, synchronization and compaction, and knows nothing about the contents of a table. To
//! add a table, implement `Schema` and call `Metadata::open_table`.
//!
//! # Storage
//!
//! On disk, a table is a log of *changes*. A change atomically puts and deletes rows, and has a *version*: a hybrid
//! timestamp and the ID of the process that wrote it. For each key, the greatest version wins. The live rows are held
//! in an immutable in-memory `Index`, so reads take no lock and never touch the disk. A schema can also merge the values
//! of concurrent writes.
//!
//! A node takes a new writer ID at every start. Otherwise, a node restored from a backup would claim to have the
//! changes that it wrote after the backup.
//!
//! # Synchronization
//!
//! Each replica of a table has a *version vector* with this invariant: for every change that the vector covers, the
//! replica has applied that change or the changes that superseded it. Nodes exchange digests, and on a mismatch pull
//! the changes that their vector does not cover. A node that cannot connect to the other has them pushed instead.
//!
//! # Compaction
//!
//! Compaction is local, and drops only superseded rows. Tombstones stay until a replacement, so merging any two copies
//! is safe: a row disappears only through a deletion that someone has written, never because another node lacks it.
//!
//! # Damage
//!
//! Every read is verified. A running node rewrites damaged changes from memory. A table that has lost changes while the
//! node was stopped takes no writes and is no source until it has merged all changes of an intact copy.

mod backup;
mod change;
mod row_map;
mod schema;
mod store;
mod sync;
mod table;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_common::record_log::LogError;
use tidings_common::volume::Volume;
use tokio::sync::Notify;

pub use self::backup::{Reinstate, Removals, Removed, TableCursor, TablePart, TableRestore};
pub use self::change::{Audit, Change, ChangeHeader, ChangeKind, MAX_CHANGE_ROWS, Writes, record_writes};
pub use self::row_map::RowMap;
pub use self::schema::{Index, Schema};
use self::store::Store;
pub use self::sync::{MetadataRequest, MetadataService, Progress, TableAgreement, TableSet, TimelineService};
use self::table::Replica;
pub(crate) use self::table::Unchanged;
pub use self::table::{Mutation, Table, TableSnapshot};

/// Name of the directory with all tables.
pub const TABLES_DIR: &str = "tables";
/// An empty file among the tables of a public node that has yet to copy those of its cluster.
const INCOMPLETE_FILE: &str = "incomplete";
const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const SCRUB_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Failure to open, write or merge a table.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("{} is in use by another node; stop that node or change node.data_dir", path.display())]
    InUse { path: PathBuf },
    /// A write that fails with this error may still have reached the disk, and then takes effect later.
    #[error(transparent)]
    Storage(LogError),
    #[error("{} is damaged, and this node has not repaired it yet; use another", path.display())]
    Damaged { path: PathBuf },
    #[error("{table} would exceed its maximum of {max} entries")]
    TableFull { table: &'static str, max: usize },
    #[error(
        "old and new entries both count during a replacement, and {table} would exceed its maximum of {max}; first \
         replace it with only the entries to keep"
    )]
    ReplacementTooLarge { table: &'static str, max: usize },
    #[error("another replacement has superseded this one; start again")]
    ReplacementSuperseded,
    #[error("change too large: more than {MAX_CHANGE_ROWS} entries, or an overlong value, author or reason")]
    ChangeTooLarge,
    #[error("the version vector of {table} would exceed its maximum of {max} writers")]
    TooManyWriters { table: &'static str, max: usize },
    #[error("this node is stopping; use another")]
    Closed,
    #[error("malformed change")]
    Malformed,
}

impl From<LogError> for MetadataError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::InUse { path } => Self::InUse { path },
            error => Self::Storage(error),
        }
    }
}

/// Which of a node's two databases a [`Metadata`] is. Each has its own files and its own RPC service.
///
/// A start, a stop, a backup and the identity of a data directory all depend on the tables. None of them may depend on the
/// timeline, which is written all the time, so that cannot be one more table among the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Database {
    Tables,
    Timeline,
}

impl Database {
    /// Returns the name of its directory.
    pub const fn dir(self) -> &'static str {
        match self {
            Self::Tables => TABLES_DIR,
            Self::Timeline => "timeline",
        }
    }
}

/// A metadata database: one log shared by all its tables.
pub struct Metadata {
    shared: Arc<Shared>,
    tables: BTreeMap<&'static str, Arc<dyn Replica>>,
    is_complete: AtomicBool,
}

/// State shared by the tables of a database.
struct Shared {
    database: Database,
    store: Store,
    volume: Arc<dyn Volume>,
    clock: Arc<dyn Clock>,
    writer: u64,
    /// Wakes the worker that broadcasts digests.
    changed: Notify,
    /// Set once only changes from other nodes are accepted.
    is_closed: AtomicBool,
    damaged_tables: AtomicUsize,
}

impl Metadata {
    /// Creates a handle to the database in `dir`, or to an in-memory database.
    ///
    /// `writer` must be random and new on every start. Otherwise a node restored from a backup would claim to have
    /// seen the changes that it wrote after the backup.
    #[cfg(any(test, feature = "test-util"))]
    pub fn new(dir: Option<&std::path::Path>, clock: Arc<dyn Clock>, writer: u64) -> Self {
        use tidings_common::volume::{Directory, Memory};
        match dir {
            Some(dir) => Self::on_volume(Arc::new(Directory(dir.to_owned())), clock, writer),
            None => Self::on_volume(Arc::new(Memory::default()), clock, writer),
        }
    }

    /// Like [`new`](Self::new), on any volume.
    pub fn on_volume(volume: Arc<dyn Volume>, clock: Arc<dyn Clock>, writer: u64) -> Self {
        Self::of(Database::Tables, volume, clock, writer)
    }

    /// Creates a handle to either database on a volume. `writer` must be random and new on every start.
    pub fn of(database: Database, volume: Arc<dyn Volume>, clock: Arc<dyn Clock>, writer: u64) -> Self {
        let shared = Shared {
            database,
            store: Store::new(volume.clone(), database.dir()),
            volume,
            clock,
            writer,
            changed: Notify::new(),
            is_closed: AtomicBool::new(false),
            damaged_tables: AtomicUsize::new(0),
        };
        Self { shared: Arc::new(shared), tables: BTreeMap::new(), is_complete: AtomicBool::new(false) }
    }

    /// Whether the tables have held all rows of the cluster at some time, and have lost none since. Otherwise, a missing
    /// row means nothing.
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Relaxed) && !self.is_damaged()
    }

    /// Whether a table has lost changes, so that its rows may be missing or outdated. That is only ever found at the start.
    pub fn is_damaged(&self) -> bool {
        self.shared.damaged_tables.load(Acquire) > 0
    }

    /// Returns the file that is the cause of [`is_damaged`](Self::is_damaged).
    pub fn damage(&self) -> Option<PathBuf> {
        self.tables.values().find_map(|table| table.damage())
    }

    /// Returns the number of damaged files found since the start, including those that cost nothing.
    pub fn damage_count(&self) -> u64 {
        self.shared.store.damage_count()
    }

    /// Declares the tables complete as they are, which also ends any [damage](Self::is_damaged). Blocks on disk I/O.
    ///
    /// # Errors
    /// If that cannot be stored.
    pub fn mark_complete(&self) -> Result<(), MetadataError> {
        for table in self.tables.values() {
            table.accept_loss()?;
        }
        self.shared.store.lock()?.mark_complete()?;
        self.assume_complete();
        Ok(())
    }

    /// Declares the tables complete if they were so when the node last ran, and otherwise notes on disk that they are not.
    /// Blocks on disk I/O.
    pub fn resume(&self) {
        let volume = &self.shared.volume;
        let was_incomplete =
            volume.list(self.shared.database.dir()).is_ok_and(|files| files.iter().any(|file| file == INCOMPLETE_FILE));
        if self.is_complete.load(Relaxed) || (self.written_tables().next().is_some() && !was_incomplete) {
            self.assume_complete();
        } else {
            self.note_incomplete();
        }
    }

    /// Notes on disk that the tables lack rows, so that a restart does not take them for complete. Blocks on disk I/O.
    pub fn note_incomplete(&self) {
        // A disk on which this fails takes no rows either.
        let _ = self.shared.volume.file(&self.incomplete_file());
    }

    /// Declares the tables complete, for as long as they stay on disk. Blocks on disk I/O.
    pub fn assume_complete(&self) {
        // If the note stays, the next start only has to copy the tables again.
        let _ = self.shared.volume.remove(&self.incomplete_file());
        if !self.is_complete.swap(true, Relaxed) {
            self.shared.changed.notify_one();
        }
    }

    fn incomplete_file(&self) -> String {
        format!("{}/{INCOMPLETE_FILE}", self.shared.database.dir())
    }

    /// Makes later local writes fail with [`MetadataError::Closed`]. Blocks until those in progress have ended.
    pub fn close(&self) {
        self.shared.is_closed.store(true, Relaxed);
        for table in self.tables.values() {
            table.wait_for_writer();
        }
    }

    /// Returns the volume on which blocking methods must run.
    pub fn volume(&self) -> &Arc<dyn Volume> {
        &self.shared.volume
    }

    /// Loads a table and registers it for synchronization and compaction.
    ///
    /// `observer` receives the initial contents and every later snapshot, in order and before the write returns.
    ///
    /// # Errors
    /// [`MetadataError::InUse`] if the files are locked, [`MetadataError::Storage`] if they cannot be opened.
    pub fn open_table<S: Schema>(
        &mut self,
        observer: impl Fn(&TableSnapshot<S>) + Send + Sync + 'static,
    ) -> Result<Arc<Table<S>>, MetadataError> {
        let table = Arc::new(Table::new(self.shared.clone(), Box::new(observer)));
        table.load()?;
        self.is_complete = self.shared.store.lock()?.is_complete().into();
        let previous = self.tables.insert(S::NAME, table.clone());
        debug_assert!(previous.is_none(), "duplicate table {}", S::NAME);
        Ok(table)
    }

    /// Returns the names of the tables that have ever been written.
    pub fn written_tables(&self) -> impl Iterator<Item = &'static str> {
        self.tables.iter().filter(|(_, table)| table.is_written()).map(|(name, _)| *name)
    }

    /// Returns a digest of all tables, which is equal on nodes that are in sync.
    pub fn digest(&self) -> u64 {
        self.tables.values().fold(0, |digest, table| digest.rotate_left(1) ^ table.digest())
    }

    /// Compacts each table whenever it has accumulated enough garbage, and repairs damage that a read has found. Never
    /// returns.
    pub async fn run_compaction(self: Arc<Self>) {
        loop {
            tokio::time::sleep(COMPACTION_CHECK_INTERVAL).await;
            let metadata = self.clone();
            if let Err(error) = self.shared.volume.run(move || metadata.repair()).await {
                tracing::warn!(event = "metadata_repair_failed", %error, "cannot repair the tables");
            }
            for (name, table) in self.tables.iter().filter(|(_, table)| table.needs_compaction()) {
                let table = table.clone();
                if let Err(error) = self.shared.volume.run(move || table.compact()).await {
                    tracing::warn!(event = "metadata_compaction_failed", table = name, %error, "cannot compact table");
                }
            }
            let metadata = self.clone();
            if let Err(error) = self.shared.volume.run(move || metadata.reclaim()).await {
                // A failing disk is a health condition of its own.
                tracing::debug!(event = "metadata_reclaim_failed", %error, "cannot free the space of the tables");
            }
        }
    }

    /// Deletes the files with garbage or damage, after moving their changes.
    fn reclaim(&self) -> Result<(), MetadataError> {
        // Until the repair, the operator may want to look at the damaged file.
        while !self.is_damaged() && self.shared.store.lock()?.reclaim()? {}
        Ok(())
    }

    /// Verifies the files over and over, and repairs them from memory. Never returns.
    pub async fn run_scrub(self: Arc<Self>) {
        loop {
            let metadata = self.clone();
            let pause = self.shared.volume.run(move || metadata.scrub()).await.unwrap_or_else(|error| {
                tracing::warn!(event = "metadata_scrub_failed", %error, "cannot verify or repair the tables");
                SCRUB_RETRY_DELAY
            });
            tokio::time::sleep(pause).await;
        }
    }

    /// Takes one step, and returns the time until the next.
    fn scrub(&self) -> Result<Duration, MetadataError> {
        let pause = self.shared.store.lock()?.scrub()?;
        self.repair()?;
        Ok(pause)
    }

    /// Replaces the files in which a scrub or a read has found damage.
    fn repair(&self) -> Result<(), MetadataError> {
        if self.shared.store.lock()?.has_damaged_files() {
            self.shared.store.lock()?.rescue_recent()?;
            for table in self.tables.values() {
                table.repair_from_memory()?;
            }
            self.reclaim()?;
        }
        Ok(())
    }
}
