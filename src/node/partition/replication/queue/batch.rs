//! Changes on their way to one other node, in one request.

use std::time::Duration;

use crate::partition::replication::ack::PendingAck;
use tidings_common::telemetry::trace::RequestTrace;

/// Waiting batches are sent as one until it has this many bytes. Announces and pings use the same connection and wait behind all
/// that is in flight, so this is far below what a request can carry.
const MERGED_BYTES: usize = 4 << 10;

pub(super) struct Batch {
    pub(super) pieces: Vec<u8>,
    pub(super) records: usize,
    pub(super) made: Duration,
    pub(super) forward: bool,
    pub(super) ack: Option<PendingAck>,
    /// Its traces, if some of its records come from traced announces.
    pub(super) traces: Vec<RequestTrace>,
}

impl Batch {
    /// Whether a later batch can be sent with this one. The ages of records count from the second in which their batch was made.
    pub(super) fn takes(&self, more: &Self) -> bool {
        self.pieces.len() < MERGED_BYTES
            && self.ack.is_none()
            && more.ack.is_none()
            && self.forward == more.forward
            && self.made.as_secs() == more.made.as_secs()
    }

    pub(super) fn append(&mut self, more: Self) {
        self.pieces.extend_from_slice(&more.pieces);
        self.records += more.records;
        self.traces.extend(more.traces);
    }
}
