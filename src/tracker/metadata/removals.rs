//! The entries that a backup has, but that have been removed since.
//!
//! A restore merges, so it keeps a wrong removal as it keeps an intended one. Only an operator can tell them apart. An
//! entry that is reinstated is written anew, which the other nodes accept like any change that has seen the removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::change::{Audit, Change, ChangeHeader};
use super::schema::{Index, Row, Schema};
use super::{MetadataError, Table, TablePart};

/// The author of the changes that reinstate entries.
const AUTHOR: &str = "cluster restore";

/// A table whose removed entries can be reinstated.
pub trait Reinstate: Schema {
    /// Whether a row is an entry, rather than the trace of a removed one.
    fn is_entry(_value: &Self::Value) -> bool {
        true
    }

    /// Returns the text by which an operator knows an entry.
    fn describe(key: &Self::Key, value: &Self::Value) -> String;

    /// Returns the rows that bring the `saved` entries back, without those whose place another entry has taken.
    fn reinstated(_current: &Self::Index, saved: Vec<Row<Self>>) -> Vec<Row<Self>> {
        saved
    }
}

/// The entries of one table that have been removed since a backup.
#[derive(Debug)]
pub struct Removed {
    pub table: &'static str,
    /// Those that can be reinstated.
    pub entries: Vec<String>,
    /// Those whose name or ID another entry has taken.
    pub displaced: Vec<String>,
}

/// Compares a table of any schema with a backup that has been merged into it.
pub trait Removals {
    /// Takes in the next part of the backup, which may be of any table.
    ///
    /// # Errors
    /// If the part is malformed.
    fn add(&mut self, part: &TablePart) -> Result<(), MetadataError>;

    /// Returns the removed entries, and writes them again if their table is among `reinstate`. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the table is full, or cannot be written.
    fn finish(self: Box<Self>, reinstate: &[String]) -> Result<Removed, MetadataError>;
}

struct TableRemovals<S: Schema> {
    table: Arc<Table<S>>,
    /// The entries that the parts so far have and the table lacks, each with the change that has written it.
    missing: BTreeMap<S::Key, (S::Value, Arc<ChangeHeader>)>,
}

impl<S: Reinstate> Table<S> {
    /// Begins a comparison with a backup that has been merged into this table.
    pub fn removals(self: &Arc<Self>) -> Box<dyn Removals> {
        Box::new(TableRemovals { table: self.clone(), missing: BTreeMap::new() })
    }
}

impl<S: Reinstate> Removals for TableRemovals<S> {
    fn add(&mut self, part: &TablePart) -> Result<(), MetadataError> {
        if part.table() != S::NAME {
            return Ok(());
        }
        let snapshot = self.table.snapshot();
        // The changes are in the order of their versions, so the last word on a key is that of the backup.
        for bytes in part.changes() {
            let change = Change::<S>::decode(bytes)?;
            let header = Arc::new(change.header.clone());
            if let Some(since) = header.truncates_before() {
                self.missing.retain(|_, (_, origin)| origin.version >= since);
            }
            for (key, saved) in change.into_updates() {
                match saved {
                    Some(saved) if S::is_entry(&saved) && !snapshot.index().get(&key).is_some_and(S::is_entry) => {
                        self.missing.insert(key, (saved, header.clone()))
                    }
                    _ => self.missing.remove(&key),
                };
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>, reinstate: &[String]) -> Result<Removed, MetadataError> {
        let Self { table, mut missing } = *self;
        let saved = missing.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect();
        let mut entries = Vec::new();
        // An entry keeps its reason, by which an operator finds the torrents of a takedown notice.
        let mut by_reason = BTreeMap::<String, Vec<Row<S>>>::new();
        for (key, value) in S::reinstated(table.snapshot().index(), saved) {
            if let Some((_, origin)) = missing.remove(&key) {
                entries.push(S::describe(&key, &value));
                by_reason.entry(origin.audit.reason.clone()).or_default().push((key, value));
            }
        }
        if reinstate.iter().any(|name| name == S::NAME) {
            for (reason, rows) in by_reason {
                table.update(&Audit { author: AUTHOR.into(), reason }, |_| rows)?;
            }
        }
        let displaced = missing.iter().map(|(key, (value, _))| S::describe(key, value)).collect();
        Ok(Removed { table: S::NAME, entries, displaced })
    }
}
