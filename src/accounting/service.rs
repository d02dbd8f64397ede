//! The write path and the queries of a node.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_cluster::link::Links;
use tidings_common::clock::Clock;
use tidings_common::disk::DiskMonitor;
use tokio::sync::{Notify, OnceCell, SetOnce, watch};
use tokio::time::{sleep, timeout};

use crate::account::{Account, Totals};
use crate::batch::{Batch, Origin, Vector, encode};
use crate::entry::{AccountId, Entry, Report, Stamp};
use crate::journal::Record;
use crate::ledger::{Changes, Ledger, Page};
use crate::replication::{self, Remotes};
use crate::storage::{Storage, StorageError};
use crate::timeline::{Timeline, Write};

/// Minimum time between two batches. Announces wait that long so that they share a disk sync and an RPC.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const MAX_BATCH_ENTRIES: usize = 8192;
/// Maximum size of the batches that wait for the disk. Beyond it, announces fail.
const MAX_UNWRITTEN_BYTES: usize = 64 << 20;
/// Maximum size of the batches that wait for a missing predecessor. Beyond it, they are dropped and fetched later.
const MAX_PARKED_BYTES: usize = 16 << 20;
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// A write that has lasted this long is stalled. Other nodes then stop waiting for this one.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Stamps of other nodes advance the local clock only if they are at most this far ahead.
const MAX_CLOCK_LEAD: Duration = Duration::from_mins(1);
pub(crate) const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 512 << 10 };

/// Tuning parameters.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Maximum time between checkpoints, while there is something to settle.
    pub checkpoint_interval: Duration,
    /// Number of unsettled entries at which the older half is settled without waiting for unreachable nodes. A quarter
    /// of it triggers a regular checkpoint, and at twice as many announces fail.
    pub max_unsettled: usize,
    /// Maximum time for which settlement waits for an unreachable node, and the journal is kept for it.
    pub retention: Duration,
}

/// Counters since startup.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Announces that another node had stored before the reply.
    pub replicated: AtomicU64,
    /// Announces that only this node had stored before the reply.
    pub local: AtomicU64,
    /// Announces that no node had stored in time.
    pub unrecorded: AtomicU64,
    /// Entries that arrived after newer ones had been settled.
    pub late: AtomicU64,
    /// Settled entries with implausible counters.
    pub flagged: AtomicU64,
    /// Ranges of entries that were skipped because no node could supply them.
    pub gaps: AtomicU64,
    /// Failed reads and writes.
    pub storage_errors: AtomicU64,
}

/// No node has stored the announce in time. It may still be counted later, which is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tracker cannot record your announce, try again later")]
pub struct Unrecorded;

/// The result of [`Accounting::record_timed`].
pub struct Recorded {
    /// The stamp of the stored announce.
    pub result: Result<Stamp, Unrecorded>,
    outcome: Option<Arc<Outcome>>,
}

impl Recorded {
    /// Returns what the announce has waited for; `None` if it was turned down because the queues were full.
    pub fn timeline(&self) -> Option<&Timeline> {
        self.outcome.as_ref()?.signal.get().filter(|timeline| !timeline.writes.is_empty())
    }
}

/// The accounts of all users, as known to one node.
pub struct Accounting {
    origin: Origin,
    pub(crate) options: Options,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) storage: Storage,
    pub(crate) ledger: Ledger,
    pub(crate) links: OnceLock<Arc<Links>>,
    pub(crate) remotes: Mutex<Remotes>,
    pub(crate) log: Mutex<Log>,
    /// Held while the checkpoint is updated or replaced.
    pub(crate) settling: tokio::sync::Mutex<()>,
    pub(crate) metrics: Metrics,
    journal_disk: DiskMonitor,
    open: Mutex<OpenBatch>,
    has_entries: Notify,
    has_records: Notify,
    /// Signals each attempt to write the journal.
    written: watch::Sender<()>,
}

/// The entries that this node has stamped but not yet sent.
#[derive(Default)]
struct OpenBatch {
    /// No later entry gets this stamp or a lower one.
    clock: Stamp,
    entries: Vec<Entry>,
    outcome: Arc<Outcome>,
}

/// Whether a batch was stored.
#[derive(Default)]
struct Outcome {
    signal: SetOnce<Timeline>,
    relayed: OnceCell<bool>,
}

impl Outcome {
    /// Only one announce waits for the signal, and wakes the others from its own thread. Waking each from the control
    /// thread would cost a system call and a context switch.
    async fn wait(&self) -> bool {
        *self.relayed.get_or_init(|| async { self.signal.wait().await.is_stored() }).await
    }
}

/// The batches that this node has, and their way to the disk.
#[derive(Default)]
pub(crate) struct Log {
    /// Covers the entries in the ledger.
    pub received: Vector,
    /// Covers the entries on disk.
    pub stored: Vector,
    /// Covers the entries in the checkpoint.
    pub settled: Vector,
    unwritten: Vec<Record>,
    unwritten_bytes: usize,
    is_failing: bool,
    /// Encoded batches whose predecessor is missing, by origin and preceding stamp.
    parked: BTreeMap<(Origin, Stamp), Vec<u8>>,
    parked_bytes: usize,
}

/// Releases the announces of a batch, as failed unless it is told otherwise.
struct Confirmation(Arc<Outcome>);

impl Drop for Confirmation {
    fn drop(&mut self) {
        let _ = self.0.signal.set(Timeline::default());
    }
}

impl Accounting {
    /// Loads the checkpoint and replays the journal, which blocks. `origin` must be a fresh random number.
    ///
    /// The caller must then run [`run_batcher`](Self::run_batcher), [`run_journal`](Self::run_journal) and
    /// [`run_checkpoints`](Self::run_checkpoints).
    ///
    /// # Errors
    /// If a database is locked, unreadable or corrupt.
    pub fn open(
        storage: Storage,
        clock: Arc<dyn Clock>,
        origin: Origin,
        options: Options,
    ) -> Result<Self, StorageError> {
        let manifest = storage.checkpoint.snapshot()?.manifest;
        let mut received = storage.journal.end()?;
        let accounting = Self {
            origin,
            options,
            clock,
            ledger: Ledger::new(storage.checkpoint.clone()),
            storage,
            links: OnceLock::new(),
            remotes: Mutex::new(Remotes::new(manifest.watermarks)),
            log: Mutex::default(),
            settling: tokio::sync::Mutex::default(),
            metrics: Metrics::default(),
            journal_disk: DiskMonitor::default(),
            open: Mutex::default(),
            has_entries: Notify::new(),
            has_records: Notify::new(),
            written: watch::Sender::new(()),
        };
        accounting.replay(manifest.settled.clone(), &received)?;
        received.merge(&manifest.settled);
        received.iter().for_each(|(_, stamp)| accounting.observe(stamp));
        *accounting.log.lock() =
            Log { stored: received.clone(), received, settled: manifest.settled, ..Log::default() };
        Ok(accounting)
    }

    /// Loads the journal's entries between two vectors into the ledger, skipping gaps.
    pub(crate) fn replay(&self, mut from: Vector, to: &Vector) -> Result<(), StorageError> {
        while !from.covers(to) {
            let excerpt = self.storage.journal.read(&from, to, PAGE_BYTES)?;
            for record in excerpt.records {
                self.ledger.insert(Batch::decode(&record.bytes).ok_or_else(StorageError::corrupted)?);
                from.advance(record.origin, record.last);
            }
            from.merge(&excerpt.gaps);
        }
        Ok(())
    }

    /// Stamps an announce and waits until it is stored: by another node or, if none responds, by this one.
    ///
    /// `report.echo` must be authentic, because it advances the clock.
    ///
    /// # Errors
    /// If no node has stored it in time, or the queues are full.
    pub async fn record(&self, account: AccountId, report: Report) -> Result<Stamp, Unrecorded> {
        self.record_timed(account, report).await.result
    }

    /// Like [`record`](Self::record), but also tells what the announce has waited for.
    pub async fn record_timed(&self, account: AccountId, report: Report) -> Recorded {
        let now = self.now();
        let (stamp, outcome) = {
            let mut open = self.open.lock();
            if open.entries.len() >= MAX_BATCH_ENTRIES {
                self.metrics.unrecorded.fetch_add(1, Relaxed);
                return Recorded { result: Err(Unrecorded), outcome: None };
            }
            let echo = report.echo.filter(|echo| echo.since(now) <= MAX_CLOCK_LEAD).unwrap_or_default();
            let stamp = now.max(Stamp(open.clock.max(echo).0 + 1));
            open.clock = stamp;
            open.entries.push(Entry { account, stamp, report });
            if open.entries.len() == 1 {
                self.has_entries.notify_one();
            }
            (stamp, open.outcome.clone())
        };
        let result = if outcome.wait().await { Ok(stamp) } else { Err(Unrecorded) };
        Recorded { result, outcome: Some(outcome) }
    }

    /// Groups new entries into batches, and sends them to the journal and to all other nodes. Never returns.
    pub async fn run_batcher(self: Arc<Self>) {
        loop {
            self.has_entries.notified().await;
            self.seal();
            sleep(BATCH_INTERVAL).await;
        }
    }

    /// Closes the open batch. Returns a stamp up to which [`Log::received`] now covers all entries of this node.
    pub(crate) fn seal(self: &Arc<Self>) -> Stamp {
        // The log is locked first, so that batches enter it in order.
        let (mut log, now) = (self.log.lock(), self.now());
        let mut open = self.open.lock();
        let clock = open.clock.max(now);
        let OpenBatch { mut entries, outcome, .. } =
            std::mem::replace(&mut *open, OpenBatch { clock, ..OpenBatch::default() });
        drop(open);
        entries.shrink_to_fit();
        let (confirmation, len) = (Confirmation(outcome), entries.len() as u64);
        if len == 0 || self.is_filled_to(&log, 4) {
            self.metrics.unrecorded.fetch_add(len, Relaxed);
            return clock;
        }
        let batch = Batch { origin: self.origin, after: log.received.get(self.origin), entries };
        let (bytes, last) = (encode(&batch), batch.last());
        self.append(&mut log, batch, bytes.clone());
        drop(log);

        let sealed = self.clock.uptime();
        let pushed = replication::push(self.links.get(), bytes, self.clock.clone());
        let this = self.clone();
        tokio::spawn(async move {
            let mut timeline = Timeline { sealed, writes: pushed.await };
            let mut counter = &this.metrics.replicated;
            if !timeline.is_stored() {
                timeline.writes.push(this.local_write(last).await);
                counter = if timeline.is_stored() { &this.metrics.local } else { &this.metrics.unrecorded };
            }
            counter.fetch_add(len, Relaxed);
            let _ = confirmation.0.signal.set(timeline);
        });
        clock
    }

    /// Waits for this node's entries up to `stamp` to reach its own disk.
    async fn local_write(&self, stamp: Stamp) -> Write {
        let began = self.clock.uptime();
        let error = match self.wait_until_stored(self.origin, stamp).await {
            true => None,
            false if self.log.lock().is_failing => Some("write_failed"),
            false => Some("timeout"),
        };
        Write { node: None, during: began..self.clock.uptime(), error }
    }

    /// Whether either queue has reached this many quarters of its bound.
    fn is_filled_to(&self, log: &Log, quarters: usize) -> bool {
        log.unwritten_bytes >= MAX_UNWRITTEN_BYTES / 4 * quarters
            || self.ledger.unsettled_len() >= self.options.max_unsettled * quarters / 2
    }

    /// Returns whether storage is so far behind that this node takes no entries from others. Those can be fetched
    /// later, so the remaining room is kept for its own.
    pub fn is_backlogged(&self) -> bool {
        self.is_filled_to(&self.log.lock(), 3)
    }

    fn append(&self, log: &mut Log, batch: Batch, bytes: Vec<u8>) {
        log.unwritten_bytes += bytes.len();
        log.unwritten.push(Record::new(&batch, bytes));
        log.received.advance(batch.origin, batch.last());
        self.ledger.insert(batch);
        self.has_records.notify_one();
    }

    /// Accepts a batch from another node. A duplicate is ignored, and one that follows a gap waits for it to close.
    pub(crate) fn receive(&self, batch: Batch, bytes: Vec<u8>) {
        let (mut log, origin) = (self.log.lock(), batch.origin);
        if batch.after > log.received.get(origin) {
            if log.parked_bytes > MAX_PARKED_BYTES {
                (log.parked, log.parked_bytes) = Default::default();
            }
            log.parked_bytes += bytes.len();
            log.parked.insert((origin, batch.after), bytes);
            return;
        }
        let horizon = log.settled.max_stamp();
        let mut next = Some((batch, bytes));
        while let Some((batch, bytes)) = next.filter(|_| !self.is_filled_to(&log, 3)) {
            if batch.last() > log.received.get(origin) {
                let is_late = |entry: &&Entry| entry.stamp > log.received.get(origin) && entry.stamp <= horizon;
                self.metrics.late.fetch_add(batch.entries.iter().filter(is_late).count() as u64, Relaxed);
                self.observe(batch.last());
                self.append(&mut log, batch, bytes);
            }
            let ready = (origin, Stamp(0))..=(origin, log.received.get(origin));
            let parked = log.parked.extract_if(ready, |_, _| true).next().map(|(_, bytes)| bytes);
            log.parked_bytes -= parked.as_ref().map_or(0, Vec::len);
            next = parked.and_then(|bytes| Some((Batch::decode(&bytes)?, bytes)));
        }
    }

    /// Orders later local entries after a stamp of another node, even if that node's clock is ahead.
    fn observe(&self, stamp: Stamp) {
        if stamp.since(self.now()) <= MAX_CLOCK_LEAD {
            let mut open = self.open.lock();
            open.clock = open.clock.max(stamp);
        }
    }

    /// Returns whether an origin's entries up to `stamp` have reached the disk in time.
    pub(crate) async fn wait_until_stored(&self, origin: Origin, stamp: Stamp) -> bool {
        let is_stored = || self.log.lock().stored.get(origin) >= stamp;
        let mut written = self.written.subscribe();
        let _ = timeout(WRITE_TIMEOUT, written.wait_for(|()| is_stored() || self.log.lock().is_failing)).await;
        is_stored()
    }

    /// Writes received batches to the journal. While that fails, they stay in memory. Never returns.
    pub async fn run_journal(self: Arc<Self>) {
        loop {
            if self.log.lock().unwritten.is_empty() {
                self.has_records.notified().await;
                continue;
            }
            let this = self.clone();
            let is_written = self.storage.run(move || this.write_journal()).await;
            self.written.send_replace(());
            sleep(if is_written { BATCH_INTERVAL / 4 } else { WRITE_RETRY_DELAY }).await;
        }
    }

    fn write_journal(&self) -> bool {
        let mut records = std::mem::take(&mut self.log.lock().unwritten);
        self.journal_disk.begin(self.clock.uptime());
        let result = self.storage.journal.append(&records);
        self.journal_disk.end(self.clock.uptime());
        self.journal_disk.set_error(result.as_ref().err().map(|error| error.cause().to_string()));
        let mut log = self.log.lock();
        let was_failing = std::mem::replace(&mut log.is_failing, result.is_err());
        if let Err(error) = &result {
            records.append(&mut log.unwritten);
            log.unwritten = records;
            self.metrics.storage_errors.fetch_add(1, Relaxed);
            if !was_failing {
                tracing::error!(event = "journal_failed", %error, "cannot write the accounting journal; retrying");
            }
            return false;
        }
        for record in records {
            log.stored.advance(record.origin, record.last);
            log.unwritten_bytes -= record.bytes.len();
        }
        if was_failing {
            tracing::info!(event = "journal_recovered", "the accounting journal is writable again");
        }
        true
    }

    /// Waits briefly until all received entries are on disk. Call it before shutdown.
    pub async fn flush(self: &Arc<Self>) {
        self.seal();
        let (received, mut written) = (self.log.lock().received.clone(), self.written.subscribe());
        let _ = timeout(WRITE_TIMEOUT, written.wait_for(|()| self.log.lock().stored.covers(&received))).await;
    }

    /// Returns the wall-clock time.
    pub fn now(&self) -> Stamp {
        Stamp::from_millis(self.clock.now().wall_millis)
    }

    /// Returns the state of the writes to the journal.
    pub fn journal_disk(&self) -> &DiskMonitor {
        &self.journal_disk
    }

    /// Whether a write to the journal has been in progress for a second.
    pub(crate) fn is_stalled(&self) -> bool {
        self.journal_disk.current(self.clock.uptime()) >= STALL_THRESHOLD
    }

    /// Returns the counters.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the number of entries in memory.
    pub fn unsettled_len(&self) -> usize {
        self.ledger.unsettled_len()
    }

    /// Returns the origin whose entries end first, or `None` if there are no entries. It identifies this ledger,
    /// because a cluster that has lost all of its data no longer [knows](Self::knows) it.
    pub fn oldest_origin(&self) -> Option<Origin> {
        self.log.lock().stored.iter().min_by_key(|(_, stamp)| *stamp).map(|(origin, _)| origin)
    }

    /// Returns whether this node has any entry of `origin`.
    pub fn knows(&self, origin: Origin) -> bool {
        self.log.lock().received.get(origin) > Stamp(0)
    }

    /// Subscribes to changed accounts, which ends the previous subscription.
    pub fn subscribe(&self) -> Arc<Changes> {
        self.ledger.subscribe()
    }

    /// Reads the given accounts. An unknown one is empty.
    ///
    /// # Errors
    /// If the checkpoint is unreadable.
    pub async fn accounts(self: &Arc<Self>, ids: Vec<AccountId>) -> Result<Vec<(AccountId, Account)>, StorageError> {
        self.query(move |ledger| ledger.get(&ids)).await
    }

    /// Reads up to about 2,000 accounts from the start of `ids`. Those without a change after `since` may be omitted.
    ///
    /// # Errors
    /// If the checkpoint is unreadable.
    pub async fn page(self: &Arc<Self>, ids: RangeInclusive<AccountId>, since: Stamp) -> Result<Page, StorageError> {
        self.query(move |ledger| ledger.page(ids, since)).await
    }

    /// Sums the accounts of each user in `users`. Users without accounts are omitted.
    ///
    /// # Errors
    /// If the checkpoint is unreadable.
    pub async fn user_totals(
        self: &Arc<Self>,
        users: RangeInclusive<u32>,
    ) -> Result<BTreeMap<u32, Totals>, StorageError> {
        let (mut totals, end) = (BTreeMap::<_, Totals>::new(), AccountId { user: *users.end(), torrent: u64::MAX });
        let mut next = Some(AccountId { user: *users.start(), torrent: 0 }).filter(|start| *start <= end);
        while let Some(from) = next {
            let page = self.page(from..=end, Stamp(0)).await?;
            page.accounts.iter().for_each(|(id, account)| totals.entry(id.user).or_default().add(&account.totals));
            next = page.next;
        }
        Ok(totals)
    }

    async fn query<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Ledger) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let this = self.clone();
        let result = self.storage.run(move || read(&this.ledger)).await;
        result.inspect_err(|_| _ = self.metrics.storage_errors.fetch_add(1, Relaxed))
    }
}
