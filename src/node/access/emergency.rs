//! Emergency mode: clients are to announce less often, and fewer of their requests are served. Operators switch it on for all
//! nodes, and it ends by itself.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tidings_common::clock::Now;
use tidings_common::config::Settings;

/// The longest interval that clients accept, in seconds.
pub const LONGEST_INTERVAL: u32 = 10_800;
/// How much later than its interval says, variation included, a client may announce again, in seconds.
const DELAY: u32 = 60;
/// The longest lifetime of a peer, as in the settings.
const MAX_TTL: u32 = 32_000;
/// How much of the node's time requests that come at once may use up in advance.
const BURST: Duration = Duration::from_millis(200);

/// Whether the node is in emergency mode, and what follows from it. Shared by all threads.
#[derive(Debug)]
pub struct Emergency {
    /// The uptime at which it ends or has ended, in milliseconds; negative if that was before the start.
    end: AtomicI64,
    /// In seconds: the usual one, and the one in emergency mode.
    intervals: [u32; 2],
    stale_intervals: [u32; 2],
    peer_ttls: [u16; 2],
    divide_rates: u32,
    /// How much of the node's time each request uses up, in nanoseconds; zero without a limit.
    each: u64,
    /// The uptime until which requests have used up the node's time, in nanoseconds.
    used: AtomicU64,
}

impl Emergency {
    /// Not in emergency mode.
    pub fn new(settings: &Settings) -> Self {
        let (announce, emergency) = (&settings.announce, &settings.emergency);
        let longer = emergency.interval.max(announce.interval);
        // Clients announce that much later, plus the variation of 10 %; and three quarters of a lifetime have to be enough, as
        // replicas may miss a renewal in the first one (`swarm::Record::renewal_due`).
        let more = ((longer - announce.interval) * 11 * 4).div_ceil(10 * 3);
        let longer_ttl = (u32::from(announce.peer_ttl) + more).min(MAX_TTL) as u16;
        let peer_ttls = [announce.peer_ttl, longer_ttl.max(announce.peer_ttl)];
        Self {
            end: AtomicI64::new(i64::MIN),
            intervals: [announce.interval, longer],
            stale_intervals: [stale_interval(announce.interval, peer_ttls[0]), stale_interval(longer, peer_ttls[1])],
            peer_ttls,
            divide_rates: emergency.divide_rates,
            each: 1_000_000_000u64.checked_div(emergency.requests.into()).unwrap_or_default(),
            used: AtomicU64::new(0),
        }
    }

    /// Emergency mode ends or has ended at `end`, in milliseconds since the Unix epoch.
    pub fn set_end(&self, end: u64, now: Now) {
        let end = millis(now.uptime).saturating_add_unsigned(end).saturating_sub_unsigned(now.wall_millis);
        self.end.store(end, Relaxed);
    }

    #[inline]
    pub fn is_on(&self, uptime: Duration) -> bool {
        millis(uptime) < self.end.load(Relaxed)
    }

    /// How long it still lasts.
    pub fn left(&self, uptime: Duration) -> Duration {
        let left = self.end.load(Relaxed).saturating_sub(millis(uptime));
        Duration::from_millis(left.try_into().unwrap_or(0))
    }

    /// The time between two announces of a client, in seconds, before its variation.
    #[inline]
    pub fn interval(&self, uptime: Duration) -> u32 {
        self.intervals[usize::from(self.is_on(uptime))]
    }

    /// The same after an answer that may be out of date: longer, if the peer lives until then.
    pub fn stale_interval(&self, uptime: Duration) -> u32 {
        self.stale_intervals[usize::from(self.is_on(uptime))]
    }

    /// The lifetime of a peer, in seconds. After emergency mode it stays long for a while, as clients have yet to learn
    /// that they may announce more often again.
    pub fn peer_ttl(&self, uptime: Duration) -> u16 {
        let [usual, longer] = self.peer_ttls;
        let until = self.end.load(Relaxed).saturating_add(i64::from(longer) * 1000);
        if millis(uptime) < until { longer } else { usual }
    }

    /// What the rates of clients are divided by.
    pub(super) fn divide_rates(&self, uptime: Duration) -> u32 {
        if self.is_on(uptime) { self.divide_rates } else { 1 }
    }

    /// Counts a request, or returns false if the node already answers as many as it may.
    pub(super) fn admits(&self, uptime: Duration) -> bool {
        let now = uptime.as_nanos() as u64;
        let take = |used: u64| {
            let used = used.max(now) + self.each;
            (used <= now + BURST.as_nanos() as u64).then_some(used)
        };
        self.each == 0 || self.used.fetch_update(Relaxed, Relaxed, take).is_ok()
    }
}

/// Twice the usual interval, or as much as clients accept and the lifetime of a peer allows.
fn stale_interval(usual: u32, peer_ttl: u16) -> u32 {
    let most = u32::from(peer_ttl).saturating_sub(DELAY) * 10 / 11;
    (usual * 2).min(most).min(LONGEST_INTERVAL).max(usual)
}

fn millis(uptime: Duration) -> i64 {
    uptime.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_common::config;

    /// When the tests' process started, in milliseconds since the Unix epoch.
    const START: u64 = 1_700_000_000_000;

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    /// Emergency mode ends at one second of the uptime, as is known from another on.
    fn end(emergency: &Emergency, end: i64, now: u64) {
        let now = Now { uptime: at(now), wall_millis: START + now * 1000 };
        emergency.set_end(START.saturating_add_signed(end * 1000), now);
    }

    #[test]
    fn clients_are_to_wait_longer_until_it_ends_and_their_peers_live_as_much_longer() {
        let emergency = Emergency::new(&Settings::default());
        assert_eq!((emergency.interval(at(5)), emergency.peer_ttl(at(5)), emergency.left(at(5))), (1800, 2700, at(0)));
        end(&emergency, 100, 10);
        assert_eq!(
            (emergency.interval(at(99)), emergency.peer_ttl(at(99)), emergency.left(at(99))),
            (3600, 5340, at(1))
        );
        assert_eq!((emergency.interval(at(100)), emergency.left(at(101))), (1800, at(0)));
        assert_eq!([5439, 5440].map(|second| emergency.peer_ttl(at(second))), [5340, 2700]);
    }

    #[test]
    fn peers_live_longer_after_a_restart_too() {
        let emergency = Emergency::new(&Settings::default());
        end(&emergency, -10, 0);
        assert!(!emergency.is_on(at(0)));
        assert_eq!([0, 5329, 5330].map(|second| emergency.peer_ttl(at(second))), [5340, 5340, 2700]);
    }

    #[test]
    fn peers_live_until_their_next_announce_whatever_interval_they_get() {
        let emergency = Emergency::new(&Settings::default());
        end(&emergency, 100, 0);
        // In emergency mode, and long after it.
        for uptime in [at(0), at(10_000)] {
            let [usual, stale] = [emergency.interval(uptime), emergency.stale_interval(uptime)];
            let ttl = u32::from(emergency.peer_ttl(uptime));
            assert!(usual < stale && stale + stale / 10 < ttl, "{stale} s, and a lifetime of {ttl} s");
            assert!(
                usual + usual / 10 <= ttl * 3 / 4,
                "a replica may know only of an announce a quarter before the last"
            );
        }
        // Right after it, peers live longer, but perhaps not until then.
        assert_eq!(emergency.stale_interval(at(100)), emergency.stale_interval(at(10_000)));
    }

    #[test]
    fn the_node_answers_as_many_requests_as_it_may() {
        let emergency = config::Emergency { requests: 1000, ..config::Emergency::default() };
        let emergency = Emergency::new(&Settings { emergency, ..Settings::default() });
        // 4,000 a second for three seconds.
        let admitted = (0..12_000).filter(|quarter| emergency.admits(Duration::from_micros(250 * quarter))).count();
        assert!((3000..=3201).contains(&admitted), "{admitted}");
        let unlimited = Emergency::new(&Settings::default());
        assert!((0..10_000).all(|_| unlimited.admits(Duration::ZERO)));
    }
}
