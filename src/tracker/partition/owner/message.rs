//! Messages accepted by an owner.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::rpc::TrackerReply;
use tidings_common::clock::Now;
use tidings_protocol::private::UserCounters;
use tidings_protocol::udp::TransactionId;
use tidings_protocol::{Announce, AnnounceReply, Counts, Family, Source};
use tidings_swarm::{Partition, PartitionCount, SwarmKey};
use tidings_telemetry::trace::{AnnounceSummary, BatchTimes, ErrorType, RequestTrace};
use tokio::sync::oneshot;

use super::deltas::DeltaBatch;
use super::partitions::Partitions;
use super::reply::PartialReplies;
use crate::net::Endpoint;

/// A message to an owner.
pub enum OwnerMessage {
    /// Announces, from this node's frontends or from another node.
    Announces(AnnounceBatch),
    /// Changes that the owner on another node has replicated.
    Deltas(Box<DeltaBatch>),
    /// Requests the counts of the given swarms.
    Scrape(Family, Vec<SwarmKey>, oneshot::Sender<Vec<Counts>>),
    /// Flushes deltas and expires peers.
    Tick,
    /// Runs a closure. Used by the scans and queries of anti-entropy, the reconciler, snapshots and the admin API.
    Visit(Visit),
}

/// A closure that runs on an owner's thread with access to its partitions.
pub(crate) type Visit = Box<dyn FnOnce(&mut Partitions, Now) + Send>;

/// An in-flight announce and the destination of its reply.
///
/// It is either [answered](Self::answer), deferred until a replica acknowledges, forwarded, or [shed](Self::shed). If
/// it is dropped, its trace is exported as lost, and an HTTP client or forwarding node gets an error.
pub struct AnnounceRequest {
    pub announce: Announce,
    /// The keyed hash of the info hash.
    pub hash: u64,
    /// Role of the serving node, for metrics.
    pub source: Source,
    pub reply_to: AnnounceReplyTo,
    /// The trace, if this announce is sampled.
    pub trace: Option<Box<RequestTrace>>,
    /// Set in private mode, if the event stream is enabled.
    pub user: Option<Box<UserCounters>>,
}

/// Destination of an announce reply.
pub enum AnnounceReplyTo {
    /// A UDP client.
    Udp(UdpClient),
    /// The forwarding node; holds the announce's index in its RPC request.
    Remote(u16),
    /// A task that awaits the reply: an HTTP or proxied UDP request.
    Channel(oneshot::Sender<TracedReply>),
    /// The client already has a reply; the announce only needs to be stored.
    Answered,
}

/// A client that announced by UDP.
#[derive(Clone, Copy)]
pub struct UdpClient {
    /// Copied into the reply (BEP 15).
    pub transaction_id: TransactionId,
    /// Index of the receiving socket, which is the same on all threads.
    pub socket: u8,
    /// Source and destination addresses of the request.
    pub endpoint: Endpoint,
}

/// An announce reply, and the trace to finish once the HTTP response is written.
pub(crate) type TracedReply = (AnnounceReply, Option<Box<RequestTrace>>);

/// Announces that an owner processes together, so that their cache misses overlap.
pub struct AnnounceBatch {
    pub requests: Vec<AnnounceRequest>,
    /// Receive and dispatch times.
    pub times: BatchTimes,
    /// Latest time to stamp the announces with, as an uptime. A batch that is applied later is backdated, so that it
    /// loses to announces that overtook it.
    pub due: Duration,
    /// Deadline for applying the batch, as an uptime. After it, the client or forwarding node has retried elsewhere,
    /// and a late announce could override a newer one.
    pub until: Duration,
    /// Set if another node forwarded the batch.
    pub remote: Option<RemoteBatch>,
}

/// Origin and reply channel of a forwarded batch.
#[derive(Clone)]
pub struct RemoteBatch {
    pub replies: Arc<PartialReplies>,
    /// The incarnation of the forwarding node.
    pub incarnation: u64,
    /// That node's uptime when it received the announces, in milliseconds.
    pub received_millis: u64,
}

impl AnnounceRequest {
    /// Returns the store key of the announced swarm.
    pub fn key(&self) -> SwarmKey {
        SwarmKey { hash: self.hash, info_hash: self.announce.info_hash }
    }

    /// Moves the request out of its batch, leaving an answered placeholder.
    pub(super) fn take(&mut self) -> Self {
        let (reply_to, trace) = (std::mem::replace(&mut self.reply_to, AnnounceReplyTo::Answered), self.trace.take());
        Self { announce: self.announce, hash: self.hash, source: self.source, reply_to, trace, user: self.user.take() }
    }

    /// Marks the trace, if any, as failed.
    pub fn fail(&mut self, error: ErrorType) {
        if let Some(trace) = &mut self.trace {
            trace.fail(error);
        }
    }

    /// Drops the request and records `error` in its trace. UDP clients retry on timeout; HTTP requests and forwarding
    /// nodes see the reply channel close.
    pub fn shed(mut self, error: ErrorType) {
        self.fail(error);
    }

    /// Returns the client's address, for UDP announces only.
    pub fn client(&self) -> Option<std::net::IpAddr> {
        match &self.reply_to {
            AnnounceReplyTo::Udp(client) => client.endpoint.remote().map(|remote| remote.ip()),
            _ => None,
        }
    }

    /// Returns the span attributes of this announce.
    pub fn summary(&self, partitions: PartitionCount) -> AnnounceSummary<'_> {
        summary(&self.announce, partitions.partition(self.hash))
    }
}

/// Returns the span attributes of an announce in `partition`.
pub(crate) fn summary(announce: &Announce, partition: Partition) -> AnnounceSummary<'_> {
    AnnounceSummary {
        info_hash: &announce.info_hash.0,
        event: announce.event.label(),
        num_want: announce.num_want,
        partition: partition.0,
    }
}

impl AnnounceBatch {
    /// Drops all announces, and immediately notifies the forwarding node, if any.
    pub fn shed(self, error: ErrorType) {
        self.requests.into_iter().for_each(|request| request.shed(error));
        if let Some(remote) = self.remote {
            remote.replies.send(&TrackerReply::Announces(Vec::new().into()));
        }
    }
}

impl OwnerMessage {
    /// Returns the message's weight against the in-flight limit.
    pub fn weight(&self) -> usize {
        match self {
            Self::Announces(batch) => batch.requests.len(),
            _ => 1,
        }
    }

    /// Discards a message whose owner is overloaded or stopped.
    pub(super) fn shed(self) {
        if let Self::Announces(batch) = self {
            batch.shed(ErrorType::Overloaded);
        }
    }
}
