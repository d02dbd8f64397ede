//! The write-ahead log of the batches that are not in the checkpoint yet. It is read only at startup.

use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use tidings_common::database::Database;

use crate::storage::Result;

/// Position → encoded batch.
const BATCHES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("batches");
/// Appends wait for a deletion, so each transaction deletes at most this many batches.
const MAX_DELETES: usize = 1024;

pub(crate) struct Journal(pub Database);

/// An encoded batch and its position in the journal.
pub(crate) struct Record {
    pub position: u64,
    pub bytes: Vec<u8>,
}

impl Journal {
    pub(crate) fn new(database: Database) -> Self {
        Self(database.with_schema(|transaction| Ok(transaction.open_table(BATCHES).map(drop)?)))
    }

    /// Stores records durably.
    pub(crate) fn append<'a>(&self, records: impl IntoIterator<Item = &'a Record>) -> Result<()> {
        self.0.with(|database| {
            let transaction = database.begin_write()?;
            let mut table = transaction.open_table(BATCHES)?;
            for record in records {
                table.insert(record.position, &record.bytes[..])?;
            }
            drop(table);
            Ok(transaction.commit()?)
        })
    }

    /// Visits the position and the bytes of each record, oldest first.
    pub(crate) fn replay(&self, mut visit: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
        self.0.with(|database| {
            for row in database.begin_read()?.open_table(BATCHES)?.iter()? {
                let (position, bytes) = row?;
                visit(position.value(), bytes.value())?;
            }
            Ok(())
        })
    }

    /// Deletes the records up to `position`.
    pub(crate) fn trim(&self, position: u64) -> Result<()> {
        self.0.with(|database| {
            loop {
                let table = database.begin_read()?.open_table(BATCHES)?;
                let Some(row) = table.range(..=position)?.take(MAX_DELETES).last() else { return Ok(()) };
                let last = row?.0.value();
                drop(table);
                let transaction = database.begin_write()?;
                transaction.open_table(BATCHES)?.retain_in(..=last, |_, _| false)?;
                transaction.commit()?;
            }
        })
    }
}
