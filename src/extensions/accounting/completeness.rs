//! Whether this node's files hold the cluster's accounts, or are merely empty.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// Random IDs that a cluster draws when it is new. Each node that starts it may draw one, and all adopt each other's.
pub(crate) type LedgerIds = BTreeSet<u64>;

const MAX_LEDGER_IDS: usize = 16;

/// Keeps the lowest IDs, of which the first is the one that sites remember.
pub(crate) fn limited(ids: LedgerIds) -> LedgerIds {
    ids.into_iter().take(MAX_LEDGER_IDS).collect()
}

/// What a node's files are known to hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Completeness {
    /// Neither the journal nor the checkpoint has ever held the cluster's accounts.
    New,
    /// Only one of them has. The other was lost.
    Partial,
    /// Accounts or entries were lost with this file.
    Damaged(PathBuf),
    Complete(LedgerIds),
}

impl Completeness {
    pub(crate) const fn is_complete(&self) -> bool {
        matches!(self, Self::Complete(_))
    }

    pub(crate) fn ids(&self) -> LedgerIds {
        match self {
            Self::Complete(ids) => ids.clone(),
            Self::New | Self::Partial | Self::Damaged(_) => LedgerIds::new(),
        }
    }
}
