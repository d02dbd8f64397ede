//! Decides when to propose a checkpoint, and runs the task that writes it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ractor::ActorRef;
use tidings_common::clock::Uptime;
use tidings_telemetry::trace::{SpanExt, names};
use tracing::{Instrument, Span, field};

use super::log::Mark;
use super::{Ledger, Message, Shared};
use crate::entry::LedgerTime;
use crate::storage::Result;
use crate::storage::accounts::Accounts;
use crate::storage::checkpoint_writer::{CheckpointRequest, HistoryCompaction};
use crate::timing::{CHECKPOINT_TIME, DELIVERY_TIME, REPAIR_TIME, SILENCE, TICK};

/// Accounts per step. Queries wait for one step at most.
const STEP_LEN: usize = 2048;
const STEP_LEN_WHEN_FULL: usize = 64;
/// A checkpoint starts when less than this is free for each unsettled entry, which takes about a quarter of it.
const FREE_BYTES_PER_ENTRY: u64 = 512;
/// Fewer entries do not start a checkpoint for lack of space, until the journal fails.
const MIN_ENTRIES_FOR_SPACE: usize = 1000;
/// Minimum number of entries for a checkpoint that only saves memory. They take about 5 MB.
const MIN_ENTRIES_FOR_MEMORY: usize = 20_000;

/// This node's progress in writing checkpoints.
pub(super) struct Checkpoints {
    /// The greatest request that any node has proposed.
    pub proposed: CheckpointRequest,
    /// The free space as last measured.
    pub free_bytes: u64,
    phase: Phase,
    /// The uptime of the last compaction.
    compacted_at: Uptime,
    journal: JournalHealth,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No checkpoint starts before this uptime.
    Idle {
        until: Uptime,
    },
    Running(CheckpointRequest),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum JournalHealth {
    Intact,
    /// Some entries may be only in memory, until the next checkpoint.
    Damaged,
    /// A checkpoint has followed the damage, which the scrub has yet to confirm.
    Replaced,
}

impl Checkpoints {
    pub(super) const fn new(request: CheckpointRequest, is_journal_damaged: bool) -> Self {
        Self {
            proposed: request,
            free_bytes: u64::MAX,
            phase: Phase::Idle { until: Uptime::ZERO },
            compacted_at: Uptime::ZERO,
            journal: if is_journal_damaged { JournalHealth::Replaced } else { JournalHealth::Intact },
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(_))
    }
}

/// What a task needs to write a checkpoint.
#[derive(Clone, Copy)]
struct Order {
    request: CheckpointRequest,
    compaction: Option<HistoryCompaction>,
    /// The checkpoint includes the journal up to this position.
    position: u64,
    is_disk_full: bool,
    is_anyone_missing: bool,
}

impl Ledger {
    pub(super) fn propose_if_due(&mut self, myself: &ActorRef<Message>) {
        if self.unsettled >= MIN_ENTRIES_FOR_SPACE && !self.checkpoints.is_running() && self.ticks.is_multiple_of(2) {
            self.measure_space(myself);
        }
        if self.is_compaction_due() {
            // A node archives only what it knows to be stable itself, and may know that later than the proposer.
            let stable = self.watermark().minus(CHECKPOINT_TIME);
            let now = self.shared.clock.now().wall_seconds();
            self.propose(Some(HistoryCompaction { from: self.summary.manifest.compact_from, stable, now }));
        } else if self.is_memory_worth_a_checkpoint() || self.checkpoints.journal == JournalHealth::Damaged {
            self.propose(None);
        }
    }

    /// Proposes a checkpoint, unless an earlier one has not been written yet.
    pub(super) fn propose(&mut self, compaction: Option<HistoryCompaction>) {
        let up_to = self.now().floor();
        let proposed = &mut self.checkpoints.proposed;
        if *proposed == self.summary.manifest.written && up_to > proposed.up_to {
            *proposed = CheckpointRequest { up_to, compaction };
        }
    }

    fn is_compaction_due(&self) -> bool {
        let since_compaction = self.uptime().duration_since(self.checkpoints.compacted_at);
        let lacks_space = self.unsettled >= MIN_ENTRIES_FOR_SPACE
            && self.checkpoints.free_bytes < self.unsettled as u64 * FREE_BYTES_PER_ENTRY;
        since_compaction >= self.options.checkpoint_interval
            || self.unsettled >= self.options.max_unsettled / 4
            || lacks_space
            || (self.unsettled > 0 && self.writer.is_failing())
    }

    /// Returns true if there are enough unsettled entries to write a checkpoint just to free their memory.
    ///
    /// A checkpoint rewrites each account at most once, so it is cheap per entry once there are as many entries as
    /// accounts. Memory use then follows the number of accounts instead of the request rate.
    fn is_memory_worth_a_checkpoint(&self) -> bool {
        let uptime = self.uptime();
        self.unsettled >= MIN_ENTRIES_FOR_MEMORY.max(self.summary.len)
            && self.now().since(self.summary.manifest.written.up_to) >= REPAIR_TIME + SILENCE
            // A node that is catching up underestimates the number of accounts.
            && self.summary.completeness.is_complete()
            && !self.remotes.is_any_ahead(&[], uptime)
            // Nodes can agree only between checkpoints, so the slowest one sets the pace.
            && !self.remotes.is_any_at_another_request(uptime)
    }

    /// Records the result of scrubbing the journal. All its entries are also in memory, so a checkpoint repairs damage.
    pub(super) fn note_journal_damage(&mut self, damage: Option<PathBuf>) {
        let Some(path) = damage else {
            self.checkpoints.journal = JournalHealth::Intact;
            return;
        };
        if self.checkpoints.journal == JournalHealth::Intact {
            self.shared.metrics.damaged.fetch_add(1, Relaxed);
            tracing::warn!(event = "damage_found", path = %path.display(), "a file is damaged; no account is affected");
        }
        self.checkpoints.journal = JournalHealth::Damaged;
    }

    /// Returns the stamp up to which this node is known to have the entries of all nodes.
    pub(super) fn watermark(&self) -> LedgerTime {
        if self.summary.completeness.is_complete() { self.remotes.watermark(self.now()) } else { LedgerTime::ZERO }
    }

    pub(super) fn is_anyone_missing(&self) -> bool {
        self.now().since(self.watermark()) > REPAIR_TIME
    }

    pub(super) fn start_checkpoint(&mut self, myself: &ActorRef<Message>) {
        let request = self.checkpoints.proposed;
        let is_idle = matches!(self.checkpoints.phase, Phase::Idle { until } if self.uptime() >= until);
        // Wait for the request to reach the other nodes, and for their earlier entries to arrive. The wait is a little
        // shorter than the lag of the checksums, so that the checkpoint is written before nodes compare those entries.
        let is_ripe = self.now().since(request.up_to) >= DELIVERY_TIME - 2 * TICK;
        let is_urgent = self.unsettled >= self.options.max_unsettled / 2;
        if request <= self.summary.manifest.written || !is_idle || !(is_ripe || is_urgent) {
            return;
        }
        // Advance the clock, so that this node stamps no further entry that the checkpoint should have included.
        self.shared.intake.observe(request.up_to);
        self.seal(myself);
        let watermark = self.watermark();
        let limit = |compaction: HistoryCompaction| match compaction.stable <= watermark {
            true => compaction,
            false => HistoryCompaction { stable: LedgerTime::ZERO, ..compaction },
        };
        let mark = self.log.mark(request.up_to);
        let has_failed = self.shared.metrics.checkpoint_disk.error().is_some();
        let order = Order {
            request,
            compaction: request.compaction.map(limit),
            position: mark.position,
            is_disk_full: self.writer.is_failing() || has_failed,
            is_anyone_missing: self.is_anyone_missing(),
        };
        // An idle ledger also writes checkpoints. They are traced only after a failure.
        let span = if self.log.has_entries_through(request.up_to) || has_failed { span() } else { Span::none() };
        let shared = self.shared.clone();
        self.checkpoints.phase = Phase::Running(request);
        self.spawn(myself, async move {
            let result = write(&shared, order).instrument(span.clone()).await;
            match &result {
                Ok(settled) => {
                    span.record(names::key::ANNOUNCES, *settled as i64);
                    span.record(names::key::ACCOUNTS, shared.summary.borrow().len as i64);
                }
                Err(_) => span.fail("storage"),
            }
            Message::Checkpointed { mark, result }
        });
    }

    pub(super) fn finish_checkpoint(&mut self, mark: &Mark, result: Result<usize>) {
        let uptime = self.uptime();
        let metrics = &self.shared.metrics;
        let was_failing = metrics.checkpoint_disk.error().is_some();
        metrics.checkpoint_disk.set_error(result.as_ref().err().map(ToString::to_string));
        let settled = match result {
            Ok(settled) => settled,
            Err(error) => {
                metrics.storage_errors.fetch_add(1, Relaxed);
                if !was_failing {
                    tracing::error!(event = "checkpoint_failed", %error, "cannot write the accounting checkpoint");
                }
                self.checkpoints.phase = Phase::Idle { until: uptime + SILENCE };
                return;
            }
        };
        if matches!(self.checkpoints.phase, Phase::Running(CheckpointRequest { compaction: Some(_), .. })) {
            self.checkpoints.compacted_at = uptime;
        }
        if self.checkpoints.journal == JournalHealth::Damaged {
            self.checkpoints.journal = JournalHealth::Replaced;
        }
        self.checkpoints.phase = Phase::Idle { until: uptime };
        self.checkpoints.free_bytes = u64::MAX;
        self.unsettled -= settled;
        self.log.settled(mark);
        self.writer.advance(mark.position);
        self.follow_checkpoint();
    }
}

fn span() -> Span {
    tracing::info_span!(
        target: names::TARGET,
        names::span::CHECKPOINT,
        { names::key::ANNOUNCES } = field::Empty,
        { names::key::ACCOUNTS } = field::Empty,
        otel.status_code = field::Empty,
        "error.type" = field::Empty,
    )
}

/// Writes a checkpoint, and returns the number of entries that it has settled.
async fn write(shared: &Arc<Shared>, order: Order) -> Result<usize> {
    if order.is_disk_full {
        shared.release_space().await;
    }
    let step_len = if order.is_disk_full { STEP_LEN_WHEN_FULL } else { STEP_LEN };
    let mut writer =
        shared.accounts.run(move |accounts| accounts.begin_checkpoint(order.request, order.compaction)).await;
    while !writer.is_done() {
        let now = shared.intake.now();
        let counter = shared.clone();
        let step = move |accounts: &mut Accounts| {
            let count = |losses| counter.metrics.count(losses, order.is_anyone_missing);
            accounts.settle(&mut writer, step_len, now, count).map(|()| writer)
        };
        writer = shared.accounts.run(step).await?;
        shared.compact().await;
    }
    let settled = writer.entries();
    shared.accounts.run(move |accounts| accounts.finish_checkpoint(&writer)).await?;
    // The checkpoint is complete without that. The next one tries again, and the journal reports a failing disk.
    if let Err(error) = shared.journal.run(move |journal| journal.trim(order.position, order.request.up_to)).await {
        tracing::debug!(event = "journal_trim_failed", %error, "cannot trim the accounting journal");
    }
    shared.compact().await;
    shared.reserve_space().await;
    Ok(settled)
}
