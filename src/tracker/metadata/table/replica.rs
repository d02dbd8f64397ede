//! Type-erased table operations for synchronization and compaction.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_common::faults;
use tidings_common::volume::Volume;

use super::{HISTORY_LEN, Result, Table, WriterState};
use crate::metadata::MetadataError;
use crate::metadata::change::{
    Audit, Change, ChangeKind, MAX_CHANGE_BYTES, MAX_STAMP, Version, VersionVector, decode, encode, keep_first_per_key,
    stable_hash,
};
use crate::metadata::schema::{Index, Row, Schema};
use crate::metadata::store::WriteBatch;

/// Minimum lifetime of a tombstone. A node that was away for longer may need a full comparison of the table.
const TOMBSTONE_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Less garbage than this does not trigger a compaction before `MAX_COMPACTION_INTERVAL`.
const MIN_GARBAGE_ROWS: usize = 1024;
const MAX_COMPACTION_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Maximum size of a version vector, which gains one entry for each process that writes to the table.
const MAX_WRITERS: usize = 65_536;
/// Maximum number of changes or rows in a page. Small in tests, so that they exercise pagination.
const MAX_PAGE_ITEMS: usize = if cfg!(test) { 3 } else { 8192 };
/// Maximum number of merged rows in one change, which keeps it below the size limit.
const MAX_MERGED_ROWS: usize = 1024;

/// Encoded changes in version order, and the state of the replica that sent them.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct ChangePage {
    pub changes: Vec<ByteBuf>,
    /// Cursor of the next page, if any.
    pub next: Option<Version>,
    pub seen: VersionVector,
    /// Checksum of the live rows.
    pub checksum: u64,
    /// Whether all tables of the sender are [complete](crate::metadata::Metadata::is_complete).
    #[serde(default)]
    pub is_complete: bool,
}

/// Encoded live rows in key order.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct RowPage {
    pub rows: Vec<ByteBuf>,
    /// Encoded key of the last row, which is the cursor of the next page. `None` on the final, empty page.
    pub next: Option<ByteBuf>,
}

/// A table of any schema. Methods that return a `Result` may block.
pub(crate) trait Replica: Send + Sync {
    /// Returns the volume on which blocking methods must run.
    fn volume(&self) -> Arc<dyn Volume>;

    /// Returns the version vector and the checksum of the live rows.
    fn state(&self) -> (VersionVector, u64);

    /// Equal on replicas that are in sync, regardless of compaction.
    fn digest(&self) -> u64 {
        stable_hash(&self.state())
    }

    /// Reads the changes above `after` that `seen` does not cover.
    fn read_changes(&self, seen: &VersionVector, after: Option<Version>) -> Result<ChangePage>;

    /// Merges remote changes and advances the version vector to `seen`, which must be empty until a pull is complete.
    fn merge(&self, changes: &[ByteBuf], seen: &VersionVector) -> Result<()>;

    /// Reads the live rows with keys above `after`.
    fn read_rows(&self, after: Option<&ByteBuf>) -> Result<RowPage>;

    /// Returns the encoded keys of the local rows that are in the range of a remote page but not in that page.
    fn find_stale(&self, after: Option<&ByteBuf>, remote: &RowPage) -> Result<Vec<ByteBuf>>;

    /// Erases the puts of `keys` that `seen` covers. Writes no tombstones, which could override a concurrent put.
    fn purge(&self, keys: &[ByteBuf], seen: &VersionVector) -> Result<()>;

    /// Blocks until a write that is in progress has ended.
    fn wait_for_writer(&self);

    fn needs_compaction(&self) -> bool;

    /// Drops superseded rows and expired tombstones from the stored log.
    fn compact(&self) -> Result<()>;
}

impl<S: Schema> Replica for Table<S> {
    fn volume(&self) -> Arc<dyn Volume> {
        self.shared.volume.clone()
    }

    fn state(&self) -> (VersionVector, u64) {
        let log = &self.snapshot().log;
        (log.seen.clone(), log.checksum)
    }

    fn read_changes(&self, seen: &VersionVector, after: Option<Version>) -> Result<ChangePage> {
        let _writer = self.lock()?;
        let log = &self.snapshot().log;
        let start = |Version { writer, .. }| {
            let resume = after.map_or(0, |after| after.stamp.saturating_add((writer <= after.writer).into()));
            Version { stamp: resume.max(seen.get(writer) + 1), writer }
        };
        let starts: Vec<_> =
            Version::latest_in(&log.stored).filter(|latest| !latest.is_covered_by(seen)).map(start).collect();
        let (changes, next) = self.shared.store.read_from(S::NAME, &starts, MAX_PAGE_ITEMS, MAX_CHANGE_BYTES)?;
        Ok(ChangePage { changes, next, seen: log.seen.clone(), checksum: log.checksum, is_complete: false })
    }

    fn merge(&self, changes: &[ByteBuf], seen: &VersionVector) -> Result<()> {
        let mut changes = changes.iter().map(|bytes| Change::<S>::decode(bytes)).collect::<Result<Vec<_>>>()?;
        let mut writer = self.lock()?;
        let log = self.snapshot().log.clone();
        let is_new = |version: Version| !version.is_covered_by(&log.seen) && version >= log.truncated_before;
        changes.retain(|change| is_new(change.header.version));
        let mut seen: Vec<_> = Version::latest_in(seen).filter(|version| !version.is_covered_by(&log.seen)).collect();
        let incoming = || changes.iter().map(|change| change.header.version).chain(seen.iter().copied());

        // Several nodes can fill a table concurrently and must still converge. Only a faulty node sends far more.
        let only_grows = changes.iter().any(|change| !change.puts.is_empty())
            && changes.iter().all(|change| change.deletes.is_empty() && change.header.truncates_before().is_none());
        if only_grows && log.live_rows > 2 * S::MAX_ROWS {
            return Err(MetadataError::TableFull { table: S::NAME, max: S::MAX_ROWS });
        }
        let versions = incoming().chain(Version::latest_in(&log.seen)).chain(Version::latest_in(&log.stored));
        if versions.map(|version| version.writer).collect::<BTreeSet<_>>().len() > MAX_WRITERS {
            return Err(MetadataError::TooManyWriters { table: S::NAME, max: MAX_WRITERS });
        }

        let latest = incoming().map(|version| version.stamp).max().unwrap_or_default();
        if latest > MAX_STAMP {
            return Err(MetadataError::Malformed);
        }

        // Merged values are new writes, so that they survive the compaction of the writes that they come from.
        changes.sort_by_key(|change| Reverse(change.header.version));
        let mut version = self.next_version();
        version.stamp = version.stamp.max(latest);
        for puts in self.merged_rows(&changes)?.chunks(MAX_MERGED_ROWS) {
            version.stamp += 1;
            let audit = Audit { author: "cluster".into(), reason: "concurrent writes".into() };
            let header = self.header(version, ChangeKind::Put, audit, puts.len());
            changes.push(Change { header, puts: puts.to_vec(), deletes: Vec::new() });
            seen.push(version);
        }
        self.commit(&mut writer, changes, seen)
    }

    fn read_rows(&self, after: Option<&ByteBuf>) -> Result<RowPage> {
        let after: Option<S::Key> = after.map(|key| decode(key)).transpose()?;
        let (mut rows, mut bytes, mut last) = (Vec::new(), 0, None);
        for row in self.snapshot().index.page(after.as_ref(), MAX_PAGE_ITEMS) {
            let encoded = encode(&row)?;
            bytes += encoded.len();
            if last.is_some() && bytes > MAX_CHANGE_BYTES {
                break;
            }
            rows.push(encoded.into());
            last = Some(row.0);
        }
        Ok(RowPage { rows, next: last.map(|key| encode(&key).map(ByteBuf::from)).transpose()? })
    }

    fn find_stale(&self, after: Option<&ByteBuf>, remote: &RowPage) -> Result<Vec<ByteBuf>> {
        let mut after: Option<S::Key> = after.map(|key| decode(key)).transpose()?;
        let end: Option<S::Key> = remote.next.as_ref().map(|key| decode(key)).transpose()?;
        if end.is_some() && end <= after {
            return Err(MetadataError::Malformed);
        }
        let mut remote = remote.rows.iter().map(|row| decode(row)).collect::<Result<Vec<Row<S>>>>()?;
        keep_first_per_key(&mut remote);
        let remote_value = |key: &S::Key| Some(&remote[remote.binary_search_by(|(other, _)| other.cmp(key)).ok()?].1);
        let (snapshot, mut stale) = (self.snapshot(), Vec::new());
        loop {
            let mut local = snapshot.index.page(after.as_ref(), MAX_PAGE_ITEMS);
            local.retain(|(key, _)| end.as_ref().is_none_or(|end| key <= end));
            for (key, _) in local.iter().filter(|(key, value)| remote_value(key) != Some(value)) {
                stale.push(encode(key)?.into());
            }
            if local.len() < MAX_PAGE_ITEMS {
                return Ok(stale);
            }
            after = local.pop().map(|(key, _)| key);
        }
    }

    fn purge(&self, keys: &[ByteBuf], seen: &VersionVector) -> Result<()> {
        let mut keys = keys.iter().map(|key| decode(key)).collect::<Result<Vec<S::Key>>>()?;
        keys.sort_unstable();
        self.rewrite_log(&mut *self.lock()?, |key, version| {
            version.is_covered_by(seen) && keys.binary_search(key).is_ok()
        })
    }

    fn wait_for_writer(&self) {
        drop(self.writer.lock());
    }

    fn needs_compaction(&self) -> bool {
        let log = &self.snapshot().log;
        // Waiting until half of the log is garbage keeps the amortized cost of a write constant.
        let needed = log.live_rows + log.retained_tombstones;
        let is_overdue = self.shared.clock.uptime().saturating_sub(log.compacted_at) >= MAX_COMPACTION_INTERVAL;
        // Compaction holds all keys in memory, which a few deletions in a large table do not justify.
        let is_worthwhile = log.stored_rows > log.live_rows + log.live_rows / 16;
        log.stored_rows >= needed + needed.max(MIN_GARBAGE_ROWS) || (is_overdue && is_worthwhile)
    }

    fn compact(&self) -> Result<()> {
        self.rewrite_log(&mut *self.lock()?, |_, _| false)
    }
}

impl<S: Schema> Table<S> {
    /// Returns the rows for which [`Schema::merge`] differs from the last write, given `changes` newest first.
    fn merged_rows(&self, changes: &[Change<S>]) -> Result<Vec<Row<S>>> {
        if faults::LAST_WRITE_WINS.is_on() {
            return Ok(Vec::new());
        }
        let (updates, _) = self.resolve_conflicts(changes)?;
        let snapshot = self.snapshot();
        let mut rows = BTreeMap::new();
        for (key, incoming) in changes.iter().flat_map(|change| &change.puts) {
            let stored = snapshot.index.get(key);
            let last = match updates.binary_search_by(|(other, _)| other.cmp(key)) {
                Ok(at) => updates[at].1.as_ref(),
                Err(_) => stored,
            };
            let Some(last) = last else { continue };
            for other in stored.into_iter().chain([incoming]).filter(|other| *other != last) {
                if let Some(merged) = S::merge(rows.get(key).unwrap_or(last), other).filter(|merged| merged != last) {
                    rows.insert(key.clone(), merged);
                }
            }
        }
        Ok(rows.into_iter().collect())
    }

    /// Compacts the log in one transaction, also dropping the puts selected by `is_stale`.
    fn rewrite_log(&self, writer: &mut WriterState, is_stale: impl Fn(&S::Key, Version) -> bool) -> Result<()> {
        let mut next = self.snapshot().fork();
        let expiry = self.shared.clock.now().wall_millis.saturating_sub(TOMBSTONE_TTL.as_millis() as u64);
        let (mut batch, mut newer_keys, mut purged) = (WriteBatch::default(), BTreeSet::new(), BTreeSet::new());
        // The vector does not cover the puts of an interrupted pull, so only tombstones keep those from returning.
        let is_complete = Version::latest_in(&next.log.stored).all(|version| version.is_covered_by(&next.log.seen));
        (next.log.changes, next.log.stored_rows) = (0, 0);
        self.scan(Version::default(), |mut change| {
            let (version, len_before) = (change.header.version, change.len());
            let is_expired = is_complete && change.header.wall_millis() < expiry;
            change.deletes.retain(|key| newer_keys.insert(key.clone()) && !is_expired);
            change.puts.retain(|(key, _)| newer_keys.insert(key.clone()));
            purged.extend(change.puts.extract_if(.., |(key, _)| is_stale(key, version)).map(|(key, _)| key));
            // Even when empty, a replacement discards older changes, and an uncovered change marks an interrupted pull.
            let is_marker = change.header.truncates_before().is_some() || !version.is_covered_by(&next.log.seen);
            if change.len() == 0 && next.log.changes >= HISTORY_LEN && !is_marker {
                batch.remove.push(version);
                return Ok(());
            }
            if change.len() < len_before {
                batch.insert.push((version, change.encode()?));
            }
            next.log.changes += 1;
            next.log.stored_rows += change.len();
            Ok(())
        })?;
        drop(newer_keys);
        next.apply(purged.into_iter().map(|key| (key, None)));
        next.log.compacted_at = self.shared.clock.uptime();
        next.log.retained_tombstones = next.log.stored_rows - next.log.live_rows;

        writer.needs_reload = true;
        self.shared.store.commit(S::NAME, batch)?;
        tracing::debug!(event = "metadata_compacted", table = S::NAME, changes = next.log.changes, "table compacted");
        self.publish(next);
        writer.needs_reload = false;
        Ok(())
    }
}
