//! Counters of the UDP frontends.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::access::Rejection;

/// Result of handling a datagram. Every datagram is counted exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum UdpOutcome {
    /// A connect request that received a connection id.
    Connect,
    /// An announce that was dispatched to its owner.
    Announce,
    /// An admitted scrape.
    Scrape,
    /// An announce or scrape with an expired or invalid connection id; gets an error reply.
    BadConnectionId,
    /// A malformed request; gets an error reply only if its connection id is valid.
    Malformed,
    /// A request rejected by the torrent or client list or by private mode; gets an error reply.
    Forbidden,
    /// Dropped: the source network is blocked.
    Blocked,
    /// Dropped: a connect over the client's rate limit.
    LimitedConnect,
    /// Dropped: an announce over the client's or the torrent's rate limit.
    LimitedAnnounce,
    /// Dropped: a scrape over the client's rate limit.
    LimitedScrape,
    /// Dropped: an announce that was queued while the thread was paused.
    Late,
    /// Dropped: owner queue full, too many pending scrapes, or over the emergency rate limit.
    Shed,
    /// Dropped: source port 0, oversized, or without a header from a trusted proxy.
    Unanswerable,
}

impl UdpOutcome {
    /// Every outcome, with the values of its metric labels `action` and `outcome`.
    pub const ALL: [(Self, &'static str, &'static str); 13] = [
        (Self::Connect, "connect", "ok"),
        (Self::Announce, "announce", "ok"),
        (Self::Scrape, "scrape", "ok"),
        (Self::BadConnectionId, "unknown", "bad_connection_id"),
        (Self::Malformed, "unknown", "malformed"),
        (Self::Forbidden, "announce", "forbidden"),
        (Self::Blocked, "unknown", "blocked"),
        (Self::LimitedConnect, "connect", "rate_limited"),
        (Self::LimitedAnnounce, "announce", "rate_limited"),
        (Self::LimitedScrape, "scrape", "rate_limited"),
        (Self::Late, "announce", "late"),
        (Self::Shed, "unknown", "shed"),
        (Self::Unanswerable, "unknown", "discarded"),
    ];

    /// Maps a rejection to its outcome. `limited` is the rate limit outcome for the type of request.
    pub(super) const fn rejected(rejection: Rejection, limited: Self) -> Self {
        match rejection {
            Rejection::BlockedNetwork => Self::Blocked,
            Rejection::ClientRateLimit | Rejection::TorrentRateLimit => limited,
            Rejection::EmergencyRateLimit => Self::Shed,
            Rejection::BlockedClient | Rejection::DeniedTorrent => Self::Forbidden,
        }
    }
}

/// Datagram counters of one address family, by outcome.
#[derive(Debug, Default)]
pub struct UdpMetrics {
    counts: [AtomicU64; UdpOutcome::ALL.len()],
}

/// Non-atomic counters for one batch, added to [`UdpMetrics`] when the batch ends.
#[derive(Debug, Default)]
pub struct BatchCounts([u64; UdpOutcome::ALL.len()]);

impl UdpMetrics {
    /// Number of datagrams with this outcome since startup.
    pub fn get(&self, outcome: UdpOutcome) -> u64 {
        self.counts[outcome as usize].load(Relaxed)
    }

    pub fn add(&self, batch: &BatchCounts) {
        for (count, more) in self.counts.iter().zip(batch.0) {
            if more > 0 {
                count.fetch_add(more, Relaxed);
            }
        }
    }
}

impl BatchCounts {
    pub fn count(&mut self, outcome: UdpOutcome, more: usize) {
        self.0[outcome as usize] += more as u64;
    }

    /// Reclassifies announces that did not fit in their owner's queue.
    pub fn shed(&mut self, announces: usize) {
        self.0[UdpOutcome::Announce as usize] -= announces as u64;
        self.0[UdpOutcome::Shed as usize] += announces as u64;
    }
}
