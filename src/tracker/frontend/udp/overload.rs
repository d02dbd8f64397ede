//! Load shedding for a socket whose queue no longer drains.
//!
//! Like CoDel (RFC 8289), it judges the queue by how long its datagrams have waited, and leaves a burst alone. Clients
//! do not slow down after a loss as TCP does, so it then drops all that are late (Maurer, "Fail at Scale", 2015).
//!
//! Intervals are measured between arrivals. A burst or a pause raises the delay once, and it falls from then on,
//! however long the node needs to catch up. Only overload keeps it up in one interval after another.

use std::time::Duration;

use tidings_protocol::Event;
use tidings_protocol::udp::{self, Request};

/// The delay to which shedding reduces the queue.
const TARGET: Duration = Duration::from_millis(100);
/// Announces may wait longer, so that clients are turned away at their connect, before any work is spent on them.
const ANNOUNCE_TARGET: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive intervals without a falling delay that make a standing queue. A burst can straddle two.
const STANDING_INTERVALS: u32 = 3;
/// A smaller fall within an interval is noise, as in a queue that is full.
const MIN_FALL: Duration = Duration::from_millis(50);

/// The state of a socket's queue since it was last empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    None,
    /// The present interval began with a datagram that `arrived` at this uptime and `waited` this long. The delay has not
    /// fallen in the last `intervals`.
    Suspected {
        arrived: Duration,
        waited: Duration,
        intervals: u32,
    },
    Shedding,
}

impl Overload {
    /// Notes that the datagram that is read at the uptime `now` has waited for `delay`.
    pub(super) fn observe(&mut self, delay: Duration, now: Duration) {
        let arrival = now.saturating_sub(delay);
        let suspected = |intervals| Self::Suspected { arrived: arrival, waited: delay, intervals };
        *self = match *self {
            Self::Shedding => return,
            _ if delay < TARGET => Self::None,
            Self::None => suspected(0),
            Self::Suspected { arrived, .. } if arrival < arrived + INTERVAL => return,
            Self::Suspected { waited, .. } if delay + MIN_FALL < waited => suspected(0),
            Self::Suspected { intervals, .. } if intervals + 1 < STANDING_INTERVALS => suspected(intervals + 1),
            Self::Suspected { .. } => Self::Shedding,
        };
    }
}

/// Whether an overloaded node drops a datagram that has `waited` this long.
pub(super) fn is_late(datagram: &[u8], waited: Duration) -> bool {
    match udp::parse_request(datagram) {
        // Clients do not repeat a stop.
        Ok(Request::Announce(announce)) => waited > ANNOUNCE_TARGET && announce.event != Event::Stopped,
        _ => waited > TARGET,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the arrival of the first datagram that finds the socket shedding. `delay` maps an arrival to its wait.
    /// All are in milliseconds.
    fn sheds_from(delay: impl Fn(u64) -> u64) -> Option<u64> {
        let mut overload = Overload::None;
        (0..20_000).step_by(10).find(|&arrival| {
            overload.observe(Duration::from_millis(delay(arrival)), Duration::from_millis(arrival + delay(arrival)));
            overload == Overload::Shedding
        })
    }

    #[test]
    fn growing_or_full_queue_is_shed() {
        assert_eq!(sheds_from(|arrival| 3 * arrival), Some(1_540));
        assert_eq!(sheds_from(|arrival| 4_000 - arrival % 30), Some(1_500));
    }

    #[test]
    fn burst_is_served_however_long_that_takes() {
        assert_eq!(sheds_from(|arrival| (10 * arrival.min(900)).saturating_sub(arrival / 2)), None);
    }

    #[test]
    fn backlog_of_a_pause_is_served() {
        assert_eq!(sheds_from(|arrival| 5_000_u64.saturating_sub(arrival / 4)), None);
    }
}
