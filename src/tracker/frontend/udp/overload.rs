//! Load shedding for a socket whose queue no longer drains.
//!
//! Like CoDel (RFC 8289), it judges the queue by how long its datagrams have waited, and leaves a burst alone. The
//! kernel does the dropping, because under a flood even reading and discarding would take all of the thread's time. A
//! datagram that has been queued is therefore always answered. The drops do not depend on the kind of request, because
//! junk could imitate whichever kind was spared.
//!
//! Intervals are measured between arrivals. A burst or a pause raises the delay once, and it falls from then on,
//! however long the node needs to catch up. Only overload keeps it up in one interval after another.

use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::net::bind::UDP_RECEIVE_BUFFER;

/// A shorter delay is no sign of overload.
const LATE: Duration = Duration::from_millis(100);
/// The delay for which the receive buffer is sized during overload.
const TARGET: Duration = Duration::from_millis(150);
/// Time without a late datagram after which the overload is over.
const RECOVERY: Duration = Duration::from_secs(2);
/// In bytes. It holds a full batch.
const MIN_BUFFER: i32 = 96 << 10;
const INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive intervals without a falling delay that make a standing queue. A burst can straddle two.
const STANDING_INTERVALS: u32 = 3;
/// A smaller fall within an interval is noise, as in a queue that is full.
const MIN_FALL: Duration = Duration::from_millis(50);

/// The state of a socket's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    None,
    /// The present interval began with a datagram that `arrived` at this uptime and `waited` this long. The delay has not
    /// fallen in the last `intervals`.
    Suspected {
        arrived: Uptime,
        waited: Duration,
        intervals: u32,
    },
    /// The receive `buffer`, in bytes, was `resized`, and the `last_late` datagram was read, at these uptimes.
    Shedding {
        buffer: i32,
        resized: Uptime,
        last_late: Uptime,
    },
}

impl Overload {
    /// Notes that the datagram that is read at the uptime `now` has waited for `delay`.
    pub(super) fn observe(&mut self, delay: Duration, now: Uptime) {
        let arrival = now.saturating_sub(delay);
        let suspected = |intervals| Self::Suspected { arrived: arrival, waited: delay, intervals };
        *self = match *self {
            Self::Shedding { last_late, .. } if now > last_late + RECOVERY => Self::None,
            Self::Shedding { mut buffer, mut resized, last_late } => {
                // Earlier datagrams do not show the effect of the present size.
                if arrival > resized + TARGET {
                    buffer = resize(buffer, delay);
                    resized = now;
                }
                Self::Shedding { buffer, resized, last_late: if delay >= LATE { now } else { last_late } }
            }
            _ if delay < LATE => Self::None,
            Self::None => suspected(0),
            Self::Suspected { arrived, .. } if arrival < arrived + INTERVAL => return,
            Self::Suspected { waited, .. } if delay + MIN_FALL < waited => suspected(0),
            Self::Suspected { intervals, .. } if intervals + 1 < STANDING_INTERVALS => suspected(intervals + 1),
            Self::Suspected { .. } => {
                Self::Shedding { buffer: UDP_RECEIVE_BUFFER, resized: Uptime::ZERO, last_late: now }
            }
        };
    }

    /// Returns the size that the receive buffer should have, in bytes.
    pub(super) fn buffer(&self) -> i32 {
        if let Self::Shedding { buffer, .. } = *self { buffer } else { UDP_RECEIVE_BUFFER }
    }
}

/// Returns the next size of a receive buffer in which datagrams wait for `delay`, which is in proportion to the size.
fn resize(buffer: i32, delay: Duration) -> i32 {
    let factor = TARGET.div_duration_f64(delay).min(1.5);
    ((f64::from(buffer) * factor) as i32).clamp(MIN_BUFFER, UDP_RECEIVE_BUFFER)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the arrival of the first datagram that finds the socket shedding. `delay` maps an arrival to its wait.
    /// All are in milliseconds.
    fn sheds_from(delay: impl Fn(u64) -> u64) -> Option<u64> {
        let mut overload = Overload::None;
        (0..20_000).step_by(10).find(|&arrival| {
            overload.observe(Duration::from_millis(delay(arrival)), Uptime::from_millis(arrival + delay(arrival)));
            matches!(overload, Overload::Shedding { .. })
        })
    }

    #[test]
    fn growing_or_full_queue_is_shed() {
        assert_eq!(sheds_from(|arrival| 3 * arrival), Some(1_540));
        assert_eq!(sheds_from(|arrival| 4_000 - arrival % 30), Some(1_500));
    }

    #[test]
    fn buffer_shrinks_to_the_target_delay_until_the_overload_ends() {
        let delay = |overload: Overload| Duration::from_micros(overload.buffer() as u64);
        let mut overload = Overload::None;
        for millis in 10_000..20_000 {
            overload.observe(delay(overload), Uptime::from_millis(millis));
        }
        assert!(delay(overload).abs_diff(TARGET) < Duration::from_millis(1));
        overload.observe(Duration::ZERO, Uptime::from_secs(20));
        assert!(overload.buffer() < UDP_RECEIVE_BUFFER);
        overload.observe(Duration::ZERO, Uptime::from_secs(22));
        assert_eq!(overload.buffer(), UDP_RECEIVE_BUFFER);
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
