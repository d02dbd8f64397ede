//! The file that keeps the changes.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use parking_lot::RwLock;
use redb::backends::InMemoryBackend;
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};

use crate::access::shared::change::{Change, ChangeId, Entries, ListAction, ListName};
use crate::access::shared::lists::SharedLists;
use tidings_protocol::InfoHash;

/// Memory for pages of the file, in bytes.
const CACHE: usize = 1 << 20;
/// Each change in MessagePack, by its id.
const CHANGES: TableDefinition<'_, [u8; 16], &[u8]> = TableDefinition::new("changes");

/// redb's errors are large.
type Result<T> = std::result::Result<T, Box<redb::Error>>;

type Open = dyn Fn() -> std::result::Result<Database, DatabaseError> + Send + Sync;

/// The changes that are not void.
pub struct Store {
    open: Box<Open>,
    /// `None` before the first use, and after an error: once the disk has failed, redb refuses everything until the file is
    /// opened again.
    database: RwLock<Option<Database>>,
}

/// Creates the file if it does not exist, so that only its owner can read it.
fn private(path: &Path) -> std::result::Result<(), DatabaseError> {
    let opened = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path);
    opened.map(drop).map_err(|error| DatabaseError::Storage(error.into()))
}

fn boxed(error: impl Into<redb::Error>) -> Box<redb::Error> {
    Box::new(error.into())
}

impl Store {
    /// The first use opens or creates the file. Without a path the changes are kept in memory.
    pub fn new(path: Option<&Path>) -> Self {
        let path = path.map(Path::to_owned);
        Self::with_opener(Box::new(move || {
            let mut builder = Database::builder();
            builder.set_cache_size(CACHE);
            match &path {
                Some(path) => private(path).and_then(|()| builder.create(path)),
                None => builder.create_with_backend(InMemoryBackend::new()),
            }
        }))
    }

    pub(super) fn with_opener(open: Box<Open>) -> Self {
        Self { open, database: RwLock::new(None) }
    }

    /// Uses the file, which is opened if it is not.
    fn with<T>(&self, work: impl FnOnce(&Database) -> Result<T>) -> Result<T> {
        let is_closed = self.database.read().is_none();
        if is_closed {
            let mut database = self.database.write();
            if database.is_none() {
                *database = Some(self.reopen()?);
            }
        }
        let database = self.database.read();
        // Another thread may have met an error just now.
        let done = database.as_ref().map_or_else(|| Err(boxed(redb::Error::PreviousIo)), work);
        drop(database);
        if done.is_err() {
            // Waits for the other threads that use it.
            *self.database.write() = None;
        }
        done
    }

    fn reopen(&self) -> Result<Database> {
        let database = (self.open)().map_err(boxed)?;
        let transaction = database.begin_write().map_err(boxed)?;
        // Makes the table, so that it can be read.
        transaction.open_table(CHANGES).map_err(boxed)?;
        transaction.commit().map_err(boxed)?;
        Ok(database)
    }

    /// A change in MessagePack, if it is there.
    pub fn read(&self, id: ChangeId) -> Result<Option<Vec<u8>>> {
        self.with(|database| {
            let transaction = database.begin_read().map_err(boxed)?;
            let table = transaction.open_table(CHANGES).map_err(boxed)?;
            Ok(table.get(id.0).map_err(boxed)?.map(|bytes| bytes.value().to_vec()))
        })
    }

    /// Adds a change, and deletes those that it makes void. After an error, the file may have the change or not.
    pub fn insert(&self, id: ChangeId, packed: &[u8], void: &[ChangeId]) -> Result<()> {
        self.with(|database| {
            let transaction = database.begin_write().map_err(boxed)?;
            {
                let mut table = transaction.open_table(CHANGES).map_err(boxed)?;
                table.insert(id.0, packed).map_err(boxed)?;
                for void in void {
                    table.remove(void.0).map_err(boxed)?;
                }
            }
            transaction.commit().map_err(boxed)
        })
    }

    /// Applies all changes to one list, or to all lists, which must be empty. Calls `seen` with each of them.
    pub fn replay(
        &self,
        lists: &mut SharedLists,
        only: Option<ListName>,
        seen: impl FnMut(&Change, &Entries),
    ) -> Result<()> {
        self.with(|database| replay(database, lists, only, seen))
    }
}

fn replay(
    database: &Database,
    lists: &mut SharedLists,
    only: Option<ListName>,
    mut seen: impl FnMut(&Change, &Entries),
) -> Result<()> {
    let transaction = database.begin_read().map_err(boxed)?;
    let table = transaction.open_table(CHANGES).map_err(boxed)?;
    // Info hashes that were added one change after the other are sorted once.
    let mut waiting: Option<(ListName, Vec<InfoHash>)> = None;
    for row in table.iter().map_err(boxed)? {
        let (_, packed) = row.map_err(boxed)?;
        // A change that this version cannot read was stored by a later one.
        let Ok(change) = rmp_serde::from_slice::<Change>(packed.value()) else { continue };
        if only.is_some_and(|only| only != change.list) {
            continue;
        }
        let Some(entries) = Entries::unpack(change.list, &change.entries) else { continue };
        seen(&change, &entries);
        // What a replacement has made void is not here, so that it only adds.
        let adds = change.action != ListAction::Remove;
        match (&mut waiting, entries) {
            (Some((list, all)), Entries::InfoHashes(hashes)) if adds && *list == change.list => all.extend(hashes),
            (_, entries) => {
                if let Some((list, all)) = waiting.take() {
                    lists.apply(list, ListAction::Add, Entries::InfoHashes(all));
                }
                match entries {
                    Entries::InfoHashes(hashes) if adds => waiting = Some((change.list, hashes)),
                    entries => {
                        lists.apply(change.list, if adds { ListAction::Add } else { ListAction::Remove }, entries)
                    }
                }
            }
        }
    }
    if let Some((list, all)) = waiting {
        lists.apply(list, ListAction::Add, Entries::InfoHashes(all));
    }
    Ok(())
}
