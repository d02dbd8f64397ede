//! Per-node queue of unacknowledged deltas. While the node is down, it serves as the hint queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_cluster::link::{Class, Completion, Link, LinkError};
use tidings_cluster::rpc::{RejectReason, ReplicationReply, ReplicationRequest};
use tidings_common::clock::Clock;
use tidings_common::faults;
use tidings_common::telemetry::trace::{ErrorType, RequestTrace, Traces, names};

use super::ack::PendingAck;
use crate::partition::record_codec::RecordBatch;

/// Maximum requests in flight. Queued batches are coalesced, so many small batches do not need a larger window.
const MAX_IN_FLIGHT: usize = 32;
/// Timeout after which an unacknowledged batch is resent.
const RESEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum timeout for a batch with pending replies, however long it was queued.
const MIN_ACK_TIMEOUT: Duration = Duration::from_millis(1);
/// Queued batches are coalesced up to this size. Far below the request limit, because announces and pings share the
/// connection and wait behind all data in flight.
const MAX_COALESCED_BYTES: usize = 4 << 10;

/// The deltas of one request.
struct Batch {
    bytes: Vec<u8>,
    record_count: usize,
    created: Duration,
    forward: bool,
    ack: Option<PendingAck>,
    /// Non-empty if any record comes from a traced announce.
    traces: Vec<RequestTrace>,
}

impl Batch {
    /// Returns whether `more` can be appended. Record ages are relative to the second of creation, which must match.
    fn can_append(&self, more: &Self) -> bool {
        self.bytes.len() < MAX_COALESCED_BYTES
            && self.ack.is_none()
            && more.ack.is_none()
            && self.forward == more.forward
            && self.created.as_secs() == more.created.as_secs()
    }

    fn append(&mut self, more: Self) {
        self.bytes.extend_from_slice(&more.bytes);
        self.record_count += more.record_count;
        self.traces.extend(more.traces);
    }
}

/// Bounded queue of delta batches for one remote node.
///
/// Batches may be duplicated or reordered, which is safe because merging is idempotent and commutative.
pub struct DeltaQueue {
    limit: usize,
    /// Acknowledgement timeout while a client reply is pending.
    ack_timeout: Duration,
    link: Arc<Link>,
    clock: Arc<dyn Clock>,
    traces: Traces,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    /// Batches with pending client replies. Sent first, so that they do not queue behind hints after a reconnect.
    urgent: VecDeque<Batch>,
    waiting: VecDeque<Batch>,
    in_flight: usize,
    /// Total size of queued and in-flight batches.
    bytes: usize,
    /// Deltas were dropped, so the remote node needs a comparison.
    gap: bool,
    /// The queue for a later incarnation of the node, which has replaced this one.
    successor: Option<Arc<DeltaQueue>>,
    counts: QueueStatus,
}

/// The state of a queue, for status and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// Number of queued and in-flight batches.
    pub batches: usize,
    /// Total size of queued and in-flight batches.
    pub bytes: usize,
    /// Age of the oldest queued batch.
    pub lag: Duration,
    /// Total records acknowledged.
    pub delivered: u64,
    /// Total bytes acknowledged.
    pub delivered_bytes: u64,
    /// Total records dropped because the queue overflowed or their batch was rejected as malformed.
    pub dropped: u64,
    /// Total batches requeued for a retry.
    pub resent: u64,
}

impl QueueState {
    fn pop(&mut self) -> Option<Batch> {
        self.urgent.pop_front().or_else(|| self.waiting.pop_front())
    }

    /// Takes the next batch to send, coalescing later batches into it.
    fn next(&mut self) -> Option<Batch> {
        let mut batch = self.pop()?;
        while let Some(more) = self.waiting.pop_front_if(|more| batch.can_append(more)) {
            batch.append(more);
        }
        Some(batch)
    }
}

impl DeltaQueue {
    /// Creates a queue of at most `limit` bytes. Client replies wait at most `ack_timeout` for an acknowledgement.
    pub fn new(
        link: Arc<Link>,
        limit: usize,
        ack_timeout: Duration,
        clock: Arc<dyn Clock>,
        traces: Traces,
    ) -> Arc<Self> {
        Arc::new(Self { limit, ack_timeout, link, clock, traces, state: Mutex::default() })
    }

    /// Enqueues a batch and sends as much as the window allows. `ack` completes when the batch is acknowledged or the
    /// node is found unreachable.
    pub fn push(self: &Arc<Self>, batch: RecordBatch, forward: bool, now: Duration, ack: Option<PendingAck>) {
        let record_count = batch.records;
        let mut trace = self.traces.start_batch(now, &batch.causes);
        if let Some(trace) = &mut trace {
            trace.root().set(names::key::RECORDS, record_count as i64);
            trace.root().set(names::key::CROSS_REGION, forward);
        }
        let traces = trace.into_iter().map(|trace| *trace).collect();
        self.add(Batch { bytes: batch.into_bytes(), record_count, created: now, forward, ack, traces });
    }

    fn add(self: &Arc<Self>, batch: Batch) {
        let mut released: Vec<PendingAck> = Vec::new();
        {
            let mut state = self.state.lock();
            if let Some(successor) = state.successor.clone() {
                // The calling owner still uses the old routes.
                drop(state);
                return successor.add(batch);
            }
            let bytes = batch.bytes.len();
            if state.bytes + bytes > self.limit && !faults::OVERFLOW_UNNOTICED.is_on() {
                state.gap = true;
            }
            if state.bytes + bytes > self.limit {
                // Drop the whole queue: the remote node now needs a comparison anyway.
                while let Some(mut batch) = state.pop() {
                    batch.traces.iter_mut().for_each(|trace| trace.fail(ErrorType::QueueFull));
                    state.bytes -= batch.bytes.len();
                    state.counts.dropped += batch.record_count as u64;
                    released.extend(batch.ack);
                }
            }
            state.bytes += bytes;
            let queue = if batch.ack.is_some() { &mut state.urgent } else { &mut state.waiting };
            queue.push_back(batch);
        }
        // Callbacks send replies, so run them outside the lock.
        released.into_iter().for_each(PendingAck::miss);
        self.pump();
    }

    /// Sends queued batches up to the window size. Also called at every tick, to resume after a reconnect.
    pub(crate) fn pump(self: &Arc<Self>) {
        // Bounded, because a batch that fails immediately is requeued.
        for _ in 0..MAX_IN_FLIGHT {
            if !self.link.is_routable() {
                return self.release_acks();
            }
            let batch = {
                let mut state = self.state.lock();
                if state.in_flight >= MAX_IN_FLIGHT {
                    drop(state);
                    return self.release_overdue_acks();
                }
                let Some(batch) = state.next() else { return };
                state.in_flight += 1;
                batch
            };
            self.send(batch);
        }
    }

    fn send(self: &Arc<Self>, mut batch: Batch) {
        let waited = self.clock.uptime().saturating_sub(batch.created);
        let records = std::mem::take(&mut batch.bytes);
        let request = ReplicationRequest::Deltas {
            forward: batch.forward,
            waited: waited.as_secs() as u32,
            records: records.into(),
        };
        let timeout = match batch.ack {
            Some(_) => self.ack_timeout.saturating_sub(waited).max(MIN_ACK_TIMEOUT),
            None => RESEND_TIMEOUT,
        };
        let link = self.link.clone();
        let call =
            |trace: &mut RequestTrace| (0, trace.begin_call(names::span::CALL_DELTAS, link.target().id.to_string()));
        let spans: Vec<_> = batch.traces.iter_mut().map(call).collect();
        // Keep the request for a retry; the link encodes it during the call.
        let mut flight = InFlightBatch { queue: self.clone(), batch: Some(batch), request: request.clone() };
        if faults::LOSE_LARGE_BATCHES.is_on() && flight.bytes() > faults::LARGE_BATCH {
            return flight.delivered();
        }
        link.send_traced(Class::Request, &request, &spans, timeout, Box::new(flight));
    }

    /// Releases all pending replies because the node is unreachable.
    fn release_acks(&self) {
        let mut released: Vec<PendingAck> = Vec::new();
        {
            let mut state = self.state.lock();
            let QueueState { urgent, waiting, .. } = &mut *state;
            released.extend(urgent.iter_mut().filter_map(|batch| batch.ack.take()));
            waiting.append(urgent);
        }
        // Callbacks send replies, so run them outside the lock.
        released.into_iter().for_each(PendingAck::miss);
    }

    /// Releases replies whose batch timed out while still queued, which happens when a hung node fills the window.
    fn release_overdue_acks(&self) {
        let now = self.clock.uptime();
        let mut released: Vec<PendingAck> = Vec::new();
        {
            let mut state = self.state.lock();
            let overdue = |batch: &mut Batch| batch.created + self.ack_timeout <= now;
            while let Some(mut batch) = state.urgent.pop_front_if(overdue) {
                released.extend(batch.ack.take());
                state.waiting.push_back(batch);
            }
        }
        // Callbacks send replies, so run them outside the lock.
        released.into_iter().for_each(PendingAck::miss);
    }

    /// Moves all batches and the gap flag to the queue of the node's next incarnation.
    ///
    /// A restarted node pulls its partitions, but its sources may lack deltas that had no other recipient or were
    /// addressed to its whole region.
    pub(crate) fn move_to(&self, to: &Arc<Self>) {
        let (urgent, waiting, gap) = {
            let mut state = self.state.lock();
            state.successor = Some(to.clone());
            state.bytes = 0;
            let gap = std::mem::take(&mut state.gap);
            (std::mem::take(&mut state.urgent), std::mem::take(&mut state.waiting), gap)
        };
        let mut state = to.state.lock();
        state.gap |= gap;
        state.bytes += urgent.iter().chain(&waiting).map(|batch| batch.bytes.len()).sum::<usize>();
        state.urgent.extend(urgent);
        state.waiting.extend(waiting);
    }

    /// Moves as many cross-region batches as fit to the queue of another node in the same remote region.
    pub(crate) fn redirect_cross_region(&self, to: &Arc<Self>) {
        // The batches count against this queue until they are moved.
        let mut moved: VecDeque<Batch>;
        {
            let mut state = self.state.lock();
            let waiting = std::mem::take(&mut state.waiting);
            (moved, state.waiting) = waiting.into_iter().partition(|batch: &Batch| batch.forward);
        }
        if moved.is_empty() {
            return;
        }
        let mut bytes = 0;
        {
            let mut state = to.state.lock();
            while let Some(batch) = moved.pop_front_if(|batch| state.bytes + batch.bytes.len() <= to.limit) {
                bytes += batch.bytes.len();
                state.bytes += batch.bytes.len();
                state.waiting.push_back(batch);
            }
        }
        let mut state = self.state.lock();
        state.bytes -= bytes;
        moved.append(&mut state.waiting);
        state.waiting = moved;
    }

    /// Returns and clears the flag for dropped deltas. Returns false while the node is unreachable.
    pub(crate) fn take_gap(&self) -> bool {
        let mut state = self.state.lock();
        self.link.is_routable() && std::mem::take(&mut state.gap)
    }

    /// Whether everything has been delivered.
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.urgent.is_empty() && state.waiting.is_empty() && state.in_flight == 0
    }

    pub fn status(&self) -> QueueStatus {
        let now = self.clock.uptime();
        let state = self.state.lock();
        let oldest = [&state.urgent, &state.waiting].into_iter().filter_map(|queue| Some(queue.front()?.created)).min();
        QueueStatus {
            batches: state.urgent.len() + state.waiting.len() + state.in_flight,
            bytes: state.bytes,
            lag: oldest.map(|created| now.saturating_sub(created)).unwrap_or_default(),
            ..state.counts
        }
    }
}

/// A batch in flight.
struct InFlightBatch {
    queue: Arc<DeltaQueue>,
    batch: Option<Batch>,
    request: ReplicationRequest,
}

impl InFlightBatch {
    fn bytes(&self) -> usize {
        match &self.request {
            ReplicationRequest::Deltas { records, .. } => records.len(),
            _ => 0,
        }
    }

    fn delivered(&mut self) {
        let Some(batch) = self.batch.take() else { return };
        let bytes = self.bytes();
        {
            let mut state = self.queue.state.lock();
            state.in_flight -= 1;
            state.bytes = state.bytes.saturating_sub(bytes);
            state.counts.delivered += batch.record_count as u64;
            state.counts.delivered_bytes += bytes as u64;
        }
        batch.traces.into_iter().for_each(RequestTrace::finish);
        drop(batch.ack);
        self.queue.pump();
    }

    /// Drops the batch and flags a gap, so that anti-entropy repairs the loss.
    fn undeliverable(&mut self) {
        let Some(mut batch) = self.batch.take() else { return };
        batch.traces.iter_mut().for_each(|trace| trace.fail(ErrorType::MergeFailed));
        let bytes = self.bytes();
        let successor = {
            let mut state = self.queue.state.lock();
            state.in_flight -= 1;
            state.bytes = state.bytes.saturating_sub(bytes);
            state.counts.dropped += batch.record_count as u64;
            state.gap |= state.successor.is_none();
            state.successor.clone()
        };
        if let Some(successor) = successor {
            successor.state.lock().gap = true;
        }
        if let Some(ack) = batch.ack {
            ack.miss();
        }
    }

    /// Requeues the batch for a retry.
    fn requeue(&mut self, error: ErrorType) {
        let Some(mut batch) = self.batch.take() else { return };
        batch.traces.iter_mut().for_each(|trace| trace.end_call(Some(error)));
        // The client does not wait for the retry: the owner has the announce, and the replica will receive it.
        let ack = batch.ack.take();
        if let ReplicationRequest::Deltas { records, .. } = &mut self.request {
            batch.bytes = std::mem::take(records).into_vec();
        }
        let successor = {
            let mut state = self.queue.state.lock();
            state.in_flight -= 1;
            state.counts.resent += 1;
            state.successor.clone()
        };
        let queue = successor.as_ref().unwrap_or(&self.queue);
        {
            let mut state = queue.state.lock();
            if successor.is_some() {
                state.bytes += batch.bytes.len();
            }
            state.waiting.push_front(batch);
        }
        if let Some(ack) = ack {
            ack.miss();
        }
    }
}

impl Completion for InFlightBatch {
    type Reply = ReplicationReply;

    fn reply(&mut self, reply: ReplicationReply, _last: bool) {
        match reply {
            ReplicationReply::Done => self.delivered(),
            _ => self.requeue(ErrorType::UnexpectedReply),
        }
    }

    fn failed(mut self: Box<Self>, error: LinkError) {
        match error {
            // The request could not be encoded or decoded, so a retry would fail too.
            LinkError::Rejected(RejectReason::Malformed) => self.undeliverable(),
            error => self.requeue(ErrorType::Link(error.kind())),
        }
    }
}

#[cfg(test)]
mod memory_net;
#[cfg(test)]
mod tests;
