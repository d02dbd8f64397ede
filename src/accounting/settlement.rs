//! Moves entries from memory and the journal into the checkpoint.
//!
//! Any node can propose a *cut*, and all that hear of it settle the entries up to its stamp. Nodes that have received
//! the same entries then have identical checkpoints, so comparing two digests verifies all accounts. No node waits for
//! another.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_telemetry::trace::{SpanExt, names};
use tokio::time::sleep;
use tracing::{Instrument, Span, field};

use crate::checkpoint::Manifest;
use crate::entry::{AccountId, LedgerTime};
use crate::service::Accounting;
use crate::storage::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Time after a cut's stamp in which other nodes hear of it, and the entries before it arrive.
const SETTLE_DELAY: Duration = Duration::from_millis(1500);
/// A node archives only what it knows to be stable itself, and may know that a little later than the proposer.
const STABILITY_MARGIN: Duration = Duration::from_mins(1);
/// Accounts per transaction. Each may copy a page, so this bounds the space that a checkpoint needs.
const TRANSACTION_LEN: usize = 2048;
const TRANSACTION_LEN_WHEN_FULL: usize = 64;
/// Number of accounts that a sweep compacts.
const SWEEP_LEN: usize = 32_768;
/// Space that is set aside for a checkpoint on a full disk, unless that is more than an eighth of the free space.
const RESERVE_BYTES: u64 = 16 << 20;
/// A checkpoint starts when less than this is free for each unsettled entry, which takes about a quarter of it.
const FREE_BYTES_PER_ENTRY: u64 = 512;
/// Fewer entries do not start a checkpoint for lack of space, until the journal fails.
const MIN_ENTRIES_FOR_SPACE: usize = 1000;
/// Minimum number of entries for a checkpoint that only saves memory. They take about 5 MB.
const MIN_ENTRIES_FOR_MEMORY: usize = 20_000;
/// Minimum time from the last cut to a checkpoint that only saves memory.
const MIN_INTERVAL_FOR_MEMORY: Duration = Duration::from_secs(20);

/// The instructions for a checkpoint. Of two cuts, the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Cut {
    /// The entries up to this whole second are settled.
    pub(crate) through: LedgerTime,
    /// Absent from a cut that only serves to repair a difference or to save memory.
    sweep: Option<Sweep>,
}

/// Compaction of the accounts that a cut changes, and of [`SWEEP_LEN`] others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
struct Sweep {
    from: AccountId,
    /// All nodes have had the same entries up to this stamp.
    stable: LedgerTime,
    /// The proposer's time in seconds since the Unix epoch.
    now: u32,
}

/// The state of settlement.
pub(crate) struct Progress {
    /// Does not change during a checkpoint, so that other nodes can still compare it.
    pub manifest: Manifest,
    /// The greatest cut that any node has proposed.
    pub proposed: Cut,
    /// The uptime of the last sweep.
    swept_at: Duration,
    reserved_bytes: u64,
}

impl Progress {
    pub(crate) const fn new(manifest: Manifest) -> Self {
        Self { manifest, proposed: manifest.cut, swept_at: Duration::ZERO, reserved_bytes: 0 }
    }
}

impl Accounting {
    /// Proposes cuts when they are due, and writes the checkpoints of all cuts. Never returns.
    pub async fn run_checkpoints(self: Arc<Self>) {
        let this = self.clone();
        self.storage.volume.run(move || this.reserve_space()).await;
        loop {
            sleep(POLL_INTERVAL).await;
            if self.is_checkpoint_due().await {
                let stable = self.watermark().minus(STABILITY_MARGIN);
                let from = self.progress.lock().manifest.sweep_from;
                self.propose(Some(Sweep { from, stable, now: self.clock.now().wall_seconds() }));
            } else if self.is_memory_worth_a_checkpoint() {
                self.propose(None);
            }
            let Some(cut) = self.next_cut() else { continue };
            // From here on, no entry of this node can precede the cut.
            self.observe(cut.through);
            self.seal();
            let settling = self.settling.lock().await;
            let result = self.traced_checkpoint(cut).await;
            drop(settling);
            let was_failing = self.checkpoint_disk.error().is_some();
            self.checkpoint_disk.set_error(result.as_ref().err().map(|error| error.cause().to_string()));
            if let Err(error) = result {
                self.metrics.storage_errors.fetch_add(1, Relaxed);
                if !was_failing {
                    tracing::error!(event = "checkpoint_failed", %error, "cannot write the accounting checkpoint");
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Proposes a cut after which the differences between the nodes are in their checkpoints, where repair finds them.
    pub(crate) fn propose_repair(&self) {
        self.propose(None);
    }

    fn propose(&self, sweep: Option<Sweep>) {
        let through = self.now().floor();
        let mut progress = self.progress.lock();
        if progress.proposed == progress.manifest.cut && through > progress.proposed.through {
            progress.proposed = Cut { through, sweep };
        }
    }

    async fn is_checkpoint_due(&self) -> bool {
        let len = self.unsettled_len();
        let since_sweep = self.clock.uptime().saturating_sub(self.progress.lock().swept_at);
        if since_sweep >= self.options.checkpoint_interval || len >= self.options.max_unsettled / 4 {
            return true;
        }
        if len < MIN_ENTRIES_FOR_SPACE {
            return len > 0 && self.log.lock().is_failing;
        }
        let volume = self.storage.volume.clone();
        let available = self.storage.volume.run(move || volume.available()).await;
        available < len as u64 * FREE_BYTES_PER_ENTRY || self.log.lock().is_failing
    }

    /// A checkpoint rewrites at most all accounts. With as many entries, that costs little for each, and the memory of a
    /// site follows its size instead of its request rate.
    fn is_memory_worth_a_checkpoint(&self) -> bool {
        let last_cut = self.progress.lock().manifest.cut.through;
        self.unsettled_len() >= MIN_ENTRIES_FOR_MEMORY.max(self.storage.checkpoint.len())
            && self.now().since(last_cut) >= MIN_INTERVAL_FOR_MEMORY
            // A node that is catching up takes the site for smaller than it is.
            && !self.is_catching_up()
            // Nodes can agree only between cuts, so the slowest one sets the pace.
            && !self.is_anyone_at_another_cut()
    }

    fn next_cut(&self) -> Option<Cut> {
        let now = self.now();
        let progress = self.progress.lock();
        let is_urgent = self.unsettled_len() >= self.options.max_unsettled / 2;
        let is_ripe = now.since(progress.proposed.through) >= SETTLE_DELAY || is_urgent;
        (progress.proposed > progress.manifest.cut && is_ripe).then_some(progress.proposed)
    }

    async fn traced_checkpoint(self: &Arc<Self>, cut: Cut) -> Result<()> {
        let span = self.checkpoint_span(cut);
        let this = self.clone();
        let result = self.storage.volume.run(move || this.checkpoint(cut)).instrument(span.clone()).await;
        let settled = result.inspect_err(|_| span.fail("storage"))?;
        span.record("tidings.announces", settled as i64);
        span.record("tidings.accounts", self.storage.checkpoint.len() as i64);
        Ok(())
    }

    /// An idle ledger also writes checkpoints. They are traced only after a failure.
    fn checkpoint_span(&self, cut: Cut) -> Span {
        let is_idle = self.ledger.batches().iter().all(|batch| batch.split_at(cut.through).0.is_empty());
        if is_idle && self.checkpoint_disk.error().is_none() {
            return Span::none();
        }
        tracing::info_span!(
            target: names::TARGET,
            names::span::CHECKPOINT,
            tidings.announces = field::Empty,
            tidings.accounts = field::Empty,
            otel.status_code = field::Empty,
            "error.type" = field::Empty,
        )
    }

    /// Writes the checkpoint of a cut, and returns the number of entries that it has settled.
    fn checkpoint(&self, cut: Cut) -> Result<usize> {
        let is_disk_full = self.log.lock().is_failing || self.checkpoint_disk.error().is_some();
        if is_disk_full {
            // On a disk that fails for another reason, the checkpoint reports the error.
            let _ = self.storage.volume.reserve(0);
            self.progress.lock().reserved_bytes = 0;
        }
        let transaction_len = if is_disk_full { TRANSACTION_LEN_WHEN_FULL } else { TRANSACTION_LEN };
        let watermark = self.watermark();
        let sweep = cut.sweep.map(|sweep| match sweep.stable <= watermark {
            true => sweep,
            false => Sweep { stable: LedgerTime::ZERO, ..sweep },
        });
        let mark = self.log.lock().mark(cut.through);

        let settled = self.settle(cut.through, sweep, transaction_len)?;
        let sweep_from = sweep.map(|sweep| self.sweep(sweep, transaction_len)).transpose()?;
        let manifest = self.storage.checkpoint.update(self.now(), |editor| {
            editor.manifest.cut = cut;
            editor.manifest.sweep_from = sweep_from.unwrap_or(editor.manifest.sweep_from);
            Ok(())
        })?;
        {
            let mut progress = self.progress.lock();
            progress.manifest = manifest;
            if sweep.is_some() {
                progress.swept_at = self.clock.uptime();
            }
            self.log.lock().settled(&mark);
        }
        self.storage.journal.trim(mark.position)?;
        self.reserve_space();
        Ok(settled)
    }

    /// Writes the entries up to `through`, in the order of their accounts, so that many share each page. After a crash,
    /// the journal repeats some of them, which changes nothing. Returns their number.
    fn settle(&self, through: LedgerTime, sweep: Option<Sweep>, transaction_len: usize) -> Result<usize> {
        let is_anyone_missing = self.is_anyone_missing();
        let batches = self.ledger.batches();
        let settled = batches.iter().flat_map(|batch| batch.split_at(through).0);
        let mut entries: Vec<_> = settled.map(|entry| (entry.account, entry)).collect();
        let len = entries.len();
        entries.sort_unstable_by_key(|(id, _)| *id);
        let mut accounts = entries.chunk_by_mut(|(one, _), (other, _)| one == other).peekable();
        while accounts.peek().is_some() {
            self.storage.checkpoint.update(self.now(), |editor| {
                for entries in accounts.by_ref().take(transaction_len) {
                    // The order of arrival differs between nodes.
                    entries.sort_by_key(|(_, entry)| entry.stamp);
                    let (id, _) = entries[0];
                    editor.change(id, |history| {
                        self.count(history.add(entries.iter().map(|(_, entry)| *entry)), is_anyone_missing);
                        if let Some(Sweep { stable, now, .. }) = sweep {
                            history.compact(stable, now);
                        }
                    })?;
                }
                Ok(())
            })?;
        }
        self.ledger.evict(&batches, through);
        Ok(len)
    }

    /// Compacts the next accounts, and returns where to continue.
    fn sweep(&self, Sweep { from, stable, now }: Sweep, transaction_len: usize) -> Result<AccountId> {
        let mut outdated = Vec::new();
        let mut scanned = 0;
        let next = self.storage.checkpoint.read(|snapshot| {
            snapshot.scan(from..=AccountId::MAX, |row| {
                if scanned == SWEEP_LEN {
                    return Ok(ControlFlow::Break(()));
                }
                scanned += 1;
                if row.decode()?.compact(stable, now) {
                    outdated.push(row.id);
                }
                Ok(ControlFlow::Continue(()))
            })
        })?;
        for ids in outdated.chunks(transaction_len) {
            self.storage.checkpoint.update(self.now(), |editor| {
                for id in ids {
                    editor.change(*id, |history| _ = history.compact(stable, now))?;
                }
                Ok(())
            })?;
        }
        Ok(next.unwrap_or_default())
    }

    fn reserve_space(&self) {
        let volume = &self.storage.volume;
        let bytes = RESERVE_BYTES.min(volume.available() / 8);
        // Not every file system can reserve space. The journal then still starts a checkpoint before it is full.
        if bytes > self.progress.lock().reserved_bytes && volume.reserve(bytes).is_ok() {
            self.progress.lock().reserved_bytes = bytes;
        }
    }
}
