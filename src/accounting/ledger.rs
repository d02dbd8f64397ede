//! The current state of all accounts: the checkpoint, plus the unsettled entries in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::account::Account;
use crate::batch::{Batch, Origin, Vector};
use crate::checkpoint::{Checkpoint, Editor, Manifest};
use crate::entry::{AccountId, Entry, Report, Stamp};
use crate::storage::{Result, decode};

/// Number of entries that are processed per lock, so that a checkpoint does not delay queries.
const CHUNK_LEN: usize = 1024;
/// Minimum number of accounts that each checkpoint checks for expired client details.
const SWEEP_LEN: usize = 32_768;

/// Orders the entries of an account identically on all nodes.
type EntryKey = (AccountId, Stamp, Origin);
type Entries = Vec<(EntryKey, Report)>;

/// A page of accounts, in the order of their keys.
#[derive(Debug, Default)]
pub struct Page {
    /// May be empty even if there is a next page.
    pub accounts: Vec<(AccountId, Account)>,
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
    /// New entries, which the next reader indexes. Indexing many at once is cheaper, and writers never wait for readers.
    unindexed: Mutex<Vec<Batch>>,
    /// May also contain settled entries, which readers skip.
    indexed: Mutex<BTreeMap<EntryKey, Report>>,
    /// Number of entries in both.
    len: AtomicUsize,
    subscriber: Mutex<Weak<Changes>>,
}

fn entry_keys(ids: RangeInclusive<AccountId>) -> RangeInclusive<EntryKey> {
    (*ids.start(), Stamp(0), 0)..=(*ids.end(), Stamp(u64::MAX), u64::MAX)
}

/// Copies about [`CHUNK_LEN`] entries without splitting an account. Also returns the first account that was left out.
fn chunk(unsettled: &BTreeMap<EntryKey, Report>, ids: RangeInclusive<AccountId>) -> (Entries, Option<AccountId>) {
    let mut entries = Entries::new();
    for (key, report) in unsettled.range(entry_keys(ids)) {
        if entries.len() >= CHUNK_LEN && entries.last().is_some_and(|(last, _)| last.0 != key.0) {
            return (entries, Some(key.0));
        }
        entries.push((*key, report.clone()));
    }
    (entries, None)
}

fn covers(vector: &Vector, (_, stamp, origin): &EntryKey) -> bool {
    *stamp <= vector.get(*origin)
}

impl Ledger {
    pub(crate) fn new(checkpoint: Arc<Checkpoint>) -> Self {
        Self {
            checkpoint,
            unindexed: Mutex::default(),
            indexed: Mutex::default(),
            len: AtomicUsize::new(0),
            subscriber: Mutex::default(),
        }
    }

    pub(crate) fn unsettled_len(&self) -> usize {
        self.len.load(Relaxed)
    }

    pub(crate) fn insert(&self, batch: Batch) {
        // Locked first, so that a subscriber that reads a changed account finds the change.
        let mut unindexed = self.unindexed.lock();
        if let Some(changes) = self.subscriber.lock().upgrade() {
            let mut changes = changes.0.lock();
            changes.take_if(|ids| ids.len() > Changes::MAX_LEN);
            changes.iter_mut().for_each(|ids| ids.extend(batch.entries.iter().map(|entry| entry.account)));
        }
        self.len.fetch_add(batch.entries.len(), Relaxed);
        unindexed.push(batch);
    }

    /// Locks the unsettled entries, including all that have been inserted so far.
    fn unsettled(&self) -> MutexGuard<'_, BTreeMap<EntryKey, Report>> {
        let mut indexed = self.indexed.lock();
        let batches = std::mem::take(&mut *self.unindexed.lock());
        let mut entries = Entries::with_capacity(batches.iter().map(|batch| batch.entries.len()).sum());
        for Batch { origin, entries: batch, .. } in batches {
            entries
                .extend(batch.into_iter().map(|Entry { account, stamp, report }| ((account, stamp, origin), report)));
        }
        entries.sort_unstable_by_key(|(key, _)| *key);
        let with_duplicates = indexed.len() + entries.len();
        // `append` rebuilds the whole tree, but with full nodes and without searches.
        if entries.len() > indexed.len() {
            indexed.append(&mut BTreeMap::from_iter(entries));
        } else {
            indexed.extend(entries);
        }
        self.len.fetch_sub(with_duplicates - indexed.len(), Relaxed);
        indexed
    }

    /// Replaces the previous subscription.
    pub(crate) fn subscribe(&self) -> Arc<Changes> {
        let changes = Arc::new(Changes(Mutex::new(Some(BTreeSet::new()))));
        self.cancel_subscription();
        *self.subscriber.lock() = Arc::downgrade(&changes);
        changes
    }

    pub(crate) fn cancel_subscription(&self) {
        self.subscriber.lock().upgrade().inspect(|changes| *changes.0.lock() = None);
    }

    pub(crate) fn get(&self, ids: &[AccountId]) -> Result<Vec<(AccountId, Account)>> {
        self.checkpoint.read(
            || self.unsettled(),
            |unsettled, snapshot| {
                let entries: Vec<_> = ids.iter().map(|id| chunk(&unsettled, *id..=*id).0).collect();
                drop(unsettled);
                let fold = |(id, entries): (&AccountId, Entries)| {
                    let mut account = snapshot.get(*id)?;
                    let entries = entries.iter().filter(|(key, _)| !covers(&snapshot.manifest.settled, key));
                    entries.for_each(|(key, report)| account.apply(key.1, report));
                    Ok((*id, account))
                };
                ids.iter().zip(entries).map(fold).collect()
            },
        )
    }

    /// Reads the next accounts in `ids`, omitting those that have not changed after `since`.
    pub(crate) fn page(&self, ids: RangeInclusive<AccountId>, since: Stamp) -> Result<Page> {
        self.checkpoint.read(
            || self.unsettled(),
            |unsettled, snapshot| {
                let (mut entries, next_entry) = chunk(&unsettled, ids.clone());
                drop(unsettled);
                let rows = snapshot.rows(ids, CHUNK_LEN + 1)?;
                let next = next_entry.into_iter().chain(rows.get(CHUNK_LEN).map(|row| row.id)).min();
                let is_in_page = |id: AccountId| next.is_none_or(|next| id < next);
                entries.retain(|(key, _)| is_in_page(key.0) && !covers(&snapshot.manifest.settled, key));

                let mut accounts = BTreeMap::<_, Account>::new();
                for row in rows.iter().filter(|row| is_in_page(row.id)) {
                    if row.modified > since || entries.binary_search_by_key(&row.id, |(key, _)| key.0).is_ok() {
                        accounts.insert(row.id, decode(&row.account)?);
                    }
                }
                entries.iter().for_each(|(key, report)| accounts.entry(key.0).or_default().apply(key.1, report));
                Ok(Page { accounts: accounts.into_iter().collect(), next })
            },
        )
    }

    /// Estimates the median stamp of the unsettled entries.
    pub(crate) fn median_stamp(&self) -> Stamp {
        let (mut samples, mut next) = (Vec::new(), Some(AccountId::default()));
        while let Some(from) = next {
            let entries;
            (entries, next) = chunk(&self.unsettled(), from..=AccountId::MAX);
            samples.extend(entries.iter().step_by(16).map(|(key, _)| key.1));
        }
        samples.sort_unstable();
        samples.get(samples.len() / 2).copied().unwrap_or_default()
    }

    /// Folds the entries that `manifest` covers and `previous` does not into the checkpoint. Returns how many of them
    /// were flagged.
    pub(crate) fn settle(&self, previous: &Vector, mut manifest: Manifest, now: Stamp) -> Result<u64> {
        let (settled, mut flagged) = (manifest.settled.clone(), 0);
        self.checkpoint.update(|editor| {
            let mut next = Some(AccountId::default());
            while let Some(from) = next {
                let mut entries;
                (entries, next) = chunk(&self.unsettled(), from..=AccountId::MAX);
                entries.retain(|(key, _)| covers(&settled, key) && !covers(previous, key));
                for entries in entries.chunk_by(|a, b| a.0.0 == b.0.0) {
                    let id = entries[0].0.0;
                    let mut account = editor.get(id)?;
                    let flagged_before = account.totals.flagged;
                    entries.iter().for_each(|(key, report)| account.apply(key.1, report));
                    flagged += account.totals.flagged - flagged_before;
                    editor.put(id, now, &account)?;
                }
            }
            manifest.sweep_from = forget_clients(editor, manifest.sweep_from, now)?;
            Ok(manifest)
        })?;
        self.evict(&settled);
        Ok(flagged)
    }

    /// Drops the entries that the stored checkpoint includes.
    pub(crate) fn evict(&self, settled: &Vector) {
        let mut next = Some((AccountId::default(), Stamp(0), 0));
        while let Some(from) = next {
            let mut unsettled = self.unsettled();
            next = unsettled.range(from..).nth(CHUNK_LEN).map(|(key, _)| *key);
            let to = next.unwrap_or((AccountId::MAX, Stamp(u64::MAX), u64::MAX));
            self.len.fetch_sub(unsettled.extract_if(from..=to, |key, _| covers(settled, key)).count(), Relaxed);
        }
    }
}

/// Erases expired client details from the next accounts, and returns where to continue.
fn forget_clients(editor: &mut Editor<'_>, from: AccountId, now: Stamp) -> Result<AccountId> {
    let mut rows = editor.rows(from, SWEEP_LEN + 1)?;
    let next = if rows.len() > SWEEP_LEN { rows.pop().map(|row| row.id) } else { None };
    for row in rows {
        let mut account: Account = decode(&row.account)?;
        if account.forget_clients(now) {
            editor.put(row.id, row.modified, &account)?;
        }
    }
    Ok(next.unwrap_or_default())
}
