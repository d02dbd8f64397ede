//! Watches: requests to trace the next announces of a torrent, client or user.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::RwLock;
use tidings_common::clock::Uptime;
use tidings_telemetry::trace::Limiter;

use super::request::{Request, Subject};

/// Maximum lifetime of a watch that is not renewed.
pub const MAX_WATCH: Duration = Duration::from_secs(600);
const MAX_WATCHES: usize = 8;
/// Maximum traces per second and watch, on each node.
const TRACES_PER_SECOND: u32 = 10;

/// The watches of a node.
#[derive(Default)]
pub struct Watches {
    /// Uptime at which the last watch expires, in milliseconds. Requests read nothing else while none is active.
    until: AtomicU64,
    active: RwLock<Vec<Watch>>,
}

struct Watch {
    id: u64,
    subject: Subject,
    expires: Uptime,
    limiter: Limiter,
}

/// The node has as many watches as it allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{MAX_WATCHES} watches are already active; wait until one expires")]
pub struct TooManyWatches;

impl Watches {
    /// Starts or renews a watch, which lasts for `duration`, up to [`MAX_WATCH`], from the uptime `now`.
    ///
    /// # Errors
    /// If eight other watches are active.
    pub fn start(&self, id: u64, subject: Subject, duration: Duration, now: Uptime) -> Result<(), TooManyWatches> {
        let mut active = self.active.write();
        active.retain(|watch| watch.id != id && watch.expires > now);
        if active.len() >= MAX_WATCHES {
            return Err(TooManyWatches);
        }
        let expires = now + duration.min(MAX_WATCH);
        active.push(Watch { id, subject: subject.normalized(), expires, limiter: Limiter::new(TRACES_PER_SECOND) });
        self.until.fetch_max(expires.as_millis(), Relaxed);
        Ok(())
    }

    /// Whether any watch may be active at the uptime `now`.
    #[inline]
    pub(crate) fn any(&self, now: Uptime) -> bool {
        let until = self.until.load(Relaxed);
        until != 0 && now < Uptime::from_millis(until)
    }

    /// Erases the subjects of expired watches.
    pub fn forget(&self, now: Uptime) {
        self.active.write().retain(|watch| watch.expires > now);
    }

    /// Returns the ID of a watch that wants a trace of this request.
    pub(super) fn matching(&self, request: &Request) -> Option<u64> {
        let now = request.times.received;
        if !self.any(now) {
            return None;
        }
        let wants = |watch: &&Watch| {
            watch.expires > now
                && request.subjects().any(|subject| subject == watch.subject)
                && watch.limiter.allow(now)
        };
        self.active.read().iter().find(wants).map(|watch| watch.id)
    }
}

#[cfg(test)]
mod tests {
    use tidings_telemetry::outcome::Action;
    use tidings_telemetry::trace::{BatchTimes, Caller};

    use super::*;

    fn by_user(user: u32, now: Uptime) -> Request {
        let caller = Caller { user: Some(user), ..Caller::udp([192, 0, 2, 1].into()) };
        Request { action: Action::Announce, caller: Some(caller), announce: None, times: BatchTimes::at(now) }
    }

    #[test]
    fn watch_expires_unless_it_is_renewed() {
        let watches = Watches::default();
        let lease = Duration::from_secs(10);
        let matching_at = |second| watches.matching(&by_user(1, Uptime::from_secs(second)));
        watches.start(7, Subject::User(1), lease, Uptime::ZERO).unwrap();
        watches.start(7, Subject::User(1), lease, Uptime::from_secs(5)).unwrap();
        assert_eq!([14, 15].map(matching_at), [Some(7), None]);
    }

    #[test]
    fn watches_are_bounded_in_number_rate_and_time() {
        let watches = Watches::default();
        let start = |id, now| watches.start(id, Subject::User(id as u32), Duration::MAX, now);
        for id in 0..MAX_WATCHES as u64 {
            start(id, Uptime::ZERO).unwrap();
        }
        assert_eq!(start(99, Uptime::ZERO), Err(TooManyWatches));
        assert_eq!(start(3, Uptime::ZERO), Ok(()), "a renewal");

        let matches: Vec<_> = (0..100).filter_map(|_| watches.matching(&by_user(3, Uptime::ZERO))).collect();
        assert_eq!(matches, [3; TRACES_PER_SECOND as usize]);
        assert_eq!(watches.matching(&by_user(99, Uptime::ZERO)), None);
        assert_eq!(watches.matching(&by_user(3, Uptime::ZERO + MAX_WATCH)), None);
        assert_eq!(start(99, Uptime::ZERO + MAX_WATCH), Ok(()));
    }
}
