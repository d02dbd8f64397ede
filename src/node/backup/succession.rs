//! Whether a new backup may take the place of an old one.
//!
//! A node that has lost its disk starts empty, and its next backup must not displace the one from which it is to be
//! restored. Sizes cannot tell that from a list that was emptied on purpose, but history can: a table remembers all its
//! writers, and a ledger has a random ID.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use tidings_tracker::tables::roster;

use super::format::{Summary, read_outline};
use super::{BackupError, io_error};

/// The tables whose rows are of no use after a restore.
const TRANSIENT_TABLES: [&str; 2] = [roster::TABLE, "emergency"];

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

/// Checks that the backup at `path` has nothing of which `new` lacks every trace. A file that this release could not
/// restore passes.
///
/// # Errors
/// [`BackupError::LastCopy`] if it has, or an I/O error if it cannot be opened, as it may be the last good one.
pub(super) fn check_successor(path: &Path, new: &Summary) -> Result<(), BackupError> {
    let file = File::open(path).map_err(io_error("read", path))?;
    match read_outline(file, path).ok().and_then(|old| loss(&old, new)) {
        Some(loss) => Err(BackupError::LastCopy { path: path.to_owned(), loss }),
        None => Ok(()),
    }
}

fn loss(old: &Summary, new: &Summary) -> Option<Loss> {
    if old.cluster != new.cluster {
        return Some(Loss::Identity);
    }
    if old.has_authority && !new.has_authority {
        return Some(Loss::Authority);
    }
    let mut lost = Vec::new();
    for (table, writers) in old.tables.iter().filter(|(table, _)| !TRANSIENT_TABLES.contains(&table.as_str())) {
        if writers.is_disjoint(new.tables.get(table).unwrap_or(&BTreeSet::new())) {
            lost.push(table.clone());
        }
    }
    if old.accounts > Some(0) && old.ledgers.is_disjoint(&new.ledgers) {
        lost.push("totals".into());
    }
    (!lost.is_empty()).then_some(Loss::Data(lost))
}
