//! The state of links, for metrics and `tidings status`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use super::api::RemoteNode;

/// Health of a link's request connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Connected and accepting requests.
    Up,
    /// Connected, but a timeout has opened the circuit breaker.
    BreakerOpen,
    /// Not connected.
    Connecting,
    /// One of the nodes rejected the last handshake.
    Rejected,
}

/// Why the last attempt to connect to a node failed, unless the handshake was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The host refused the connection: nothing listens on the port, or a firewall rejects it.
    Refused,
    /// The host accepted the connection, but the handshake timed out.
    Silent,
    /// The host did not answer, or there is no route to it.
    NoAnswer,
}

/// Snapshot of one link.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    pub target: RemoteNode,
    pub state: LinkState,
    /// Number of times the circuit breaker has opened.
    pub breaker_opened: u64,
    /// Measured on the request connection.
    pub round_trip: RoundTrip,
    pub request: ClassStatus,
    pub bulk: ClassStatus,
    pub deltas: ClassStatus,
    /// Reason for the last rejected handshake. Cleared on connect.
    pub refusal: Option<String>,
}

/// Snapshot of the connections of one class. Counters are cumulative over the link's lifetime.
#[derive(Clone, Copy, Debug)]
pub struct ClassStatus {
    /// Requests awaiting their final reply.
    pub in_flight: usize,
    pub in_flight_limit: usize,
    /// Bytes in the fullest send queue.
    pub queued_bytes: usize,
    /// Send queue capacity, which the last frame may exceed.
    pub queued_bytes_limit: usize,
    /// Bytes read, excluding TLS overhead.
    pub bytes_in: u64,
    /// Bytes written, excluding TLS overhead.
    pub bytes_out: u64,
    /// Connections established after the first.
    pub reconnects: u64,
    /// Requests that timed out or were failed by the circuit breaker.
    pub timeouts: u64,
    /// Requests rejected locally: not connected, queue full or too large.
    pub rejected: u64,
}

/// Snapshot of inbound connections. Counters are cumulative since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InboundStatus {
    /// Open connections, including pending handshakes.
    pub connections: usize,
    /// Connections rejected or evicted by a handshake or connection limit.
    pub over_limit: u64,
    /// Handshakes that failed.
    pub refused: u64,
    /// Connections closed because the remote node stopped reading.
    pub cut_off: u64,
    /// Connections closed because of an invalid frame.
    pub broken: u64,
    /// Bytes read, excluding TLS overhead.
    pub bytes_in: u64,
    /// Bytes written, excluding TLS overhead.
    pub bytes_out: u64,
}

/// Number of samples kept: one minute at the default ping interval.
const RTT_WINDOW: usize = 240;

/// Recent round-trip times. `None` is a lost ping or a failed connection attempt.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(Mutex<VecDeque<Option<Duration>>>);

/// Round-trip statistics over the last minute of pings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RoundTrip {
    /// Median; `None` if no ping was answered.
    pub p50: Option<Duration>,
    /// 95th percentile; `None` if no ping was answered.
    pub p95: Option<Duration>,
    /// Fraction of pings lost, from 0 to 1; `None` before the first sample.
    pub loss: Option<f64>,
}

impl RoundTrips {
    pub(super) fn add(&self, ping: Option<Duration>) {
        let mut last = self.0.lock();
        if last.len() >= RTT_WINDOW {
            last.pop_front();
        }
        last.push_back(ping);
    }

    pub(super) fn summary(&self) -> RoundTrip {
        let last = self.0.lock().clone();
        let mut answered: Vec<Duration> = last.iter().flatten().copied().collect();
        answered.sort_unstable();
        let at = |share: f64| {
            let rank = (share * answered.len() as f64).ceil() as usize;
            answered.get(rank.saturating_sub(1)).copied()
        };
        let lost = last.len() - answered.len();
        let loss = (!last.is_empty()).then(|| lost as f64 / last.len() as f64);
        RoundTrip { p50: at(0.5), p95: at(0.95), loss }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_cover_last_minute() {
        let trips = RoundTrips::default();
        assert_eq!(trips.summary(), RoundTrip::default());
        for _ in 0..RTT_WINDOW {
            trips.add(None);
        }
        assert_eq!(trips.summary(), RoundTrip { p50: None, p95: None, loss: Some(1.0) });
        for millis in 1..=180 {
            trips.add(Some(Duration::from_millis(millis)));
        }
        let RoundTrip { p50, p95, loss } = trips.summary();
        assert_eq!((p50, p95), (Some(Duration::from_millis(90)), Some(Duration::from_millis(171))));
        assert_eq!(loss, Some(0.25));
    }
}
