//! Anti-entropy: fetches the accounts that differ from another node's, and merges them into the checkpoint.
//!
//! The puller sends its digest of each user, and gets the accounts of the users whose digests differ. It first asks
//! only for accounts with an announce since the two nodes last agreed, which after a restart is a small part.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Link, LinkError, Links};
use tidings_common::faults;
use tokio::time::sleep;

use crate::agreement::{Comparison, Knowledge, Remote};
use crate::checkpoint::Snapshot;
use crate::completeness::limited;
use crate::entry::{AccountId, LedgerTime};
use crate::history::History;
use crate::replication::{AccountingReply, AccountingRequest};
use crate::service::Accounting;
use crate::storage::StorageError;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Enough for a page at 9 kB/s. A dead connection fails the request much sooner.
const PAGE_TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 512 << 10 };
const PAGE_USERS: usize = if cfg!(test) { 3 } else { 1024 };
/// Maximum number of accounts that are read for one page.
const PAGE_SCAN: usize = 65_536;
/// Number of pulls that ask only for recent accounts, before all are compared.
const INCREMENTAL_PULLS: u32 = 2;
/// Time after a pull in which the other node's status shows the result. It doubles while the difference remains.
const PULL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PULL_INTERVAL: Duration = Duration::from_secs(30);
/// A node that does not reach the latest cut in this time, as with a full disk, is pulled from as it is.
const MAX_WAIT_FOR_CUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Asks for the accounts from `from` to the end of `last_user` that may differ from the sender's.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Pull {
    from: AccountId,
    last_user: u32,
    /// The sender's digest of each user in that range.
    digests: BTreeMap<u32, u64>,
    /// Accounts without a later announce are omitted.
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
enum RepairError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("unexpected reply")]
    UnexpectedReply,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Pull {
    pub(crate) fn serve(&self, snapshot: &Snapshot) -> Result<Pulled, StorageError> {
        let mut page = Pulled::default();
        if self.from.user > self.last_user {
            return Ok(page);
        }
        let mut bytes = 0;
        let mut scanned = 0;
        let mut users = snapshot.digests(self.from.user..=self.last_user, PAGE_SCAN + 1)?;
        let next_user = (users.len() > PAGE_SCAN).then(|| users.remove(PAGE_SCAN).0);
        for (user, _) in users.into_iter().filter(|(user, digest)| self.digests.get(user) != Some(digest)) {
            let first = self.from.max(AccountId { user, torrent: 0 });
            page.next = snapshot.scan(first..=AccountId { user, torrent: u64::MAX }, |row| {
                if bytes >= PAGE_BYTES || scanned >= PAGE_SCAN {
                    return Ok(ControlFlow::Break(()));
                }
                scanned += 1;
                if row.latest > self.since {
                    bytes += row.history.len();
                    page.accounts.push((row.id, ByteBuf::from(row.history)));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if page.next.is_some() {
                return Ok(page);
            }
        }
        page.next = next_user.map(|user| AccountId { user, torrent: 0 });
        Ok(page)
    }
}

impl Remote {
    fn needs_pull(&self, uptime: Duration) -> bool {
        let differs = match self.comparison {
            Comparison::DifferentCheckpoints => true,
            Comparison::DifferentCuts => {
                self.knowledge == Knowledge::Unknown && uptime.saturating_sub(self.unverified_since) >= MAX_WAIT_FOR_CUT
            }
            Comparison::Equal | Comparison::DifferentJournals => false,
        };
        let interval = PULL_INTERVAL.saturating_mul(1 << self.pulls.saturating_sub(1).min(16)).min(MAX_PULL_INTERVAL);
        // What differs after a first pull is probably what the other node lacks and is fetching.
        let is_due = self.pulls == 0 || (self.heard_at >= self.pulled_at + interval && !self.is_pulling());
        differs && is_due && self.is_responsive(uptime)
    }
}

impl Accounting {
    /// Pulls from each node that differs, nearest first, and turns complete once it agrees with a complete one.
    pub(crate) async fn run_repair(self: Arc<Self>, links: Arc<Links>) {
        loop {
            sleep(POLL_INTERVAL).await;
            let mut result = self.adopt_ledgers().await.map_err(RepairError::from);
            if let Some((link, since)) = self.next_pull(&links).filter(|_| !faults::SKIP_ACCOUNT_REPAIR.is_on()) {
                self.remotes.lock().is_pulling = true;
                result = result.and(self.pull(&link, since).await);
                self.finish_pull(&link.target().id, since, result.is_ok());
            }
            match result {
                Err(RepairError::Storage(error)) => {
                    self.metrics.storage_errors.fetch_add(1, Relaxed);
                    if self.checkpoint_disk.error().is_none() {
                        tracing::error!(event = "repair_failed", %error, "cannot store another node's accounts");
                    }
                    self.checkpoint_disk.set_error(Some(error.cause().to_string()));
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => tracing::debug!(event = "repair_failed", %error, "cannot fetch another node's accounts"),
                Ok(()) => {}
            }
        }
    }

    async fn adopt_ledgers(self: &Arc<Self>) -> Result<(), StorageError> {
        let own = self.completeness.lock().ids();
        let mut ids = own.clone();
        let agrees = |remote: &&Remote| remote.comparison == Comparison::Equal && remote.knowledge == Knowledge::Agreed;
        for remote in self.remotes.lock().nodes.values().filter(agrees) {
            ids.extend(remote.ledgers());
        }
        if limited(ids.clone()) == own {
            return Ok(());
        }
        self.adopt(ids).await?;
        if own.is_empty() {
            tracing::info!(event = "accounts_copied", "this node now has all accounts");
        }
        Ok(())
    }

    /// Returns the node to pull from, and the stamp after which accounts are wanted.
    fn next_pull(&self, links: &Links) -> Option<(Arc<Link>, LedgerTime)> {
        let uptime = self.clock.uptime();
        let is_complete = self.is_complete();
        let remotes = self.remotes.lock();
        let differing = remotes.nodes.iter().filter(|(_, remote)| remote.needs_pull(uptime));
        let reachable = differing.filter_map(|(id, remote)| Some((links.link(id)?, remote)));
        let reachable = reachable.filter(|(link, _)| link.is_connected(Class::Bulk));
        let (link, remote) = reachable.min_by_key(|(link, remote)| (remote.pulled_at, link.round_trip()))?;
        let is_stuck = remote.comparison == Comparison::DifferentCuts && remote.agreed_through.is_none();
        let is_incremental = remote.pulls < INCREMENTAL_PULLS && (is_complete || remote.pulls > 0) && !is_stuck;
        Some((link, if is_incremental { remotes.differs_after(remote) } else { LedgerTime::ZERO }))
    }

    fn finish_pull(&self, node: &NodeId, since: LedgerTime, is_done: bool) {
        let mut remotes = self.remotes.lock();
        remotes.is_pulling = false;
        if let Some(remote) = remotes.nodes.get_mut(node) {
            remote.pulled_at = self.clock.uptime();
            remote.pulls = remote.pulls.saturating_add(is_done.into());
            if is_done && remote.knowledge == Knowledge::Unknown && since <= remote.agreed_through.unwrap_or_default() {
                remote.knowledge = Knowledge::Pulled;
            }
        }
    }

    /// An interrupted pull keeps what it has merged, and the next one skips the users that are equal by then.
    async fn pull(self: &Arc<Self>, link: &Link, since: LedgerTime) -> Result<(), RepairError> {
        let mut next = Some(AccountId::default());
        while let Some(from) = next {
            let checkpoint = self.storage.checkpoint.clone();
            let read = move || checkpoint.read(|snapshot| snapshot.digests(from.user..=u32::MAX, PAGE_USERS));
            let digests = self.storage.volume.run(read).await?;
            let last_user = digests.get(PAGE_USERS - 1).map_or(u32::MAX, |(user, _)| *user);
            let request =
                AccountingRequest::Pull(Pull { from, last_user, digests: BTreeMap::from_iter(digests), since });
            let AccountingReply::Accounts(page) = link.call(Class::Bulk, &request, PAGE_TIMEOUT).await? else {
                return Err(RepairError::UnexpectedReply);
            };
            next = page.next.or(AccountId { user: last_user, torrent: u64::MAX }.successor());
            if next.is_some_and(|next| next <= from) {
                return Err(RepairError::UnexpectedReply);
            }
            let decode = |(id, bytes): &(AccountId, ByteBuf)| Some((*id, History::decode(bytes)?));
            let histories: Option<Vec<_>> = page.accounts.iter().map(decode).collect();
            self.merge(histories.ok_or(RepairError::UnexpectedReply)?).await?;
        }
        Ok(())
    }

    async fn merge(self: &Arc<Self>, histories: Vec<(AccountId, History)>) -> Result<(), StorageError> {
        if histories.is_empty() {
            return Ok(());
        }
        let _settling = self.settling.lock().await;
        let this = self.clone();
        self.storage.volume.run(move || this.merge_blocking(histories)).await?;
        self.checkpoint_disk.set_error(None);
        Ok(())
    }

    fn merge_blocking(&self, histories: Vec<(AccountId, History)>) -> Result<(), StorageError> {
        let is_anyone_missing = self.is_anyone_missing();
        let mut changed = Vec::new();
        let manifest = self.storage.checkpoint.update(self.now(), |editor| {
            for (id, theirs) in histories {
                let merge = |ours: &mut History| match faults::REPLACE_ACCOUNTS.is_on() {
                    true => *ours = theirs,
                    false => self.count(ours.merge(theirs), is_anyone_missing),
                };
                if editor.change(id, merge)? {
                    changed.push(id);
                }
            }
            Ok(())
        })?;
        self.observe(manifest.latest);
        self.progress.lock().manifest = manifest;
        self.metrics.repaired.fetch_add(changed.len() as u64, Relaxed);
        self.ledger.publish(changed);
        Ok(())
    }
}
