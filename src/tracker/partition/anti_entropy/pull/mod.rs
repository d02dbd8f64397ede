//! Synchronises the local copy of a partition from a remote copy. Used for joins, catch-up after a restart, and repair
//! of missed deltas.
//!
//! 1. Compare digests to find the windows of stamps in which the copies differ.
//! 2. Fetch the windows in which they have little in common, such as the time of an outage.
//! 3. Reconcile the other windows and the completed counts with sketches.
//!
//! A pull is one-way; the remote copy is repaired by its own pulls. The source may keep changing, because later changes
//! arrive as deltas.

mod compare;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_bytes::ByteBuf;
use tidings_cluster::link::LinkError;
use tidings_cluster::rpc::{BUCKETS, PullReply, PullRequest, RejectReason, Selection, Window};
use tidings_common::clock::Uptime;
use tidings_common::faults;
use tidings_swarm::{EPOCH_MILLIS, mix};
use tidings_telemetry::trace::{SpanExt, names};
use tracing::{Instrument, Span, field};

use self::compare::Comparison;
use super::digest;
use super::scan::{LocalCopy, OwnerUnavailable};
use crate::partition::anti_entropy::sketch::{self, Sketch};
use crate::partition::anti_entropy::source::MERGE_STEP;
use crate::partition::merge::{self, MergeCounts};
use crate::partition::record_codec::{CheckedBatch, RecordBatch};

/// Younger records are not compared, because they may still be in flight.
const LAG_MILLIS: u64 = 3_000;

/// Records this close to expiry, or within a tenth of a short TTL, are not compared: copies expire at different times.
const EXPIRY_MARGIN_MILLIS: u64 = 60_000;

/// Maximum chunks per fetch; far more than any partition needs.
const MAX_CHUNKS: u64 = 1 << 20;

/// Larger differences are reconciled in several groups of buckets, which keeps messages near the size of a chunk.
const PREFERRED_CAPACITY: usize = 4_096;

/// Capacity added to a sketch for changes in flight.
const SPARE_CAPACITY: usize = 16;

/// Error returned by [`pull`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
// These names are the values of the span attribute `error.type`.
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum PullError {
    #[error("remote node is unreachable: {0}")]
    Unreachable(String),
    #[error("remote node rejected the request: {0}")]
    Refused(#[from] RejectReason),
    /// The source has not learnt the new placement yet, or is stopping. The pull will be repeated.
    #[error("remote node declined the request: {0}")]
    Declined(LinkError),
    #[error("malformed reply from remote node")]
    Malformed,
    #[error(transparent)]
    Overloaded(#[from] OwnerUnavailable),
    /// A repair would compete with queued deltas, and fetch the records that they carry.
    #[error("replication is backlogged")]
    Backlogged,
    #[error("pull timed out")]
    #[strum(serialize = "timeout")]
    TimedOut,
}

impl PullError {
    /// Records the error on the span of a pull, which must declare the fields `tidings.refusal`, `otel.status_code` and
    /// `error.type`. A pull that is merely put off has not failed.
    pub(crate) fn record(&self, span: &Span) {
        match self {
            Self::Declined(_) | Self::Backlogged => _ = span.record(names::key::REFUSAL, field::display(self)),
            _ => span.fail(self.into_str()),
        }
    }
}

/// The source of a pull.
pub trait RemoteCopy: Sync {
    /// Sends a request, with a timeout.
    fn call(&self, request: PullRequest) -> impl Future<Output = Result<Response, PullError>> + Send;
}

/// The result of [`RemoteCopy::call`].
#[derive(Debug)]
pub struct Response {
    pub reply: PullReply,
    /// One of the two nodes has a backlog of deltas for the other.
    pub backlogged: bool,
}

/// The occasion of a pull, which determines what it covers.
///
/// Only a `thorough` comparison checks the completed counts of otherwise equal copies, and scrubs a suspect digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullKind {
    /// This node does not hold the partition yet. Covers all records, including the newest.
    Handoff,
    /// A comparison after an event that may have caused divergence.
    Urgent { thorough: bool },
    /// A periodic comparison. It covers whole epochs only.
    Regular { thorough: bool },
}

/// The result of a pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PullReport {
    /// The local copy probably has records that the remote copy lacks.
    pub is_ahead: bool,
    /// The local digest was corrupt and has been rebuilt.
    pub digest_rebuilt: bool,
    /// Merge results of the received records.
    pub merged: MergeCounts,
    /// Size of the received records.
    pub bytes: u64,
    /// Size of the sketches that were sent.
    pub sketch_bytes: u64,
}

impl PullReport {
    /// Returns whether one of the copies lacked records.
    pub fn differed(&self) -> bool {
        self.is_ahead || self.merged.changed + self.merged.rejected > 0
    }
}

/// Fetches and merges the records that the local copy of a partition is missing. `peer_ttl` is in seconds.
///
/// # Errors
/// Returns the first error from either copy. Records that were already merged are kept.
pub async fn pull(
    remote: &impl RemoteCopy,
    local: &impl LocalCopy,
    kind: PullKind,
    peer_ttl: u16,
) -> Result<PullReport, PullError> {
    let settled = settled_window(local.now().wall_millis, peer_ttl, kind);
    let mut pull = Pull { remote, local, kind, settled, report: PullReport::default() };
    match kind {
        PullKind::Handoff => pull.hand_off().await?,
        PullKind::Urgent { thorough } | PullKind::Regular { thorough } => pull.repair(thorough).await?,
    }
    Ok(pull.report)
}

/// Compares the stamps in `window`, and selects those parts of the local copy that the remote copy may lack.
///
/// # Errors
/// Returns the first error from either copy.
pub async fn locate_surplus(
    remote: &impl RemoteCopy,
    local: &impl LocalCopy,
    window: Window,
    peer_ttl: u16,
) -> Result<Selection, PullError> {
    let kind = PullKind::Handoff;
    let settled = settled_window(local.now().wall_millis, peer_ttl, kind);
    let pull = Pull { remote, local, kind, settled, report: PullReport::default() };
    Ok(pull.locate(vec![window], true).await?.surplus())
}

/// Returns the stamps that are neither in flight nor about to expire. Both nodes use the puller's window.
fn settled_window(wall_millis: u64, peer_ttl: u16, kind: PullKind) -> Window {
    let ttl = u64::from(peer_ttl) * 1_000;
    let from = wall_millis.saturating_sub(ttl - EXPIRY_MARGIN_MILLIS.min(ttl / 10)).next_multiple_of(EPOCH_MILLIS);
    let to = match kind {
        _ if faults::DIGEST_UNSTABLE.is_on() => wall_millis + LAG_MILLIS,
        PullKind::Urgent { .. } => wall_millis.saturating_sub(LAG_MILLIS),
        _ => wall_millis.saturating_sub(LAG_MILLIS) / EPOCH_MILLIS * EPOCH_MILLIS,
    };
    Window { from: from.min(to), to }
}

/// A pull in progress.
struct Pull<'a, R, L> {
    remote: &'a R,
    local: &'a L,
    kind: PullKind,
    settled: Window,
    report: PullReport,
}

/// Delay of the next request while deltas are backlogged.
const BACKLOG_PAUSE: Duration = Duration::from_millis(500);

/// Maximum pauses before a handoff starts regardless of a backlog, so that a saturated link cannot prevent it.
const MAX_BACKLOG_PAUSES: u32 = 10;

/// A handoff does not wait for a larger difference to vanish.
const MAX_IN_FLIGHT_DIFFERENCES: usize = 128;

impl<R: RemoteCopy, L: LocalCopy> Pull<'_, R, L> {
    async fn hand_off(&mut self) -> Result<(), PullError> {
        let mut comparison = self.locate(vec![Window::ALL], true).await?;
        // Hints for a restarted node would otherwise be transferred twice.
        for _ in 0..MAX_BACKLOG_PAUSES {
            if !comparison.backlogged || comparison.is_small() {
                break;
            }
            self.local.pause(BACKLOG_PAUSE).await;
            comparison = self.locate(vec![Window::ALL], true).await?;
        }
        // A snapshot and hints often leave nothing to transfer, and waiting for the deltas in flight saves the scans.
        if !comparison.is_small() && comparison.min_differences() <= MAX_IN_FLIGHT_DIFFERENCES {
            comparison = self.confirm(comparison).await?;
        }
        if !comparison.is_equal() {
            self.transfer(comparison, Window::ALL).await?;
        }
        Ok(())
    }

    async fn repair(&mut self, thorough: bool) -> Result<(), PullError> {
        let partition = self.local.partition();
        let Window { from, to } = self.settled;
        if faults::CORRUPT_DIGEST.take() {
            self.local.visit(move |partitions, _| digest::corrupt(partitions, partition, from.midpoint(to))).await?;
        }
        let comparison = self.confirm(self.locate(vec![self.settled], thorough).await?).await?;
        if comparison.is_equal() {
            return Ok(());
        }
        let windows = comparison.windows();
        let span = tracing::info_span!(
            target: names::TARGET,
            names::span::REPAIR,
            { names::key::PARTITION } = i64::from(partition.0),
            { names::key::RECORDS } = field::Empty,
            { names::key::REFUSAL } = field::Empty,
            otel.status_code = field::Empty,
            "error.type" = field::Empty,
        );
        let result = self.transfer(comparison, self.settled).instrument(span.clone()).await;
        span.record(names::key::RECORDS, self.report.merged.kept as i64);
        result.inspect_err(|error| error.record(&span))?;
        drop(span);

        // A difference that survives the transfer means that the remote copy is behind, or that a digest is wrong.
        let rest = self.confirm(self.locate(windows, thorough).await?).await?;
        if thorough && rest.is_confirmed() && self.report.merged.changed + self.report.merged.rejected == 0 {
            self.report.digest_rebuilt = digest::scrub(self.local).await?;
        }
        self.report.is_ahead = rest.is_ahead() && !self.report.digest_rebuilt;
        if self.report.is_ahead {
            self.fetch_expiring().await?;
        }
        Ok(())
    }

    /// Fetches the records that are too old to be compared, unless both copies have the same.
    ///
    /// One of them may pass its completion flag on to a newer record that only the local copy has. If that happened only
    /// in the remote copy, when it pulls the newer record, the two would differ again.
    async fn fetch_expiring(&mut self) -> Result<(), PullError> {
        let windows = vec![Window { from: 0, to: self.settled.from }];
        if self.locate(windows.clone(), false).await?.is_equal() {
            return Ok(());
        }
        self.fetch(Selection { buckets: u64::MAX, windows, completed: None }).await
    }

    /// Transfers what the local copy lacks according to `comparison`, which covered `scope`.
    async fn transfer(&mut self, mut comparison: Comparison, scope: Window) -> Result<(), PullError> {
        let lopsided: Vec<_> = comparison.records.extract_if(.., |(_, sides)| sides.is_lopsided()).collect();
        self.report.is_ahead = lopsided.iter().any(|(_, sides)| sides.ours.count() > 0);
        let nonempty = lopsided.iter().filter(|(_, sides)| sides.theirs.count() > 0);
        let windows = coalesce(nonempty.map(|(window, _)| *window).collect());
        let completed = Some(self.settled);
        if windows == [scope] {
            return self.fetch(Selection { buckets: u64::MAX, windows, completed }).await;
        }
        if !windows.is_empty() {
            self.fetch(Selection { buckets: u64::MAX, windows, completed: None }).await?;
            // Renewals have replaced their older records, which settles most of the other windows.
            comparison = self.locate(comparison.windows(), true).await?;
        }
        let mut windows = comparison.windows();
        if self.kind == PullKind::Handoff {
            // A peer that announces during the transfer moves into this window.
            windows.push(Window { from: self.settled.to, to: u64::MAX });
        } else if comparison.is_equal() {
            return Ok(());
        }
        self.reconcile(Selection { buckets: u64::MAX, windows: coalesce(windows), completed }, &comparison).await
    }
}

/// Sorts windows, and joins those that touch or overlap.
fn coalesce(mut windows: Vec<Window>) -> Vec<Window> {
    windows.sort_unstable();
    windows.dedup_by(|next, kept| {
        let touches = next.from <= kept.to;
        if touches {
            kept.to = kept.to.max(next.to);
        }
        touches
    });
    windows
}

impl<R: RemoteCopy, L: LocalCopy> Pull<'_, R, L> {
    /// Fetches and merges all of `selection`.
    async fn fetch(&mut self, selection: Selection) -> Result<(), PullError> {
        let mut cursor = ByteBuf::new();
        for _ in 0..MAX_CHUNKS {
            match self.exchange(PullRequest::Fetch { selection: selection.clone(), cursor: cursor.clone() }).await? {
                PullReply::Chunk { next, .. } if next.is_empty() => return Ok(()),
                PullReply::Chunk { next, .. } if next != cursor => cursor = next,
                _ => break,
            }
        }
        Err(PullError::Malformed)
    }

    /// Fetches and merges the items of `selection` that the local copy lacks.
    async fn reconcile(&mut self, selection: Selection, comparison: &Comparison) -> Result<(), PullError> {
        let mut salt = self.local.now().wall_millis;
        let mut groups = vec![(0..BUCKETS, comparison.min_differences())];
        while let Some((buckets, differences)) = groups.pop() {
            let mask = buckets.clone().fold(0, |mask, bucket| mask | 1 << bucket);
            let selection = Selection { buckets: mask, ..selection.clone() };
            // A sketch takes about half the size of a record per difference, and the missing records follow.
            let is_worthwhile = differences <= comparison.remote_items() + PREFERRED_CAPACITY / 16;
            if is_worthwhile && differences > PREFERRED_CAPACITY && buckets.len() > 1 {
                let middle = buckets.start.midpoint(buckets.end);
                groups.extend([buckets.start..middle, middle..buckets.end].map(|half| (half, differences / 2)));
                continue;
            }
            let capacity = differences.saturating_add(SPARE_CAPACITY);
            if !is_worthwhile || capacity > sketch::MAX_CAPACITY {
                self.report.is_ahead = true;
                self.fetch(selection).await?;
                continue;
            }
            // With a new salt, no collision of fingerprints repeats.
            salt = mix(salt.wrapping_add(1));
            let sketch = sketch::fill(self.local, &selection, salt, Sketch::with_capacity(capacity)).await?;
            let sketch = ByteBuf::from(sketch.to_bytes());
            self.report.sketch_bytes += sketch.len() as u64;
            match self.exchange(PullRequest::Reconcile { selection, salt, sketch }).await? {
                PullReply::Difference { surplus, .. } => self.report.is_ahead |= surplus > 0,
                PullReply::SketchTooSmall { estimate } => {
                    groups.push((buckets, (estimate.saturating_add(estimate / 4) as usize).max(capacity * 3 / 2)));
                }
                _ => return Err(PullError::Malformed),
            }
        }
        Ok(())
    }

    /// Sends a request and merges the records in its reply.
    async fn exchange(&mut self, request: PullRequest) -> Result<PullReply, PullError> {
        let requested = self.local.now().uptime;
        let Response { reply, backlogged } = self.remote.call(request).await?;
        if let PullReply::Chunk { records, .. } | PullReply::Difference { records, .. } = &reply
            && !records.is_empty()
            && !faults::LOSE_CHUNK.take()
        {
            self.report.bytes += records.len() as u64;
            self.merge(records, requested).await?;
        }
        if backlogged {
            self.local.pause(BACKLOG_PAUSE).await;
        }
        Ok(reply)
    }

    /// Merges records that were requested at the uptime `requested`, in steps that do not delay announces.
    async fn merge(&mut self, records: &[u8], requested: Uptime) -> Result<(), PullError> {
        let mut steps: Vec<RecordBatch> = Vec::new();
        for swarm in CheckedBatch::new(records).map_err(|_| PullError::Malformed)?.swarms() {
            if self.local.shareable_only() && swarm.has_region_local() {
                // The source violated its data residency policy.
                return Err(PullError::Malformed);
            }
            let mut step = steps.pop_if(|step| step.records + step.entries < 2 * MERGE_STEP).unwrap_or_default();
            step.push_swarm(&swarm);
            steps.push(step);
        }
        for step in steps {
            let merged = self.local.visit(move |partitions, now| {
                // Not rounded up, or every pull would make unchanged records a second older.
                let waited = now.uptime.duration_since(requested).as_secs().try_into().unwrap_or(u32::MAX);
                merge::merge_chunk(step.bytes(), waited, partitions, now)
            });
            self.report.merged += merged.await?.map_err(|_| PullError::Malformed)?;
        }
        Ok(())
    }
}
