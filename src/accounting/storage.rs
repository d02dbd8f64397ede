//! The two databases of a node.

use std::path::Path;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tidings_common::database::Database;

use crate::checkpoint::Checkpoint;
use crate::journal::Journal;

const JOURNAL_CACHE_BYTES: usize = 4 << 20;
const CHECKPOINT_CACHE_BYTES: usize = 32 << 20;

/// A failed read or write of the accounting files.
#[derive(Debug, thiserror::Error)]
#[error("accounting storage failed: {0}")]
pub struct StorageError(Box<redb::Error>);

impl<E: Into<redb::Error>> From<E> for StorageError {
    fn from(error: E) -> Self {
        Self(Box::new(error.into()))
    }
}

impl StorageError {
    /// Returns the underlying error.
    pub fn cause(&self) -> &redb::Error {
        &self.0
    }

    pub(crate) fn corrupted() -> Self {
        redb::Error::Corrupted("unreadable record".into()).into()
    }
}

pub(crate) type Result<T> = std::result::Result<T, StorageError>;

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    tidings_cluster::rpc::decode(bytes).map_err(|_| StorageError::corrupted())
}

/// The journal and the checkpoint. They are separate databases, so that a long checkpoint delays no announce.
#[derive(Clone)]
pub struct Storage {
    pub(crate) journal: Arc<Journal>,
    pub(crate) checkpoint: Arc<Checkpoint>,
    is_in_memory: bool,
}

impl Storage {
    /// Uses `journal.redb` and `accounts.redb` in `dir`, which are opened or created on first use.
    pub fn in_dir(dir: &Path) -> Self {
        Self {
            journal: Arc::new(Journal::new(Database::file(dir.join("journal.redb"), JOURNAL_CACHE_BYTES))),
            checkpoint: Arc::new(Checkpoint::new(Database::file(dir.join("accounts.redb"), CHECKPOINT_CACHE_BYTES))),
            is_in_memory: false,
        }
    }

    /// Creates empty storage that needs neither files nor threads, for simulations. Clones share their contents.
    pub fn in_memory() -> Self {
        Self {
            journal: Arc::new(Journal::new(Database::memory())),
            checkpoint: Arc::new(Checkpoint::new(Database::memory())),
            is_in_memory: true,
        }
    }

    /// Runs work that accesses the databases, without blocking the runtime. A panic is propagated.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self.is_in_memory { work() } else { tidings_common::database::run_blocking(work).await }
    }
}
