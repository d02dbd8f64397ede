//! Synchronises the local copy of a partition from a remote copy: compares digests, then fetches differing buckets.
//! Used for joins, catch-up after a restart, and repair of missed deltas.
//!
//! A pull is one-way; the remote copy is repaired by its own pulls. The source may keep changing: a bucket is in sync
//! once any comparison finds it equal, because later changes arrive as deltas.

use std::time::Duration;

use futures_util::future::join;
use tidings_cluster::rpc::RejectReason;
use tidings_common::clock::Now;
use tidings_common::faults;
use tidings_common::telemetry::trace::names;
use tidings_swarm::Partition;
use tracing::{Instrument, Span, field};

use crate::partition::anti_entropy::chunk::Chunk;
use crate::partition::anti_entropy::digest::{Digest, Window};
use crate::partition::merge::MergeCounts;

/// Maximum chunks per fetch round; far more than any partition needs.
const MAX_CHUNKS: u64 = 1 << 20;

/// Error returned by [`pull`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    #[error("remote node is unreachable: {0}")]
    Unreachable(String),
    #[error("remote node rejected the request: {0}")]
    Refused(#[from] RejectReason),
    #[error("malformed reply from remote node")]
    Malformed,
    #[error("local partition owner is overloaded")]
    Overloaded,
    #[error("pull timed out")]
    TimedOut,
}

impl PullError {
    /// Returns the value for the `error.type` span attribute.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::Refused(_) => "refused",
            Self::Malformed => "malformed",
            Self::Overloaded => "overloaded",
            Self::TimedOut => "timeout",
        }
    }
}

/// The source of a pull. Implementations must apply a timeout to every call.
pub trait RemoteCopy: Sync {
    fn digest(&self, partition: Partition, window: Window) -> impl Future<Output = Result<Vec<u64>, PullError>> + Send;

    /// Fetches the chunk at `cursor` (empty for the first), restricted to the `buckets` bitmask.
    fn fetch(
        &self,
        partition: Partition,
        buckets: u64,
        cursor: Vec<u8>,
    ) -> impl Future<Output = Result<Chunk, PullError>> + Send;
}

/// The destination of a pull. Implementations must apply a timeout to every call.
pub trait LocalCopy: Sync {
    fn digest(&self, partition: Partition, window: Window) -> impl Future<Output = Result<Vec<u64>, PullError>> + Send;

    /// Merges a chunk that was encoded `waited` seconds ago.
    fn merge(&self, batch: Vec<u8>, waited: u32) -> impl Future<Output = Result<MergeCounts, PullError>> + Send;

    fn now(&self) -> Now;

    fn pause(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullOptions {
    /// Peer TTL in seconds.
    pub peer_ttl: u16,
    /// Records younger than this are excluded from digests, as they may still be in flight.
    pub lag: Duration,
    /// Records within this time of expiry are excluded from digests.
    pub margin: Duration,
    /// Delay between chunks, which limits the transfer rate.
    pub pause: Duration,
    /// Delay before differing buckets are compared again to confirm the mismatch.
    pub settle_delay: Duration,
    /// Maximum number of fetch rounds.
    pub rounds: u32,
    /// Set if this node does not hold the partition yet. The first comparison then includes the newest records, whose
    /// deltas this node may have missed.
    pub handoff: bool,
}

impl PullOptions {
    /// Returns the default options for a comparison.
    pub fn new(peer_ttl: u16) -> Self {
        Self {
            peer_ttl,
            lag: Duration::from_secs(3),
            margin: Duration::from_secs(60).min(Duration::from_secs(peer_ttl.into()) / 10),
            pause: Duration::from_millis(5),
            settle_delay: Duration::from_millis(500),
            rounds: 3,
            handoff: false,
        }
    }
}

/// The result of a pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PullReport {
    /// The local copy contains the remote copy: every bucket either compared equal, or was fetched in full without
    /// yielding new records.
    pub in_sync: bool,
    /// Buckets that were fetched in the first round.
    pub buckets_differed: u32,
    /// Buckets that never compared equal. If `in_sync`, the local copy is ahead and the remote node has to pull.
    pub buckets_left: u32,
    /// Merge results of the fetched records.
    pub merged: MergeCounts,
    /// Total bytes fetched.
    pub bytes: u64,
    pub chunks: u64,
    /// Number of fetch rounds.
    pub rounds: u32,
}

/// Fetches and merges the records that the local copy of a partition is missing.
///
/// # Errors
/// Returns the first error from either copy. Records that were already merged are kept.
pub async fn pull(
    remote: &impl RemoteCopy,
    local: &impl LocalCopy,
    partition: Partition,
    options: PullOptions,
) -> Result<PullReport, PullError> {
    Pull { remote, local, partition, options, pulled: PullReport::default() }.run().await
}

/// A pull in progress.
struct Pull<'a, R, L> {
    remote: &'a R,
    local: &'a L,
    partition: Partition,
    options: PullOptions,
    pulled: PullReport,
}

impl<R: RemoteCopy, L: LocalCopy> Pull<'_, R, L> {
    async fn run(mut self) -> Result<PullReport, PullError> {
        // Buckets that have not been equal yet.
        let mut open = u64::MAX;
        loop {
            open = self.compare(open).await?;
            self.pulled.buckets_left = open.count_ones();
            if open == 0 || self.pulled.rounds == self.options.rounds {
                return Ok(PullReport { in_sync: open == 0, ..self.pulled });
            }
            if self.pulled.rounds == 0 {
                self.pulled.buckets_differed = open.count_ones();
            }
            self.pulled.rounds += 1;

            let before = self.pulled.merged;
            let span = self.repair_span(open);
            let fetched = self.fetch(open).instrument(span.clone()).await;
            let merged = self.pulled.merged;
            span.record("tidings.records", merged.kept - before.kept);
            if let Err(error) = &fetched {
                span.record("error.type", error.kind());
            }

            // Any remaining difference consists of records that only this node has. A node that crashed before
            // replicating its last announces must not wait for the other nodes to fetch them.
            let complete = fetched?;
            let nothing_new = merged.changed == before.changed && merged.rejected == before.rejected;
            if nothing_new || !complete {
                return Ok(PullReport { in_sync: true, ..self.pulled });
            }
        }
    }

    /// Returns the subset of the `open` bucket mask that still differs.
    async fn compare(&self, open: u64) -> Result<u64, PullError> {
        if self.options.handoff && self.pulled.rounds == 0 {
            let window = Window { to: u64::MAX, ..self.window() };
            return Ok(open & self.differing(window).await?);
        }
        let open = open & self.differing(self.window()).await?;
        if open == 0 {
            return Ok(0);
        }
        // A record that changes between the two digests causes a spurious mismatch. A second comparison filters
        // these out, since the next change is unlikely to hit the same bucket.
        self.local.pause(self.options.settle_delay).await;
        Ok(open & self.differing(self.window()).await?)
    }

    fn window(&self) -> Window {
        let PullOptions { peer_ttl, lag, margin, .. } = self.options;
        Window::at(self.local.now().wall_millis, peer_ttl, lag, margin)
    }

    /// Returns the bitmask of buckets that currently differ.
    async fn differing(&self, window: Window) -> Result<u64, PullError> {
        let digests = join(self.remote.digest(self.partition, window), self.local.digest(self.partition, window));
        let (theirs, ours) = digests.await;
        let [theirs, ours] = [theirs?, ours?].map(|digest| Digest::try_from(digest).map_err(|_| PullError::Malformed));
        let pairs = theirs?.into_iter().zip(ours?).enumerate();
        Ok(pairs.filter(|(_, (theirs, ours))| theirs != ours).fold(0, |bits, (at, _)| bits | 1 << at))
    }

    /// The span of one round of a comparison. A handoff has one span for the whole pull.
    fn repair_span(&self, buckets: u64) -> Span {
        if self.options.handoff {
            return Span::none();
        }
        tracing::info_span!(
            target: names::TARGET,
            names::span::REPAIR,
            tidings.partition = self.partition.0,
            tidings.buckets = buckets.count_ones(),
            tidings.records = field::Empty,
            "error.type" = field::Empty,
        )
    }

    /// Fetches and merges `buckets` chunk by chunk. Returns false if [`faults::LOSE_CHUNK`] dropped a chunk.
    async fn fetch(&mut self, buckets: u64) -> Result<bool, PullError> {
        let mut cursor = Vec::new();
        let mut complete = true;
        for _ in 0..MAX_CHUNKS {
            let requested = self.local.now().uptime;
            let Chunk { batch, next } = self.remote.fetch(self.partition, buckets, cursor.clone()).await?;
            self.pulled.chunks += 1;
            self.pulled.bytes += batch.len() as u64;

            // Not rounded up, or every pull would make unchanged records a second older. So a copy is less than a
            // second younger than its source, and merging it back does not add to that.
            let waited = self.local.now().uptime.saturating_sub(requested).as_secs().try_into().unwrap_or(u32::MAX);
            if faults::LOSE_CHUNK.take() {
                complete = false;
            } else if !batch.is_empty() {
                self.pulled.merged += self.local.merge(batch, waited).await?;
            }

            if next.is_empty() {
                return Ok(complete);
            }
            if next == cursor {
                break;
            }
            cursor = next;
            self.local.pause(self.options.pause).await;
        }
        Err(PullError::Malformed)
    }
}

#[cfg(test)]
mod tests;
