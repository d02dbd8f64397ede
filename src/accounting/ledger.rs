//! The current state of all accounts: the checkpoint, plus the unsettled entries in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::account::Account;
use crate::batch::Batch;
use crate::checkpoint::Checkpoint;
use crate::entry::{AccountId, Entry, LedgerTime};
use crate::history::History;
use crate::storage::Result;
use crate::unsettled::Unsettled;

/// Number of accounts in a page.
const PAGE_LEN: usize = 1024;
/// Number of entries at which a page ends, even if it has fewer accounts.
const PAGE_ENTRIES: usize = 32_768;

/// A page of accounts, in the order of their keys.
#[derive(Debug, Default)]
pub struct Page<T = Account> {
    /// May be empty even if there is a next page.
    pub accounts: Vec<(AccountId, T)>,
    /// The first key of the next page, if any.
    pub next: Option<AccountId>,
}

/// A subscription to the keys of changed accounts. Each key is queued at most once.
#[derive(Debug, Default)]
pub struct Changes(Mutex<Option<BTreeSet<AccountId>>>);

impl Changes {
    /// Maximum number of queued keys. Beyond it, the subscription is lost.
    const MAX_LEN: usize = 2_000_000;

    /// Takes the keys that have changed since the last call. `None` means that changes were missed, and the subscriber
    /// must subscribe and scan again.
    pub fn take(&self) -> Option<BTreeSet<AccountId>> {
        self.0.lock().as_mut().map(std::mem::take)
    }
}

pub(crate) struct Ledger {
    checkpoint: Arc<Checkpoint>,
    /// New entries, which the next reader takes over, so that writers never wait for readers.
    arrived: Mutex<Vec<Batch>>,
    unsettled: Mutex<Unsettled>,
    /// Number of entries in both.
    len: AtomicUsize,
    subscriber: Mutex<Weak<Changes>>,
}

impl Ledger {
    pub(crate) fn new(checkpoint: Arc<Checkpoint>) -> Self {
        Self {
            checkpoint,
            arrived: Mutex::default(),
            unsettled: Mutex::default(),
            len: AtomicUsize::new(0),
            subscriber: Mutex::default(),
        }
    }

    pub(crate) fn unsettled_len(&self) -> usize {
        self.len.load(Relaxed)
    }

    pub(crate) fn insert(&self, batch: Batch) {
        // Locked first, so that a subscriber that reads a changed account finds the change.
        let mut arrived = self.arrived.lock();
        self.publish(batch.entries.iter().map(|entry| entry.account));
        self.len.fetch_add(batch.entries.len(), Relaxed);
        arrived.push(batch);
    }

    /// Tells the subscriber about changed accounts.
    pub(crate) fn publish(&self, ids: impl IntoIterator<Item = AccountId>) {
        let Some(changes) = self.subscriber.lock().upgrade() else { return };
        let mut changes = changes.0.lock();
        changes.take_if(|queued| queued.len() > Changes::MAX_LEN);
        if let Some(queued) = &mut *changes {
            queued.extend(ids);
        }
    }

    /// Replaces the previous subscription.
    pub(crate) fn subscribe(&self) -> Arc<Changes> {
        let changes = Arc::new(Changes(Mutex::new(Some(BTreeSet::new()))));
        let previous = std::mem::replace(&mut *self.subscriber.lock(), Arc::downgrade(&changes));
        if let Some(previous) = previous.upgrade() {
            *previous.0.lock() = None;
        }
        changes
    }

    /// Locks the unsettled entries, including all that have been inserted so far.
    fn unsettled(&self) -> MutexGuard<'_, Unsettled> {
        let mut unsettled = self.unsettled.lock();
        let batches = std::mem::take(&mut *self.arrived.lock());
        unsettled.extend(batches);
        unsettled
    }

    /// Returns all batches that have been inserted so far.
    pub(crate) fn batches(&self) -> Vec<Arc<Batch>> {
        self.unsettled().batches().to_vec()
    }

    /// Copies the unsettled entries of the first accounts in `ids`.
    fn unsettled_page(&self, ids: RangeInclusive<AccountId>) -> Page<Vec<Entry>> {
        let mut accounts: Vec<(AccountId, Vec<Entry>)> = Vec::new();
        for (len, entry) in self.unsettled().range(ids).enumerate() {
            let is_full = accounts.len() == PAGE_LEN || len >= PAGE_ENTRIES;
            match accounts.last_mut() {
                Some((id, entries)) if *id == entry.account => entries.push(entry.clone()),
                _ if is_full => return Page { accounts, next: Some(entry.account) },
                _ => accounts.push((entry.account, vec![entry.clone()])),
            }
        }
        Page { accounts, next: None }
    }

    /// Drops the entries up to `through` from the result of [`Self::batches`], once the checkpoint includes them.
    pub(crate) fn evict(&self, batches: &[Arc<Batch>], through: LedgerTime) {
        let evicted = self.unsettled.lock().evict(batches.len(), through);
        self.len.fetch_sub(evicted, Relaxed);
    }

    /// Entries are read before the checkpoint. One that is settled meanwhile is then seen twice, which is harmless.
    pub(crate) fn get(&self, ids: &[AccountId]) -> Result<Vec<(AccountId, History)>> {
        let mut unsettled = self.unsettled();
        let entries: Vec<Vec<_>> = ids.iter().map(|id| unsettled.range(*id..=*id).cloned().collect()).collect();
        drop(unsettled);
        self.checkpoint.read(|snapshot| {
            let mut histories = Vec::new();
            for (id, entries) in ids.iter().zip(entries) {
                let mut history = snapshot.get(*id)?;
                if !entries.is_empty() {
                    history.add(&entries);
                }
                histories.push((*id, history));
            }
            Ok(histories)
        })
    }

    /// Reads the next accounts in `ids`, omitting those that have not changed after `since`.
    pub(crate) fn page(&self, ids: RangeInclusive<AccountId>, since: LedgerTime) -> Result<Page<History>> {
        let unsettled = self.unsettled_page(ids.clone());
        let is_unsettled = |id| unsettled.accounts.binary_search_by_key(&id, |(id, _)| *id).is_ok();
        let mut histories = BTreeMap::new();
        let mut scanned = 0;
        let next_stored = self.checkpoint.read(|snapshot| {
            snapshot.scan(ids, |row| {
                if scanned == PAGE_LEN || unsettled.next.is_some_and(|next| row.id >= next) {
                    return Ok(ControlFlow::Break(()));
                }
                scanned += 1;
                if row.modified > since || is_unsettled(row.id) {
                    histories.insert(row.id, row.decode()?);
                }
                Ok(ControlFlow::Continue(()))
            })
        })?;
        let next = unsettled.next.into_iter().chain(next_stored).min();
        for (id, entries) in unsettled.accounts.iter().filter(|(id, _)| next.is_none_or(|next| *id < next)) {
            histories.entry(*id).or_default().add(entries);
        }
        Ok(Page { accounts: histories.into_iter().collect(), next })
    }
}
