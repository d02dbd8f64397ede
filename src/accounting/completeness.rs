//! Whether this node's files hold the cluster's accounts, or are merely empty.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::batch::encode;
use crate::service::Accounting;
use crate::storage::{Result, Storage, decode};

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
    /// Neither file has ever held the cluster's accounts.
    New,
    /// Only one of the files has. The other was lost.
    Partial,
    Complete(LedgerIds),
}

impl Completeness {
    pub(crate) fn read(storage: &Storage) -> Result<Self> {
        Ok(match (storage.checkpoint.database.completion()?, storage.journal.0.completion()?) {
            (Some(ids), Some(_)) => Self::Complete(decode(&ids)?),
            (None, None) => Self::New,
            _ => Self::Partial,
        })
    }

    pub(crate) fn ids(&self) -> LedgerIds {
        match self {
            Self::Complete(ids) => ids.clone(),
            Self::New | Self::Partial => LedgerIds::new(),
        }
    }
}

impl Storage {
    /// Declares the files complete as they are. `id` must be random, and identifies the ledger unless it has an ID.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn mark_complete(&self, id: u64) -> Result<()> {
        let known = self.checkpoint.database.completion()?.map(|ids| decode(&ids)).transpose()?;
        self.adopt(known.unwrap_or_else(|| LedgerIds::from([id]))).map(drop)
    }

    /// Marks the files as complete copies of the ledgers `ids`. Returns all IDs that they now have.
    pub(crate) fn adopt(&self, mut ids: LedgerIds) -> Result<LedgerIds> {
        if let Some(known) = self.checkpoint.database.completion()? {
            ids.extend(decode::<LedgerIds>(&known)?);
        }
        let ids = limited(ids);
        self.checkpoint.database.mark_complete(&encode(&ids))?;
        self.journal.0.mark_complete(&[])?;
        Ok(ids)
    }
}

impl Accounting {
    /// Whether this node has had all accounts at some time. Otherwise, its totals mean nothing.
    pub fn is_complete(&self) -> bool {
        matches!(*self.completeness.lock(), Completeness::Complete(_))
    }

    /// Whether none of this node's files has ever held the cluster's accounts.
    pub fn is_new(&self) -> bool {
        *self.completeness.lock() == Completeness::New
    }

    /// Returns an ID of this ledger, or `None` while it is incomplete. A cluster that has lost all of its data no
    /// longer [knows](Self::knows) it.
    pub fn ledger_id(&self) -> Option<u64> {
        self.completeness.lock().ids().first().copied()
    }

    /// Returns whether this node has the accounts of the ledger `id`.
    pub fn knows(&self, id: u64) -> bool {
        self.completeness.lock().ids().contains(&id)
    }

    /// Starts the ledger of a new cluster. `id` must be random.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub async fn initialize(self: &Arc<Self>, id: u64) -> Result<()> {
        self.adopt(LedgerIds::from([id])).await
    }

    pub(crate) async fn adopt(self: &Arc<Self>, ids: LedgerIds) -> Result<()> {
        let _settling = self.settling.lock().await;
        let storage = self.storage.clone();
        let ids = self.storage.volume.run(move || storage.adopt(ids)).await?;
        *self.completeness.lock() = Completeness::Complete(ids);
        Ok(())
    }
}
