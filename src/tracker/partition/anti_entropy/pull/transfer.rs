//! Transfers records, either in full or by set reconciliation.

use std::time::Duration;

use serde_bytes::ByteBuf;
use tidings_cluster::rpc::{BUCKETS, PullReply, PullRequest, Selection};
use tidings_common::faults;
use tidings_swarm::mix;

use super::{BACKLOG_PAUSE, Comparison, LocalCopy, Pull, PullError, RemoteCopy, Response};
use crate::partition::anti_entropy::chunk::MERGE_STEP;
use crate::partition::anti_entropy::sketch::{self, Sketch};
use crate::partition::merge;
use crate::partition::record_codec::{CheckedBatch, RecordBatch};

/// Maximum chunks per fetch; far more than any partition needs.
const MAX_CHUNKS: u64 = 1 << 20;

/// Larger differences are reconciled in several groups of buckets, which keeps messages near the size of a chunk.
const PREFERRED_CAPACITY: usize = 4_096;

/// Capacity added to a sketch for changes in flight.
const SPARE_CAPACITY: usize = 16;

impl<R: RemoteCopy, L: LocalCopy> Pull<'_, R, L> {
    /// Fetches and merges all of `selection`.
    pub(super) async fn fetch(&mut self, selection: Selection) -> Result<(), PullError> {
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
    pub(super) async fn reconcile(&mut self, selection: Selection, comparison: &Comparison) -> Result<(), PullError> {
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
    async fn merge(&mut self, records: &[u8], requested: Duration) -> Result<(), PullError> {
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
                let waited = now.uptime.saturating_sub(requested).as_secs().try_into().unwrap_or(u32::MAX);
                merge::merge_chunk(step.bytes(), waited, partitions, now)
            });
            self.report.merged += merged.await?.map_err(|_| PullError::Malformed)?;
        }
        Ok(())
    }
}
