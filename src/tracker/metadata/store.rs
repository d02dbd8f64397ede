//! Persistence of encoded changes and version vectors in redb.

use std::collections::BTreeSet;
use std::sync::Arc;

use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use serde_bytes::ByteBuf;
use tidings_common::database::Database;
use tidings_common::volume::Volume;

use super::change::{Version, VersionVector};
use super::{METADATA_FILE, MetadataError};

const CACHE_BYTES: usize = 1 << 20;

/// (table, stamp, writer) → encoded change.
const CHANGES: TableDefinition<'_, (&str, u64, u64), &[u8]> = TableDefinition::new("changes");
/// (table, writer, stamp): finds the changes that a version vector does not cover without scanning the log.
const BY_WRITER: TableDefinition<'_, (&str, u64, u64), ()> = TableDefinition::new("changes_by_writer");
/// (table, writer) → stamp.
const VECTORS: TableDefinition<'_, (&str, u64), u64> = TableDefinition::new("version_vectors");

type Result<T> = std::result::Result<T, MetadataError>;

pub(super) struct Store(pub Database);

/// Edits to one table that are committed atomically.
#[derive(Default)]
pub(super) struct WriteBatch {
    pub insert: Vec<(Version, Vec<u8>)>,
    pub remove: Vec<Version>,
    /// Also removes all changes below this version.
    pub truncate_before: Option<Version>,
    /// New entries of the version vector.
    pub seen: Vec<Version>,
}

impl Store {
    /// The file is opened or created on first use.
    pub(crate) fn new(volume: Arc<dyn Volume>) -> Self {
        Self::with_database(Database::new(volume, METADATA_FILE, CACHE_BYTES))
    }

    pub(crate) fn with_database(database: Database) -> Self {
        Self(database.with_schema(|transaction| {
            transaction.open_table(CHANGES)?;
            transaction.open_table(BY_WRITER)?;
            Ok(transaction.open_table(VECTORS).map(drop)?)
        }))
    }

    /// Commits durably. After an error, the batch may or may not be on disk.
    pub(crate) fn commit(&self, table: &str, mut batch: WriteBatch) -> Result<()> {
        self.0.with(|database| {
            let transaction = database.begin_write().map_err(storage)?;
            {
                let mut changes = transaction.open_table(CHANGES).map_err(storage)?;
                let mut by_writer = transaction.open_table(BY_WRITER).map_err(storage)?;
                let mut vectors = transaction.open_table(VECTORS).map_err(storage)?;
                for (Version { stamp, writer }, bytes) in batch.insert {
                    changes.insert((table, stamp, writer), &bytes[..]).map_err(storage)?;
                    by_writer.insert((table, writer, stamp), ()).map_err(storage)?;
                }
                if let Some(end) = batch.truncate_before {
                    for entry in changes.range((table, 0, 0)..(table, end.stamp, end.writer)).map_err(storage)? {
                        let (_, stamp, writer) = entry.map_err(storage)?.0.value();
                        batch.remove.push(Version { stamp, writer });
                    }
                }
                for Version { stamp, writer } in batch.remove {
                    changes.remove((table, stamp, writer)).map_err(storage)?;
                    by_writer.remove((table, writer, stamp)).map_err(storage)?;
                }
                for Version { stamp, writer } in batch.seen {
                    vectors.insert((table, writer), stamp).map_err(storage)?;
                }
            }
            transaction.commit().map_err(storage)
        })
    }

    pub(crate) fn version_vector(&self, table: &str) -> Result<VersionVector> {
        self.0.with(|database| {
            let vectors = database.begin_read().map_err(storage)?.open_table(VECTORS).map_err(storage)?;
            let mut vector = VersionVector::default();
            for entry in vectors.range((table, 0)..=(table, u64::MAX)).map_err(storage)? {
                let (key, stamp) = entry.map_err(storage)?;
                vector.advance(key.value().1, stamp.value());
            }
            Ok(vector)
        })
    }

    /// Visits the changes with versions from `oldest` on, newest first.
    pub(crate) fn scan(&self, table: &str, oldest: Version, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.0.with(|database| {
            let changes = database.begin_read().map_err(storage)?.open_table(CHANGES).map_err(storage)?;
            let range = (table, oldest.stamp, oldest.writer)..=(table, u64::MAX, u64::MAX);
            changes.range(range).map_err(storage)?.rev().try_for_each(|entry| visit(entry.map_err(storage)?.1.value()))
        })
    }

    /// Reads the changes of several writers in version order, each writer from its entry in `starts` on.
    ///
    /// If a limit cut the result short, also returns the last version read. The first change may exceed `max_bytes`.
    pub(crate) fn read_from(
        &self,
        table: &str,
        starts: &[Version],
        max_changes: usize,
        max_bytes: usize,
    ) -> Result<(Vec<ByteBuf>, Option<Version>)> {
        if starts.is_empty() {
            return Ok((Vec::new(), None));
        }
        self.0.with(|database| {
            let transaction = database.begin_read().map_err(storage)?;
            let changes = transaction.open_table(CHANGES).map_err(storage)?;
            let by_writer = transaction.open_table(BY_WRITER).map_err(storage)?;
            let seek = |Version { stamp, writer }| -> Result<Option<Version>> {
                let mut range = by_writer.range((table, writer, stamp)..=(table, writer, u64::MAX)).map_err(storage)?;
                Ok(range.next().transpose().map_err(storage)?.map(|(key, _)| Version { stamp: key.value().2, writer }))
            };
            let heads = starts.iter().filter_map(|start| seek(*start).transpose());
            let mut heads = heads.collect::<Result<BTreeSet<_>>>()?;
            let (mut page, mut bytes, mut last) = (Vec::new(), 0, None);
            while let Some(version) = heads.pop_first() {
                let change = changes.get((table, version.stamp, version.writer)).map_err(storage)?;
                let change = change.ok_or_else(|| corrupted(table))?;
                bytes += change.value().len();
                if last.is_some() && (page.len() == max_changes || bytes > max_bytes) {
                    return Ok((page, last));
                }
                page.push(ByteBuf::from(change.value()));
                last = Some(version);
                heads.extend(seek(Version { stamp: version.stamp + 1, ..version })?);
            }
            Ok((page, None))
        })
    }
}

impl From<redb::Error> for MetadataError {
    fn from(error: redb::Error) -> Self {
        Self::Storage(Box::new(error))
    }
}

fn storage(error: impl Into<redb::Error>) -> MetadataError {
    MetadataError::Storage(Box::new(error.into()))
}

pub(super) fn corrupted(table: &str) -> MetadataError {
    storage(redb::Error::Corrupted(format!("unreadable change in table {table}")))
}
