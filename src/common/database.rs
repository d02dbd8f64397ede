//! An embedded database that recovers from I/O errors.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use redb::backends::InMemoryBackend;
use redb::{DatabaseError, WriteTransaction};

const MEMORY_CACHE_BYTES: usize = 1 << 20;

type Opener = dyn Fn() -> Result<redb::Database, DatabaseError> + Send + Sync;
type Schema = fn(&WriteTransaction) -> Result<(), redb::Error>;

/// A redb database that is opened on first use, and again after an error. Once I/O has failed, redb rejects every call
/// until it is reopened.
pub struct Database {
    open: Box<Opener>,
    schema: Schema,
    current: RwLock<Option<redb::Database>>,
}

impl Database {
    /// Uses the file at `path`, which is created with mode 0600.
    pub fn file(path: PathBuf, cache_bytes: usize) -> Self {
        Self::with_opener(move || open_private(redb::Database::builder().set_cache_size(cache_bytes), &path))
    }

    /// Uses no file.
    pub fn memory() -> Self {
        Self::with_opener(|| {
            redb::Database::builder().set_cache_size(MEMORY_CACHE_BYTES).create_with_backend(InMemoryBackend::new())
        })
    }

    /// Uses the database that `open` returns.
    pub fn with_opener(open: impl Fn() -> Result<redb::Database, DatabaseError> + Send + Sync + 'static) -> Self {
        Self { open: Box::new(open), schema: |_| Ok(()), current: RwLock::new(None) }
    }

    /// Runs `schema` after every open. It must open each table, because read transactions cannot create tables.
    #[must_use]
    pub fn with_schema(self, schema: Schema) -> Self {
        Self { schema, ..self }
    }

    /// Runs `work`, which blocks and must not call this method again.
    ///
    /// # Errors
    /// If the database cannot be opened, or `work` fails. The next call then reopens it.
    pub fn with<T, E: From<redb::Error>>(&self, work: impl FnOnce(&redb::Database) -> Result<T, E>) -> Result<T, E> {
        let is_closed = self.current.read().is_none();
        if is_closed {
            let mut current = self.current.write();
            if current.is_none() {
                *current = Some(self.reopen()?);
            }
        }
        // Another thread may have closed the database again after an error.
        let result = self.current.read().as_ref().map_or_else(|| Err(redb::Error::PreviousIo.into()), work);
        if result.is_err() {
            *self.current.write() = None;
        }
        result
    }

    fn reopen(&self) -> Result<redb::Database, redb::Error> {
        let database = (self.open)()?;
        let transaction = database.begin_write()?;
        (self.schema)(&transaction)?;
        transaction.commit()?;
        Ok(database)
    }
}

fn open_private(builder: &redb::Builder, path: &Path) -> Result<redb::Database, DatabaseError> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
    let is_new = file.metadata()?.len() == 0;
    builder.create(path).inspect_err(|error| {
        // On a full disk, redb leaves a file without a header, which it would refuse from then on.
        if is_new && !matches!(error, DatabaseError::DatabaseAlreadyOpen) {
            let _ = file.set_len(0);
        }
    })
}

/// Runs blocking work on tokio's blocking pool, propagating a panic to the caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down and is about to drop the caller.
        Err(_) => std::future::pending().await,
    }
}
