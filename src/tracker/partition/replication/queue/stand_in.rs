//! Hinted handoff: while a replica is slow, another node of the region confirms the batches that clients wait for, and
//! queues them for the replica. See `docs/design/slow-nodes.md`.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Completion, Link, LinkError};
use tidings_cluster::rpc::{RejectReason, ReplicationReply, ReplicationRequest};
use tidings_common::clock::Uptime;

use super::{Batch, DeltaQueue, InFlightBatch};
use crate::partition::record_codec::{self, RecordBatch};
use crate::partition::replication::ack::{BatchAck, ConfirmedBy, PendingAck};

/// The link to a stand-in, and when to use it.
pub(crate) enum StandIn {
    /// It is healthier than the replica. Clients wait for the replica only if the hint is overdue or fails.
    First(Arc<Link>),
    /// It gets a hint only if the batch for the replica is overdue or fails.
    Second(Arc<Link>),
}

impl DeltaQueue {
    /// Enqueues a batch that clients wait for. `ack` completes when the replica or the stand-in confirms it, or both
    /// have failed.
    pub(crate) fn push_with_stand_in(
        self: &Arc<Self>,
        batch: RecordBatch,
        now: Uptime,
        ack: PendingAck,
        stand_in: &StandIn,
    ) {
        let batch = self.start_batch(batch, false, now);
        let ack = BatchAck::new(ack);
        match stand_in {
            StandIn::First(link) => {
                let copy = Batch::new(batch.bytes.clone(), batch.record_count, now, false);
                self.send_hint(link, batch.bytes.clone(), now, ack, Some(copy));
                // As an ordinary batch, it cannot time out and open the replica's breaker.
                self.enqueue(batch);
            }
            StandIn::Second(link) => self.enqueue(Batch { ack: Some(ack), stand_in: Some(link.clone()), ..batch }),
        }
    }

    /// Enqueues records that another node has hinted for this queue's node.
    ///
    /// # Errors
    /// If the records are malformed, or would fill more than half of the queue.
    pub(crate) fn hold_hint(self: &Arc<Self>, records: Vec<u8>) -> Result<(), RejectReason> {
        let record_count = record_codec::check(&records).map_err(|_| RejectReason::Malformed)?;
        // The other half is for this node's own deltas, whose overflow would drop confirmed hints.
        if self.state.lock().bytes() + records.len() > self.limit() / 2 {
            return Err(RejectReason::Overloaded);
        }
        // The replica must relay them, because the owner may have restarted and pulled the partition without them.
        self.enqueue(Batch::new(records, record_count, self.clock.uptime(), true));
        Ok(())
    }

    /// Sends a hint, unless too little of the clients' wait is left.
    pub(super) fn send_hint(
        self: &Arc<Self>,
        stand_in: &Link,
        records: Vec<u8>,
        created: Uptime,
        ack: BatchAck,
        fallback: Option<Batch>,
    ) {
        let Some(timeout) = self.attempt_timeout(created) else { return };
        let request = ReplicationRequest::Hint { target: self.link.target().id.clone(), records: records.into() };
        let hint = InFlightHint { queue: self.clone(), stand_in: stand_in.target().id.clone(), ack, fallback };
        stand_in.send(Class::Request, &request, timeout, Box::new(hint));
    }

    /// Returns how long clients still wait for a batch; `None` after half of their wait, because an attempt with
    /// such a short timeout would probably fail.
    fn attempt_timeout(&self, created: Uptime) -> Option<Duration> {
        let left = (created + self.ack_timeout).duration_since(self.clock.uptime());
        (left >= self.ack_timeout / 2).then_some(left)
    }
}

impl InFlightBatch {
    /// Sends the hint, unless the batch has no stand-in or has used it.
    pub(super) fn ask_stand_in(&mut self) {
        if let Some(batch) = &mut self.batch
            && let Some(stand_in) = batch.stand_in.take()
            && let Some(ack) = &batch.ack
            && let ReplicationRequest::Deltas { records, .. } = &self.request
        {
            self.queue.send_hint(&stand_in, records.to_vec(), batch.created, ack.clone(), None);
        }
    }
}

/// A hint that its stand-in has yet to confirm.
struct InFlightHint {
    /// The replica's queue.
    queue: Arc<DeltaQueue>,
    stand_in: NodeId,
    ack: BatchAck,
    /// A copy of the batch, unless clients already wait for the replica.
    fallback: Option<Batch>,
}

impl InFlightHint {
    fn ask_replica(&mut self) {
        if let Some(batch) = self.fallback.take()
            && self.queue.link.is_routable()
            && self.queue.attempt_timeout(batch.created).is_some()
        {
            self.queue.enqueue(Batch { ack: Some(self.ack.clone()), ..batch });
        }
    }
}

impl Completion for InFlightHint {
    type Reply = ReplicationReply;

    fn reply(&mut self, reply: ReplicationReply, _last: bool) {
        match reply {
            ReplicationReply::Done => self.ack.confirm(ConfirmedBy::StandIn(self.stand_in.clone())),
            _ => self.ask_replica(),
        }
    }

    fn overdue(&mut self) {
        self.ask_replica();
    }

    fn failed(mut self: Box<Self>, _: LinkError) {
        self.ask_replica();
    }
}
