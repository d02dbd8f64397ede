//! For how long an idle connection stays open, and how its client is told.
//!
//! Transmission leaves its connection open after an announce, and next uses the tracker half an hour later. Seedboxes and
//! proxies use theirs again. A connection is therefore kept for `limits.http_idle_timeout` only if there is a sign of
//! that, and otherwise for [`BRIEF_TIMEOUT`]. The signs are:
//!
//! * It belongs to a trusted proxy, or has brought anything but one announce or scrape.
//! * Its host has connected before within the idle timeout. A host gets one such connection per timeout, because many
//!   clients may share its address.
//!
//! Each reply names the time. The clients in Node.js (WebTorrent 3.0.21) rely on that: they do not repeat an announce
//! that crosses a silent close, and return only after 30 minutes.

use std::hash::BuildHasher;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::quality::RandomState;
use hyper::header::{HeaderName, HeaderValue};
use tidings_common::clock::Uptime;
use tidings_protocol::Host;

/// The header that names the timeout (RFC 2068 §19.7.1.1).
pub(super) static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
/// Node.js stops using a connection a second early, so it would never reuse one with a shorter timeout.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
/// At 500 new hosts per second, a host is remembered for a minute on average.
const SLOTS: usize = 1 << 15;

/// An idle timeout.
pub(super) struct IdleTimeout {
    pub duration: Duration,
    /// The value of [`KEEP_ALIVE`].
    pub header: HeaderValue,
}

/// Chooses the idle timeouts of the connections of all listeners.
pub(super) struct KeepAlive {
    pub brief: IdleTimeout,
    pub full: IdleTimeout,
    hasher: RandomState,
    /// A direct-mapped table of [`Visit`]s. A lost update or a collision only changes the timeout of one connection.
    visits: Box<[AtomicU64]>,
}

/// What is remembered of a host. Times are seconds of uptime, which wrap.
#[derive(Clone, Copy)]
struct Visit {
    fingerprint: u32,
    seen: u16,
    /// When it last got a connection with the full timeout.
    granted: u16,
}

impl IdleTimeout {
    fn new(duration: Duration) -> Self {
        let header = HeaderValue::try_from(format!("timeout={}", duration.as_secs())).expect("it is ASCII");
        Self { duration, header }
    }
}

impl Visit {
    const fn from_bits(bits: u64) -> Self {
        Self { fingerprint: (bits >> 32) as u32, seen: (bits >> 16) as u16, granted: bits as u16 }
    }

    const fn to_bits(self) -> u64 {
        (self.fingerprint as u64) << 32 | (self.seen as u64) << 16 | self.granted as u64
    }
}

impl KeepAlive {
    /// `idle_timeout` is the setting `limits.http_idle_timeout`.
    pub(super) fn new(idle_timeout: Duration) -> Self {
        Self {
            brief: IdleTimeout::new(BRIEF_TIMEOUT.min(idle_timeout)),
            full: IdleTimeout::new(idle_timeout),
            hasher: RandomState::default(),
            visits: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Returns the timeout of a connection on which `host` has sent its first announce or scrape.
    pub(super) fn after_first_request(&self, host: Host, now: Uptime) -> &IdleTimeout {
        let hash = self.hasher.hash_one(host.id);
        let slot = &self.visits[hash as usize % SLOTS];
        let now = now.as_secs() as u16;
        let is_recent = |time: u16| u64::from(now.wrapping_sub(time)) < self.full.duration.as_secs();
        let known = Visit::from_bits(slot.load(Relaxed));
        let long_ago = now.wrapping_sub(u16::MAX / 2);
        let mut visit = Visit { fingerprint: (hash >> 32) as u32, seen: now, granted: long_ago };
        let mut timeout = &self.brief;
        if known.fingerprint == visit.fingerprint && is_recent(known.seen) {
            if is_recent(known.granted) {
                visit.granted = known.granted;
            } else {
                visit.granted = now;
                timeout = &self.full;
            }
        }
        slot.store(visit.to_bits(), Relaxed);
        timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_that_returns_gets_one_lasting_connection_per_timeout() {
        let keep_alive = KeepAlive::new(Duration::from_secs(60));
        let timeout = |id, second| {
            keep_alive.after_first_request(Host { prefix: 1, id }, Uptime::from_secs(second)).duration.as_secs()
        };
        assert_eq!([timeout(1, 0), timeout(1, 10), timeout(1, 11), timeout(1, 69), timeout(1, 70)], [2, 60, 2, 2, 60]);
        assert_eq!([timeout(2, 100), timeout(2, 1900)], [2, 2], "an ordinary client");
    }
}
