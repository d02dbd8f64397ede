//! Anti-entropy: fetches the accounts that differ from another node's, and merges them into the checkpoint.
//!
//! The puller sends its digest of each user, and gets the accounts of the users whose digests differ. It first asks
//! only for accounts that have changed since the two nodes last agreed, which after a restart is a small part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::link::{Class, Link, LinkError};

use crate::actor::Shared;
use crate::entry::{AccountId, LedgerTime};
use crate::history::AccountHistory;
use crate::replication::{AccountingReply, AccountingRequest};
use crate::storage::StorageError;
use crate::storage::accounts::Accounts;
use crate::storage::checkpoint::Checkpoint;
use crate::timing::CHECKPOINT_TIME;

/// It arrives in time at 9 kB/s. A dead connection fails the request much sooner.
pub(crate) const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 512 << 10 };
const PAGE_USERS: usize = if cfg!(test) { 3 } else { 1024 };
/// Maximum number of users, and of accounts, that are considered for one page.
const PAGE_SCAN: usize = 65_536;

/// Asks for the accounts from `from` to the end of `last_user` that may differ from the sender's.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Pull {
    from: AccountId,
    last_user: u32,
    /// The sender's digest of each user in that range.
    digests: BTreeMap<u32, u64>,
    /// Accounts without a later change may be omitted.
    since: LedgerTime,
}

/// The reply to a [`Pull`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Pulled {
    /// Encoded histories.
    accounts: Vec<(AccountId, ByteBuf)>,
    /// Where to continue, unless the range is done.
    next: Option<AccountId>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RepairError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("unexpected reply")]
    UnexpectedReply,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Pull {
    /// Every account is verified as it is read, so no damage is sent.
    pub(crate) fn serve(&self, checkpoint: &mut Checkpoint) -> Result<Pulled, StorageError> {
        let (ids, next) = self.select(checkpoint);
        let mut page = Pulled { accounts: Vec::new(), next };
        let mut bytes = 0;
        for id in ids {
            if bytes >= PAGE_BYTES {
                page.next = Some(id);
                break;
            }
            if let Some(history) = checkpoint.encoded(id)? {
                bytes += history.len();
                page.accounts.push((id, history.into()));
            }
        }
        Ok(page)
    }

    /// Returns the first accounts that may differ, and where to continue.
    fn select(&self, checkpoint: &Checkpoint) -> (Vec<AccountId>, Option<AccountId>) {
        let mut ids = Vec::new();
        let mut scanned = 0;
        let users = checkpoint.digests(self.from.user).take_while(|(user, _)| *user <= self.last_user);
        for (number, (user, digest)) in users.enumerate() {
            let first = self.from.max(AccountId::new(user, 0));
            if number == PAGE_SCAN {
                return (ids, Some(first));
            }
            if self.digests.get(&user) == Some(&digest) {
                continue;
            }
            for (id, modified) in checkpoint.accounts(first..=AccountId::last_of(user)) {
                if scanned == PAGE_SCAN {
                    return (ids, Some(id));
                }
                scanned += 1;
                if modified.is_after(self.since) {
                    ids.push(id);
                }
            }
        }
        (ids, None)
    }
}

/// An interrupted pull keeps what it has merged, and the next one skips the users that are equal by then.
pub(crate) async fn pull(
    shared: &Arc<Shared>,
    link: &Link,
    since: LedgerTime,
    is_anyone_missing: bool,
) -> Result<(), RepairError> {
    let mut next = Some(AccountId::default());
    while let Some(from) = next {
        let read = move |accounts: &mut Accounts| accounts.checkpoint.digests(from.user).take(PAGE_USERS).collect();
        let digests: BTreeMap<u32, u64> = shared.accounts.run(read).await;
        let last_user = digests.keys().nth(PAGE_USERS - 1).copied().unwrap_or(u32::MAX);
        let request = AccountingRequest::Pull(Pull { from, last_user, digests, since });
        let AccountingReply::Accounts(page) = link.call(Class::Bulk, &request, CHECKPOINT_TIME).await? else {
            return Err(RepairError::UnexpectedReply);
        };
        next = page.next.or(last_user.checked_add(1).map(|user| AccountId::new(user, 0)));
        if next.is_some_and(|next| next <= from) {
            return Err(RepairError::UnexpectedReply);
        }
        let histories = decode_all(&page.accounts).ok_or(RepairError::UnexpectedReply)?;
        if !histories.is_empty() {
            merge(shared, histories, is_anyone_missing).await?;
        }
    }
    Ok(())
}

async fn merge(
    shared: &Arc<Shared>,
    histories: BTreeMap<AccountId, AccountHistory>,
    is_anyone_missing: bool,
) -> Result<(), StorageError> {
    let now = shared.intake.now();
    let counter = shared.clone();
    let count = move |losses| counter.metrics.count(losses, is_anyone_missing);
    let changed = shared.accounts.run(move |accounts| accounts.merge(now, histories, count)).await?;
    shared.metrics.repaired.fetch_add(changed as u64, Relaxed);
    shared.metrics.checkpoint_disk.set_error(None);
    shared.compact().await;
    Ok(())
}

/// Decodes untrusted histories.
pub(crate) fn decode_all(accounts: &[(AccountId, ByteBuf)]) -> Option<BTreeMap<AccountId, AccountHistory>> {
    accounts.iter().map(|(id, bytes)| Some((*id, AccountHistory::decode(bytes)?))).collect()
}
