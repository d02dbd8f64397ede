//! Idle tracking for connections.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use tokio::time::Instant;

/// Time of a connection's last use. Only complete requests count, so slow and stuck clients time out like idle ones.
#[derive(Debug)]
pub struct Activity {
    opened: Instant,
    /// Milliseconds since `opened`, at least one; 0 before the first request.
    last: AtomicU64,
    messages: AtomicU32,
    /// Requests and handshakes in progress.
    pending: AtomicU32,
    /// The timeout that the latest response has named, in milliseconds; [`NO_TIMEOUT`] if none has since the last request.
    named_timeout: AtomicU64,
}

const NO_TIMEOUT: u64 = u64::MAX;

/// Counts a request or a handshake as in progress until it is dropped.
pub(super) struct Pending<'a>(&'a Activity);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Relaxed);
    }
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            opened: Instant::now(),
            last: AtomicU64::new(0),
            messages: AtomicU32::new(0),
            pending: AtomicU32::new(0),
            named_timeout: AtomicU64::new(NO_TIMEOUT),
        }
    }

    pub(super) fn begin(&self) -> Pending<'_> {
        self.pending.fetch_add(1, Relaxed);
        Pending(self)
    }

    /// Whether the client waits for a response or for the end of a handshake.
    pub(super) fn is_pending(&self) -> bool {
        self.pending.load(Relaxed) > 0
    }

    /// Records a complete request or WebSocket message.
    pub fn count_message(&self) {
        self.messages.fetch_add(1, Relaxed);
        self.named_timeout.store(NO_TIMEOUT, Relaxed);
        self.touch();
    }

    /// Records a response that tells the client for how long the connection stays open from now on.
    pub(super) fn name_timeout(&self, timeout: Duration) {
        self.named_timeout.store(timeout.as_millis() as u64, Relaxed);
        self.touch();
    }

    /// Whether the client has all its responses, and would lose nothing if the connection closed.
    pub(super) fn is_idle(&self) -> bool {
        self.messages() > 0 && !self.is_pending()
    }

    /// Returns the number of complete messages, which wraps.
    pub(super) fn messages(&self) -> u32 {
        self.messages.load(Relaxed)
    }

    /// Records a sign of life, such as a pong or a response chunk that the client has taken.
    pub fn touch(&self) {
        self.last.store((self.opened.elapsed().as_millis() as u64).max(1), Relaxed);
    }

    pub fn last(&self) -> Instant {
        self.opened + Duration::from_millis(self.last.load(Relaxed))
    }

    /// Deadline for the next request. The timeout is `first` before the first request, and later the one that a response
    /// has named, or else `idle`.
    pub(super) fn deadline(&self, first: Duration, idle: Duration) -> Instant {
        let timeout = match self.named_timeout.load(Relaxed) {
            _ if self.last.load(Relaxed) == 0 => first,
            NO_TIMEOUT => idle,
            millis => Duration::from_millis(millis),
        };
        self.last() + timeout
    }
}
