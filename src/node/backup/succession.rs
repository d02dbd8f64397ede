//! Whether a new backup may take the place of an old one.
//!
//! A node that has lost its disk starts empty, and one that was restored from an old backup lacks later changes. Its
//! next backup must not displace the one that has them. Sizes cannot tell that from a list that was emptied on purpose,
//! but history can, because it only grows: a table remembers the last change of each writer, and an account its last
//! announce.

use std::fs::File;
use std::path::Path;

use serde_bytes::ByteBuf;
use tidings_admin::Contents;
use tidings_api::AccountId;
use tidings_tracker::tables::roster;

use super::format::{Summary, read_outline, read_parts};
use super::{BackupError, io_error};

/// The tables whose rows are of no use after a restore.
const TRANSIENT_TABLES: [&str; 2] = [roster::TABLE, "emergency"];

/// Tells whether an account has lost announces, given its old and its new encoding. Only private mode can read those.
pub type HasLostAnnounces = fn(&[u8], Option<&[u8]>) -> bool;

/// What only the old backup has.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error("is of another cluster")]
    Identity,
    #[error("has the cluster's CA, which the new backup lacks")]
    Authority,
    #[error("has {}, which this node has lost", .0.join(", "))]
    Data(Vec<String>),
}

/// A complete backup that has not taken its place yet.
pub struct Successor<'a> {
    pub(super) path: &'a Path,
    pub(super) summary: &'a Summary,
    pub(super) has_lost_announces: HasLostAnnounces,
}

impl Successor<'_> {
    /// Checks that the backup at `path` has no CA, change of a table or ledger that this one lacks. A file that this
    /// release could not restore passes.
    ///
    /// # Errors
    /// [`BackupError::LastCopy`] if it has, or an I/O error if it cannot be opened, as it may be the last good one.
    pub(super) fn check_outline(&self, path: &Path) -> Result<(), BackupError> {
        let file = File::open(path).map_err(io_error("read", path))?;
        match read_outline(file, path).ok().and_then(|old| loss(&old, self.summary)) {
            Some(loss) => Err(BackupError::LastCopy { path: path.to_owned(), loss }),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_outline`], for the announces of each account. It reads both backups to their ends.
    pub(super) fn check_accounts(&self, path: &Path) -> Result<(), BackupError> {
        let mut new = accounts(self.path)?.peekable();
        for (id, saved) in accounts(path)? {
            while new.next_if(|(other, _)| *other < id).is_some() {}
            let current = new.next_if(|(other, _)| *other == id);
            if (self.has_lost_announces)(&saved, current.as_ref().map(|(_, history)| history.as_slice())) {
                return Err(BackupError::LastCopy { path: path.to_owned(), loss: Loss::Data(vec!["totals".into()]) });
            }
        }
        Ok(())
    }
}

/// Returns the readable accounts of a backup, in the order of their IDs.
fn accounts(path: &Path) -> Result<impl Iterator<Item = (AccountId, ByteBuf)>, BackupError> {
    let file = File::open(path).map_err(io_error("read", path))?;
    let parts = read_parts(file, path).into_iter().flat_map(|(_, parts)| parts);
    Ok(parts.flat_map(|part| match part.contents {
        Contents::Accounts(page) => page.accounts,
        Contents::Table(_) => Vec::new(),
    }))
}

fn loss(old: &Summary, new: &Summary) -> Option<Loss> {
    if old.cluster != new.cluster {
        return Some(Loss::Identity);
    }
    if old.authority.as_ref().is_some_and(|old| new.authority.as_ref().is_none_or(|new| old.is_newer_than(new))) {
        return Some(Loss::Authority);
    }
    let mut lost = Vec::new();
    for (table, writers) in old.tables.iter().filter(|(table, _)| !TRANSIENT_TABLES.contains(&table.as_str())) {
        let new_stamp = |writer: &u64| new.tables.get(table)?.get(writer);
        if writers.keys().any(|writer| new_stamp(writer).is_some()) {
            if writers.iter().any(|(writer, stamp)| new_stamp(writer) < Some(stamp)) {
                lost.push(format!("changes to {table}"));
            }
        } else if !writers.is_empty() {
            lost.push(table.clone());
        }
    }
    if old.accounts > Some(0) && old.ledgers.is_disjoint(&new.ledgers) {
        lost.push("totals".into());
    }
    (!lost.is_empty()).then_some(Loss::Data(lost))
}
