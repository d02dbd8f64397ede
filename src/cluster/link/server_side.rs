//! The serving side of a connection: request validation, dispatch and replies.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tidings_common::faults;
use tidings_telemetry::trace::TraceContext;
use tokio::time::Instant;

use super::api::Dispatch;
use super::connection::{CloseReason, Role};
use super::outgoing::{Outgoing, PushError};
use crate::NodeId;
use crate::rpc::{self, Frame, FrameError, RejectReason, Request, RequestTraces, ServiceId};

/// Interval between unsolicited pongs while pings are stuck behind a large request.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Answers the requests of one connection.
pub(super) struct ServerSide {
    pub(super) connection: Arc<ReplySender>,
    pub(super) from: NodeId,
    pub(super) service: Arc<dyn Dispatch>,
    /// The incarnation of this node.
    pub(super) incarnation: u64,
    /// Set if the remote certificate is revoked after the handshake.
    pub(super) revoked: Arc<AtomicBool>,
    pub(super) max_in_flight: usize,
    pub(super) idle_timeout: Duration,
    pub(super) idle_check_at: Instant,
    pub(super) received_since_check: bool,
    /// Shared with the registry of connections, to which it shows that the other node still gets through.
    pub(super) ponged_at: Arc<Mutex<Instant>>,
}

impl ServerSide {
    fn pong(&mut self, id: u64) {
        *self.ponged_at.lock() = Instant::now();
        self.connection.push_control(|out| rpc::write_pong(out, id));
    }

    fn request(&self, id: u64, incarnation: u64, service: ServiceId, body: &[u8], traces: &[u8]) {
        if incarnation != self.incarnation && !faults::NO_FENCING.is_on() {
            return self.connection.reject(id, RejectReason::Incarnation);
        }
        if self.connection.is_full(self.max_in_flight, body.len()) {
            return self.connection.reject(id, RejectReason::Overloaded);
        }
        let connection = &self.connection;
        let from = &self.from;
        let revoked = self.revoked.load(Relaxed);
        self.service.dispatch(IncomingRequest { from, service, connection, revoked, id, body, traces });
    }
}

/// An undecoded request, borrowed from the read buffer of its connection.
pub struct IncomingRequest<'a> {
    pub(super) from: &'a NodeId,
    pub(super) service: ServiceId,
    connection: &'a Arc<ReplySender>,
    revoked: bool,
    id: u64,
    body: &'a [u8],
    traces: &'a [u8],
}

impl IncomingRequest<'_> {
    /// Decodes the request and counts it as in flight.
    pub(super) fn accept<R: Request>(&self) -> Result<(R, ReplyTo<R::Reply>), RejectReason> {
        if self.service != R::SERVICE {
            return Err(RejectReason::UnknownService);
        }
        let request: R = rpc::decode(self.body).map_err(|_| RejectReason::Malformed)?;
        if self.revoked && !request.is_allowed_after_revocation() {
            return Err(RejectReason::NotHeld);
        }
        Ok((request, ReplyTo::new(self.connection.clone(), self.id, self.body.len(), rpc::traces(self.traces))))
    }

    pub(super) fn reject(&self, reason: RejectReason) {
        self.connection.reject(self.id, reason);
    }
}

impl Role for ServerSide {
    fn frame(&mut self, frame: Frame<'_>) -> Result<(), CloseReason> {
        match frame {
            Frame::Request { id, incarnation, service, body, traces } => {
                self.request(id, incarnation, service, body, traces)
            }
            Frame::Ping(id) => self.pong(id),
            _ => return Err(FrameError::Kind.into()),
        }
        Ok(())
    }

    fn received(&mut self, is_partial: bool) {
        self.received_since_check = true;
        if is_partial && self.ponged_at.lock().elapsed() >= PROGRESS_INTERVAL {
            // No ping has this id.
            self.pong(0);
        }
    }

    fn tick_at(&self) -> Instant {
        self.idle_check_at
    }

    fn tick(&mut self, now: Instant) -> Result<(), CloseReason> {
        if !std::mem::take(&mut self.received_since_check) {
            return Err(CloseReason::IdleTimeout);
        }
        self.idle_check_at = now + self.idle_timeout;
        Ok(())
    }
}

/// The send queue and request accounting of one inbound connection.
pub(super) struct ReplySender {
    pub(super) outgoing: Outgoing,
    /// Maximum frame size in bytes.
    pub(super) frame: usize,
    pub(super) cut_off: Arc<AtomicU64>,
    /// Number of requests awaiting their final reply.
    unanswered: AtomicUsize,
    /// Total size of the unanswered requests.
    unanswered_bytes: AtomicUsize,
    /// The limit of `unanswered_bytes`.
    limit_bytes: usize,
}

impl ReplySender {
    /// `queue` is the byte limit for unanswered requests and, separately, for queued replies.
    pub(super) fn new(queue: usize, frame: usize, cut_off: Arc<AtomicU64>) -> Self {
        let outgoing = Outgoing::new(queue);
        outgoing.open();
        Self {
            outgoing,
            frame,
            cut_off,
            unanswered: AtomicUsize::new(0),
            unanswered_bytes: AtomicUsize::new(0),
            limit_bytes: queue,
        }
    }

    /// Whether another request of `bytes` bytes would exceed the in-flight limits.
    pub(super) fn is_full(&self, max_in_flight: usize, bytes: usize) -> bool {
        let waiting = self.unanswered_bytes.load(Relaxed);
        self.unanswered.load(Relaxed) >= max_in_flight || waiting.saturating_add(bytes) > self.limit_bytes
    }

    pub(super) fn reply(&self, id: u64, reply: &impl Serialize, last: bool) {
        match self.outgoing.push(|out| rpc::write_reply(out, id, last, reply, self.frame)) {
            Ok(()) | Err(PushError::Closed) => {}
            Err(PushError::Frame) => {
                tracing::warn!(worker = "link", "reply exceeds the frame limit of {} bytes", self.frame);
                self.reject(id, RejectReason::Malformed);
            }
            Err(PushError::Full) => self.cut_off(),
        }
    }

    fn reject(&self, id: u64, reason: RejectReason) {
        self.push_control(|out| rpc::write_reject(out, id, reason));
    }

    /// Queues a frame that cannot exceed the frame limit.
    fn push_control(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let pushed = self.outgoing.push(|out| {
            write(out);
            Ok(())
        });
        if pushed == Err(PushError::Full) {
            self.cut_off();
        }
    }

    /// Disconnects a node that sends requests but does not read the replies.
    pub(super) fn cut_off(&self) {
        self.cut_off.fetch_add(1, Relaxed);
        self.outgoing.close();
    }
}

/// Handle for replying to one request, from any thread and optionally in parts.
///
/// Dropping all clones before the final reply rejects the request with [`RejectReason::Overloaded`], so the caller
/// need not wait for its timeout.
#[derive(Clone)]
pub struct ReplyTo<T>(Arc<OpenReply>, PhantomData<fn(T)>);

struct OpenReply {
    connection: Arc<ReplySender>,
    id: u64,
    /// Request size.
    bytes: usize,
    traces: RequestTraces,
    done: AtomicBool,
}

impl OpenReply {
    /// Marks the request as no longer in flight. Returns `false` if it was already finished.
    fn finish(&self) -> bool {
        let was_open = !self.done.swap(true, AcqRel);
        if was_open {
            self.connection.unanswered.fetch_sub(1, Relaxed);
            self.connection.unanswered_bytes.fetch_sub(self.bytes, Relaxed);
        }
        was_open
    }
}

impl<T: Serialize> ReplyTo<T> {
    pub(super) fn new(connection: Arc<ReplySender>, id: u64, bytes: usize, traces: RequestTraces) -> Self {
        connection.unanswered.fetch_add(1, Relaxed);
        connection.unanswered_bytes.fetch_add(bytes, Relaxed);
        Self(Arc::new(OpenReply { connection, id, bytes, traces, done: AtomicBool::new(false) }), PhantomData)
    }

    /// Queues a partial or final reply. Does nothing after the final reply or a disconnect. Closes the connection if
    /// the send queue is full.
    pub fn send(&self, reply: &T, last: bool) {
        let is_open = if last { self.0.finish() } else { !self.0.done.load(Relaxed) };
        if is_open {
            self.0.connection.reply(self.0.id, reply, last);
        }
    }

    /// Ends the request with an error. Does nothing after the final reply or a disconnect.
    pub fn reject(&self, reason: RejectReason) {
        if self.0.finish() {
            self.0.connection.reject(self.0.id, reason);
        }
    }

    /// Returns the request's trace contexts, each paired with the index of its announce.
    pub fn traces(&self) -> &[(u16, TraceContext)] {
        &self.0.traces
    }
}

impl Drop for OpenReply {
    fn drop(&mut self) {
        if !*self.done.get_mut() && self.finish() {
            self.connection.reject(self.id, RejectReason::Overloaded);
        }
    }
}
