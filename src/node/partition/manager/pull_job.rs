//! Runs a pull over a link against the local owners. The source node's side is [`serving`].
//!
//! Invariants:
//! * Every request and the whole pull have a timeout, so a job always ends and reports back.
//! * A job changes the data of its own partition only, and only by the merge law.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::link::{Class, Link, LinkError};
use tidings_cluster::rpc::{ReplicationReply, ReplicationRequest};
use tidings_common::clock::{Clock, Now};
use tidings_common::telemetry::trace::names;
use tidings_swarm::Partition;
use tracing::{Instrument, Span, field};

use crate::partition::anti_entropy::chunk::Chunk;
use crate::partition::anti_entropy::digest::Window;
use crate::partition::anti_entropy::pull::{self, LocalCopy, PullError, PullOptions, PullReport, RemoteCopy};
use crate::partition::merge::{self, MergeCounts};
use crate::partition::owner::Owners;
use crate::partition::serving;

/// Timeout for one digest or fetch request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a whole pull.
const PULL_TIMEOUT: Duration = Duration::from_secs(600);
/// Swarms dropped per owner visit.
const DROP_STEP: usize = 1024;

pub(crate) struct PullJob {
    pub partition: Partition,
    /// True for a handoff to this node, false for a comparison.
    pub handoff: bool,
    /// Link to the source node.
    pub link: Arc<Link>,
    /// Data residency restricts the records exchanged between the two nodes.
    pub shareable_only: bool,
    pub owners: Arc<Owners>,
    pub clock: Arc<dyn Clock>,
    /// Peer TTL in seconds.
    pub peer_ttl: u16,
}

impl PullJob {
    /// Runs the pull; `None` if it failed.
    pub(crate) async fn run(self) -> Option<PullReport> {
        let Self { partition, handoff, .. } = self;
        let from = self.link.target().id.clone();
        if handoff {
            tracing::debug!(event = "pull_started", %partition, %from, "pulling a partition");
        } else {
            tracing::debug!(event = "comparison_started", %partition, with = %from, "comparing a partition");
        }

        let span = self.span();
        let shareable_only = self.shareable_only;
        let remote = LinkedCopy { link: self.link, shareable_only };
        let local = OwnedCopy { partition, owners: self.owners, clock: self.clock, shareable_only };
        let options = PullOptions { handoff, ..PullOptions::new(self.peer_ttl) };
        let pull = pull::pull(&remote, &local, partition, options).instrument(span.clone());
        let pulled = tokio::time::timeout(PULL_TIMEOUT, pull).await.unwrap_or(Err(PullError::TimedOut));

        match pulled {
            Ok(pulled) => {
                span.record("tidings.records", pulled.merged.kept);
                span.record("tidings.bytes", pulled.bytes);
                span.record("tidings.in_sync", pulled.in_sync);
                let PullReport { in_sync, buckets_differed, bytes, .. } = pulled;
                let event = if handoff { "pull_finished" } else { "comparison_finished" };
                tracing::debug!(event, %partition, %from, in_sync, buckets_differed, bytes, "pulled from another copy");
                Some(pulled)
            }
            Err(error) => {
                span.record("error.type", error.kind());
                let event = if handoff { "pull_failed" } else { "comparison_failed" };
                tracing::debug!(event, %partition, %from, %error, "a pull failed");
                None
            }
        }
    }

    /// Returns the span of a handoff. Comparisons usually find nothing, so only their repairs are traced.
    fn span(&self) -> Span {
        if !self.handoff {
            return Span::none();
        }
        tracing::info_span!(
            target: names::TARGET,
            names::span::HANDOFF,
            tidings.partition = self.partition.0,
            "server.address" = %self.link.target().id,
            tidings.records = field::Empty,
            tidings.bytes = field::Empty,
            tidings.in_sync = field::Empty,
            "error.type" = field::Empty,
        )
    }
}

/// Drops the data of a partition, in steps.
pub(crate) async fn drop_partition(owners: &Owners, partition: Partition) {
    let step = || {
        owners.visit(partition, move |partitions, _| {
            let v4 = partitions.v4.drop_partition_step(partition, DROP_STEP);
            partitions.v6.drop_partition_step(partition, DROP_STEP) && v4
        })
    };
    // If the owner is overloaded or was replaced, the remaining records expire normally.
    while step().await == Some(false) {
        tokio::task::yield_now().await;
    }
}

/// Requests that the remote node compare its partitions with this node.
pub(crate) fn request_comparison(link: &Link) {
    // Best effort: the next regular comparison covers a lost request.
    link.notify(Class::Request, &ReplicationRequest::Compare, REQUEST_TIMEOUT);
}

/// A remote copy accessed by RPC.
struct LinkedCopy {
    link: Arc<Link>,
    shareable_only: bool,
}

impl LinkedCopy {
    async fn call(&self, request: ReplicationRequest) -> Result<ReplicationReply, PullError> {
        self.link.call(Class::Bulk, &request, REQUEST_TIMEOUT).await.map_err(|error| match error {
            LinkError::Rejected(refusal) => PullError::Refused(refusal),
            other => PullError::Unreachable(other.to_string()),
        })
    }
}

impl RemoteCopy for LinkedCopy {
    async fn digest(&self, partition: Partition, window: Window) -> Result<Vec<u64>, PullError> {
        match self.call(ReplicationRequest::Digest { partition, from: window.from, to: window.to }).await? {
            ReplicationReply::Digest(digest) => Ok(digest),
            _ => Err(PullError::Malformed),
        }
    }

    async fn fetch(&self, partition: Partition, buckets: u64, cursor: Vec<u8>) -> Result<Chunk, PullError> {
        match self.call(ReplicationRequest::Fetch { partition, buckets, cursor: cursor.into() }).await? {
            // The source violated its data residency policy.
            ReplicationReply::Chunk { records, .. } if self.shareable_only && serving::has_region_local(&records) => {
                Err(PullError::Malformed)
            }
            ReplicationReply::Chunk { records, next } => Ok(Chunk { batch: records.into_vec(), next: next.into_vec() }),
            _ => Err(PullError::Malformed),
        }
    }
}

/// The local copy, accessed through its owner.
struct OwnedCopy {
    partition: Partition,
    owners: Arc<Owners>,
    clock: Arc<dyn Clock>,
    shareable_only: bool,
}

impl LocalCopy for OwnedCopy {
    async fn digest(&self, partition: Partition, window: Window) -> Result<Vec<u64>, PullError> {
        serving::digest(&self.owners, partition, window, self.shareable_only).await.ok_or(PullError::Overloaded)
    }

    async fn merge(&self, batch: Vec<u8>, waited: u32) -> Result<MergeCounts, PullError> {
        let merged = self
            .owners
            .visit(self.partition, move |partitions, now| merge::merge_chunk(&batch, waited, partitions, now));
        merged.await.ok_or(PullError::Overloaded)?.map_err(|_| PullError::Malformed)
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    async fn pause(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
