//! Connection counters of the HTTP frontend.

use std::sync::atomic::AtomicU64;

/// Metrics of the HTTP frontend. `connections_open` is a gauge; the rest are counters.
#[derive(Debug, Default)]
pub struct HttpMetrics {
    pub connections_open: AtomicU64,
    pub connections_accepted: AtomicU64,
    /// Connections closed at a limit, because their host held the most.
    pub connections_evicted: AtomicU64,
    /// Connections closed on accept, because they had queued during a restart.
    pub connections_rejected: AtomicU64,
    /// Connections closed by the idle or first-request timeout.
    pub connections_timed_out: AtomicU64,
    /// Connections closed after a protocol error.
    pub connections_malformed: AtomicU64,
    /// Connections that ended with a panic, which is always a bug.
    pub connection_panics: AtomicU64,
    /// Failed `accept` calls, usually because file descriptors are exhausted.
    pub accept_errors: AtomicU64,
    pub tls_handshake_failures: AtomicU64,
}
