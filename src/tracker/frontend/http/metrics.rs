//! Counters of the HTTP frontend.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_protocol::Family;

/// The type of an HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpAction {
    /// An announce (BEP 3).
    Announce,
    /// A scrape (BEP 48).
    Scrape,
    /// Any other request, or a rejected TLS handshake.
    Other,
}

impl HttpAction {
    /// Every action, in the order of declaration.
    pub const ALL: [Self; 3] = [Self::Announce, Self::Scrape, Self::Other];

    /// The value of the metric label `action`.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Announce => "announce",
            Self::Scrape => "scrape",
            Self::Other => "other",
        }
    }
}

/// Result of handling an HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpOutcome {
    Ok,
    /// Malformed query, unknown path or unsupported method.
    Invalid,
    /// Rejected by the torrent or client list or by private mode, or a full scrape while that is disabled.
    Denied,
    /// The client's network is blocked.
    Blocked,
    /// Over the client's or the torrent's rate limit, or the limit on full scrapes.
    Limited,
    /// A trusted proxy did not send the client's address.
    BadProxy,
    /// The owner timed out, or the emergency rate limit was exceeded.
    Unavailable,
    /// The request was queued while its thread was paused, so its connection was closed.
    Late,
}

impl HttpOutcome {
    /// Every outcome, in the order of declaration.
    pub const ALL: [Self; 8] = [
        Self::Ok,
        Self::Invalid,
        Self::Denied,
        Self::Blocked,
        Self::Limited,
        Self::BadProxy,
        Self::Unavailable,
        Self::Late,
    ];

    /// The value of the metric label `outcome`.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Invalid => "invalid",
            Self::Denied => "denied",
            Self::Blocked => "blocked",
            Self::Limited => "rate_limited",
            Self::BadProxy => "bad_proxy",
            Self::Unavailable => "unavailable",
            Self::Late => "late",
        }
    }
}

/// Metrics of the HTTP frontend. `connections_open` is a gauge; the rest are counters.
#[derive(Debug, Default)]
pub struct HttpMetrics {
    /// By family, action and outcome.
    requests: [[[AtomicU64; HttpOutcome::ALL.len()]; HttpAction::ALL.len()]; 2],
    pub connections_open: AtomicU64,
    pub connections_accepted: AtomicU64,
    /// Connections closed to make room for newer ones.
    pub connections_evicted: AtomicU64,
    /// Connections closed on accept: at a limit with nothing to evict, or queued during a restart.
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

impl HttpMetrics {
    /// Counts one request. `family` is the address family of the connection.
    pub fn count(&self, family: Family, action: HttpAction, outcome: HttpOutcome) {
        self.requests[family as usize][action as usize][outcome as usize].fetch_add(1, Relaxed);
    }

    /// Number of requests with this action and outcome, summed over both address families.
    pub fn requests(&self, action: HttpAction, outcome: HttpOutcome) -> u64 {
        [Family::V4, Family::V6].map(|family| self.requests_by(family, action, outcome)).iter().sum()
    }

    /// Number of requests with this address family, action and outcome.
    pub fn requests_by(&self, family: Family, action: HttpAction, outcome: HttpOutcome) -> u64 {
        self.requests[family as usize][action as usize][outcome as usize].load(Relaxed)
    }
}
