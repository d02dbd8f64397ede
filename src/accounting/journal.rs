//! The durable log of batches.

use std::collections::BTreeSet;

use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use tidings_common::database::Database;

use crate::batch::{Batch, Origin, Vector};
use crate::entry::Stamp;
use crate::storage::Result;

/// (origin, last stamp) → (preceding stamp, encoded batch).
const BATCHES: TableDefinition<'_, (u64, u64), (u64, &[u8])> = TableDefinition::new("batches");
/// Appends wait for a deletion, so each transaction deletes at most this many batches.
const MAX_DELETES: usize = 1024;

pub(crate) struct Journal(Database);

/// An encoded batch and its position.
pub(crate) struct Record {
    pub origin: Origin,
    pub after: Stamp,
    pub last: Stamp,
    pub bytes: Vec<u8>,
}

impl Record {
    pub(crate) fn new(batch: &Batch, bytes: Vec<u8>) -> Self {
        Self { origin: batch.origin, after: batch.after, last: batch.last(), bytes }
    }
}

/// The result of reading the journal.
#[derive(Default)]
pub(crate) struct Excerpt {
    /// In the order of their stamps, and without gaps.
    pub records: Vec<Record>,
    /// The origins whose next entries have been deleted, with the stamp after which the journal resumes.
    pub gaps: Vector,
}

impl Journal {
    pub(crate) fn new(database: Database) -> Self {
        Self(database.with_schema(|transaction| Ok(transaction.open_table(BATCHES).map(drop)?)))
    }

    /// Stores records durably.
    pub(crate) fn append(&self, records: &[Record]) -> Result<()> {
        self.0.with(|database| {
            let transaction = database.begin_write()?;
            let mut table = transaction.open_table(BATCHES)?;
            for Record { origin, after, last, bytes } in records {
                table.insert((*origin, last.0), (after.0, &bytes[..]))?;
            }
            drop(table);
            Ok(transaction.commit()?)
        })
    }

    /// Returns the last stamp of each origin.
    pub(crate) fn end(&self) -> Result<Vector> {
        self.0.with(|database| {
            let table = database.begin_read()?.open_table(BATCHES)?;
            let (mut end, mut below) = (Vector::default(), Some(u64::MAX));
            while let Some(origin) = below {
                let Some(row) = table.range(..=(origin, u64::MAX))?.next_back() else { break };
                let (origin, last) = row?.0.value();
                end.advance(origin, Stamp(last));
                below = origin.checked_sub(1);
            }
            Ok(end)
        })
    }

    /// Reads about `max_bytes` of the batches that `to` covers and `from` does not. Stops at the first gap, so that the
    /// reader gets all origins in the order of their stamps.
    pub(crate) fn read(&self, from: &Vector, to: &Vector, max_bytes: usize) -> Result<Excerpt> {
        self.0.with(|database| {
            let table = database.begin_read()?.open_table(BATCHES)?;
            let (mut excerpt, mut heads, mut bytes) = (Excerpt::default(), BTreeSet::new(), 0);
            let seek = |origin, position: Stamp, heads: &mut BTreeSet<_>, gaps: &mut Vector| -> Result<()> {
                if position < to.get(origin) {
                    match table.range((origin, position.0 + 1)..=(origin, u64::MAX))?.next().transpose()? {
                        Some((key, row)) if row.value().0 <= position.0 => _ = heads.insert((key.value().1, origin)),
                        Some((_, row)) => gaps.advance(origin, Stamp(row.value().0)),
                        None => gaps.advance(origin, to.get(origin)),
                    }
                }
                Ok(())
            };
            for (origin, _) in to.iter() {
                seek(origin, from.get(origin), &mut heads, &mut excerpt.gaps)?;
            }
            while bytes < max_bytes
                && excerpt.gaps == Vector::default()
                && let Some((last, origin)) = heads.pop_first()
                && let Some(row) = table.get((origin, last))?
            {
                let (after, batch) = row.value();
                bytes += batch.len();
                excerpt.records.push(Record { origin, after: Stamp(after), last: Stamp(last), bytes: batch.into() });
                seek(origin, Stamp(last), &mut heads, &mut excerpt.gaps)?;
            }
            Ok(excerpt)
        })
    }

    /// Deletes the batches that `end` covers.
    pub(crate) fn trim(&self, end: &Vector) -> Result<()> {
        self.0.with(|database| {
            for (origin, stamp) in end.iter() {
                loop {
                    let table = database.begin_read()?.open_table(BATCHES)?;
                    let Some(row) = table.range((origin, 0)..=(origin, stamp.0))?.take(MAX_DELETES).last() else {
                        break;
                    };
                    let last = row?.0.value();
                    drop(table);
                    let transaction = database.begin_write()?;
                    transaction.open_table(BATCHES)?.retain_in((origin, 0)..=last, |_, _| false)?;
                    transaction.commit()?;
                }
            }
            Ok(())
        })
    }
}
