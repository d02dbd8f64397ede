//! When a connection was last used.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// When a connection was last used. Idle, stuck and slow clients all look the same: no complete request in time.
#[derive(Debug)]
pub(super) struct Activity {
    opened: Instant,
    /// Milliseconds since `opened`, at least one; 0 before the first request.
    last: AtomicU64,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self { opened: Instant::now(), last: AtomicU64::new(0) }
    }

    /// Notes that a request was received or a piece of a reply was sent.
    pub(super) fn touch(&self) {
        self.last.store((self.opened.elapsed().as_millis() as u64).max(1), Relaxed);
    }

    pub(super) fn last(&self) -> Instant {
        self.opened + Duration::from_millis(self.last.load(Relaxed))
    }

    /// When the next request must have arrived: within `first` for the first one, within `idle` for all others.
    pub(super) fn deadline(&self, first: Duration, idle: Duration) -> Instant {
        let patience = if self.last.load(Relaxed) == 0 { first } else { idle };
        self.last() + patience
    }
}
