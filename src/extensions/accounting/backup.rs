//! Copies of all accounts, for backups.

use tidings_api::BackupPage;

use crate::entry::{AccountId, LedgerTime};
use crate::history::AccountHistory;
use crate::repair::decode_all;
use crate::service::Accounting;
use crate::storage::accounts::Accounts;
use crate::storage::{Result, Storage, StorageError};

impl Accounting {
    /// Reads up to about 2,000 accounts from `from` on, including their unsettled entries.
    ///
    /// # Errors
    /// If the checkpoint is unreadable, damaged or incomplete.
    pub async fn backup_page(&self, from: AccountId) -> Result<BackupPage> {
        let read = move |accounts: &mut Accounts| {
            let ledgers = accounts.checkpoint.summary().borrow().completeness.ids();
            let page = accounts.page(from..=AccountId::MAX, LedgerTime::ZERO)?;
            let accounts = page.accounts.iter().map(|(id, history)| (*id, history.encode().into())).collect();
            Ok(BackupPage { ledgers, accounts, next: page.next })
        };
        let page = self.shared.query(read).await?;
        if page.ledgers.is_empty() { Err(StorageError::Incomplete) } else { Ok(page) }
    }
}

impl Storage {
    /// Whether the files hold a ledger that was started without the one in the backup. Where both have archived
    /// announces of an account, only one side's survive a merge.
    pub fn has_other_ledger(&self, page: &BackupPage) -> bool {
        let own = self.checkpoint.ledgers();
        !own.is_empty() && own.is_disjoint(&page.ledgers)
    }

    /// Merges a page of a backup into the stored accounts. The last page marks the files as complete.
    ///
    /// # Errors
    /// If the page is malformed or a file cannot be written.
    pub fn restore(&mut self, page: &BackupPage) -> Result<()> {
        let histories = decode_all(&page.accounts).ok_or(StorageError::MalformedBackup)?;
        self.checkpoint.update(LedgerTime::ZERO, histories, |history, saved| _ = history.merge(saved))?;
        if page.next.is_none() {
            self.adopt(page.ledgers.clone())?;
        }
        Ok(())
    }
}

/// Whether an account has lost announces since a backup `saved` it. Both are encoded as in a [`BackupPage`].
///
/// A late announce can lower the volume, and thinning can drop the latest announce, so only both together show a loss.
pub fn has_lost_announces(saved: &[u8], current: Option<&[u8]>) -> bool {
    if current == Some(saved) {
        return false;
    }
    let Some(saved) = AccountHistory::decode(saved) else { return false };
    let current = current.and_then(AccountHistory::decode).unwrap_or_default();
    current.latest() < saved.latest() && current.account().volume < saved.account().volume
}
