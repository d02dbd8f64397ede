//! Recovery of a table whose files are damaged.

use std::path::PathBuf;

use super::{ChangePage, LogSummary, Result, Table, TableSnapshot};
use crate::metadata::change::{
    Audit, Change, ChangeKind, MAX_CHANGE_BYTES, MAX_CHANGE_ROWS, Version, VersionVector, encode, stable_hash,
};
use crate::metadata::schema::{Index, Schema};
use crate::metadata::store::WriteBatch;

/// Damage that has cost a table some changes while the node was stopped.
#[derive(Clone)]
pub(super) struct Loss {
    pub path: PathBuf,
    /// The checksum before the damage, if it is known. A table that has it again is whole.
    pub checksum: Option<u64>,
}

impl LogSummary {
    /// Whether the sender of `page` has a copy that can stand in for a damaged one. A new node has none.
    pub(super) fn is_copy(&self, page: &ChangePage) -> bool {
        let mut known = self.seen.clone();
        known.merge(&self.stored);
        let shares_history = known.iter().len() == 0 || known.iter().any(|(writer, _)| page.seen.get(writer) > 0);
        !page.is_damaged && (self.loss.is_none() || page.is_complete || shares_history)
    }
}

impl<S: Schema> Table<S> {
    /// Takes a damaged table for whole from now on, with the version vector that `seen` returns.
    pub(super) fn end_loss(&self, seen: impl FnOnce(&TableSnapshot<S>) -> VersionVector) -> Result<()> {
        let _writer = self.writer.lock();
        let mut next = self.snapshot().fork();
        if next.log.loss.take().is_none() {
            return Ok(());
        }
        next.log.seen = seen(&next);
        self.save(next, WriteBatch::default())
    }

    /// Replaces the changes that have become unreadable since the start with new ones that have the same effect.
    pub(super) fn rewrite_unreadable(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        let unreadable = self.shared.store.lock()?.unreadable(S::NAME)?;
        let Some(&newest) = unreadable.last() else { return Ok(()) };
        // One of its parts may be among them.
        writer.replacement = None;
        let mut batch = WriteBatch { remove: unreadable, ..WriteBatch::default() };
        // The rows of a table that was damaged before may be outdated, and must not get a newer version.
        let changes = match self.snapshot().log.loss {
            None => self.changes_since(&self.replay(&batch)?, newest)?,
            Some(_) => Vec::new(),
        };
        for change in &changes {
            batch.insert.insert(change.header.version, change.encode()?);
        }
        let mut next = self.replay(&batch)?;
        for Version { stamp, writer } in changes.iter().map(|change| change.header.version) {
            next.log.seen.advance(writer, stamp);
        }
        self.save(next, batch)
    }

    /// Returns the changes that turn `readable` into the current snapshot.
    ///
    /// Memory has no versions. These have the stamp of `newest`, which every write that has seen it exceeds. Each has a
    /// new writer just above that of `newest`, so that it follows the lost changes and no version vector covers it yet.
    fn changes_since(&self, readable: &TableSnapshot<S>, newest: Version) -> Result<Vec<Change<S>>> {
        let current = self.snapshot();
        let mut puts = current.index.page(None, usize::MAX);
        puts.retain(|(key, value)| readable.index.get(key) != Some(value));
        let tombstones = current.tombstones.iter().map(|(key, ())| key);
        let deletes: Vec<_> = tombstones.filter(|key| readable.tombstones.get(key).is_none()).cloned().collect();
        let mut largest_row = 1;
        for encoded in puts.iter().map(encode).chain(deletes.iter().map(encode)) {
            largest_row = encoded?.len().max(largest_row);
        }
        let rows_per_change = (MAX_CHANGE_BYTES / 2 / largest_row).clamp(1, MAX_CHANGE_ROWS);

        // Nodes that have lost the same change must not choose the same versions.
        let offset = stable_hash(&(self.shared.writer, newest)) >> 32;
        let mut version = Version { writer: newest.writer.wrapping_add(offset), ..newest };
        let mut change = |kind, puts: &[_], deletes: &[_]| {
            version.writer = version.writer.wrapping_add(1);
            let audit = Audit { author: "cluster".into(), reason: "rewritten after damage".into() };
            let header = self.header(version, kind, audit, puts.len() + deletes.len());
            Change::<S> { header, puts: puts.to_vec(), deletes: deletes.to_vec() }
        };
        let mut changes = Vec::new();
        if readable.log.truncated_before != current.log.truncated_before {
            changes.push(change(ChangeKind::Replace { since: current.log.truncated_before }, &[], &[]));
        }
        for rows in puts.chunks(rows_per_change) {
            changes.push(change(ChangeKind::Put, rows, &[]));
        }
        for keys in deletes.chunks(rows_per_change) {
            changes.push(change(ChangeKind::Delete, &[], keys));
        }
        Ok(changes)
    }
}
