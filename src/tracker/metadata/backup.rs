//! Copies of all tables, for backups. They are the pages that a new node would pull.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::change::{Version, VersionVector};
use super::table::{ChangePage, Scope};
use super::{Metadata, MetadataError};

/// The position of a part in a backup. The default is the first.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TableCursor {
    /// The first table whose name is not below this one.
    table: String,
    after: Option<Version>,
}

impl TableCursor {
    /// Returns the position of a table's first part.
    pub(crate) fn of(table: &str) -> Self {
        Self { table: table.into(), after: None }
    }

    /// Whether the part at this position continues a table.
    pub(crate) const fn is_within_table(&self) -> bool {
        self.after.is_some()
    }
}

/// A part of a backup.
#[derive(Debug, Deserialize, Serialize)]
pub struct TablePart {
    table: String,
    page: ChangePage,
    /// The position of the next part, if any.
    pub next: Option<TableCursor>,
}

impl TablePart {
    /// Returns the number of changes.
    pub fn change_count(&self) -> usize {
        self.page.changes.len()
    }

    /// Returns the encoded changes, in the order of their versions.
    pub(super) fn changes(&self) -> impl Iterator<Item = &[u8]> {
        self.page.changes.iter().map(|bytes| bytes.as_slice())
    }

    /// Returns the name of the table.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// Returns the random ID of each process that has ever written to the table, with the stamp of its last change.
    /// Neither a deletion nor a replacement lowers a stamp, so a copy with a lower one lacks changes.
    pub fn writers(&self) -> impl Iterator<Item = (u64, u64)> {
        self.page.seen.iter()
    }
}

/// Merges the parts of a backup, which must be added in order.
#[derive(Default)]
pub struct TableRestore {
    /// The vector of each table's first page. Later changes may be behind the cursor.
    covered: BTreeMap<String, VersionVector>,
}

impl Metadata {
    /// Reads a part of a backup. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the cursor is beyond the last table, or a table is damaged or unreadable.
    pub fn backup_part(&self, cursor: &TableCursor) -> Result<TablePart, MetadataError> {
        if let Some(path) = self.damage() {
            return Err(MetadataError::Damaged { path });
        }
        let mut tables = self.tables.iter().skip_while(|(name, _)| **name < cursor.table.as_str());
        let (name, table) = tables.next().ok_or(MetadataError::Malformed)?;
        let page = table.read_changes(&VersionVector::default(), cursor.after)?;
        let next = match page.next {
            Some(after) => Some(TableCursor { table: (*name).into(), after: Some(after) }),
            None => tables.next().map(|(name, _)| TableCursor::of(name)),
        };
        Ok(TablePart { table: (*name).into(), page, next })
    }
}

impl TableRestore {
    /// Merges the next part into `metadata`, whose newer rows and deletions stay. A table's last part ends its
    /// damage. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the part is malformed or for an unknown table, or cannot be stored.
    pub fn add(&mut self, metadata: &Metadata, part: &TablePart) -> Result<(), MetadataError> {
        let table = metadata.tables.get(part.table.as_str()).ok_or(MetadataError::Malformed)?;
        let first = self.covered.entry(part.table.clone()).or_insert_with(|| part.page.seen.clone());
        table.merge(&part.page.changes, &VersionVector::default(), first, Scope::All)?;
        if part.page.next.is_none() {
            table.accept_loss()?;
            table.merge(&[], first, first, Scope::New)?;
        }
        Ok(())
    }
}
