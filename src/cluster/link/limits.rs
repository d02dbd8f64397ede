//! Size limits and timeouts of links.

use std::time::Duration;

use tokio::time::Instant;

pub use crate::rpc::Class;

/// Size limits and timeouts of links. Only tests override the defaults.
///
/// Outbound timeouts grow with the round-trip time: see [`Link::timeout`](super::Link::timeout).
#[derive(Clone, Debug)]
pub struct LinkLimits {
    /// Maximum frame size of [`Class::Request`] and [`Class::Deltas`], in bytes.
    pub request_frame: usize,
    /// Maximum frame size of [`Class::Bulk`], in bytes.
    pub bulk_frame: usize,
    /// Send queue capacity of [`Class::Request`] and [`Class::Deltas`], in bytes. The last frame may exceed it.
    pub request_queue: usize,
    /// Send queue capacity of [`Class::Bulk`], in bytes. The last frame may exceed it.
    pub bulk_queue: usize,
    /// Maximum in-flight requests per connection.
    pub max_in_flight: usize,
    /// Maximum established inbound connections. Each remote node opens three. Extra connections are accepted only
    /// below half of the limit.
    pub max_inbound: usize,
    /// Maximum extra outbound connections of each class, to all nodes together.
    pub max_extra: usize,
    /// An extra connection is closed after this long without a request.
    pub unused_timeout: Duration,
    /// The round-trip time from which a link is distant: it opens extra connections and waits for retransmissions.
    pub distant_round_trip: Duration,
    /// Maximum pending inbound handshakes from non-member addresses.
    pub pending_handshakes: usize,
    /// Maximum pending inbound handshakes per IPv4 address or IPv6 /64.
    pub pending_handshakes_per_address: usize,
    /// Timeout for the whole handshake, including TLS.
    pub handshake_timeout: Duration,
    /// TCP connect timeout.
    pub connect_timeout: Duration,
    /// Interval between pings while a connection waits for a reply.
    pub ping_interval: Duration,
    /// Request connections decide on their pings at multiples of `ping_interval` after this, so that they share their
    /// wake-ups with each other and with other periodic work.
    pub ping_origin: Instant,
    /// A ping unanswered for this long opens the circuit breaker if requests are in flight and the link is silent.
    pub ping_timeout: Duration,
    /// An outbound connection is closed when a ping is unanswered and nothing is received for this long.
    pub idle_timeout: Duration,
    /// An inbound connection is closed when nothing, not even a ping, is received for this long. So is an outbound
    /// connection of a distant link whose other connections still work.
    pub inbound_idle_timeout: Duration,
    /// Delay before the first reconnect. Doubles with each attempt.
    pub min_backoff: Duration,
    /// Maximum delay between reconnects.
    pub max_backoff: Duration,
    /// Delay before reconnecting after a rejected handshake.
    pub rejected_backoff: Duration,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self {
            request_frame: 1 << 20,
            bulk_frame: 4 << 20,
            request_queue: 8 << 20,
            bulk_queue: 16 << 20,
            max_in_flight: 65_536,
            max_inbound: 2048,
            max_extra: 256,
            unused_timeout: Duration::from_secs(60),
            distant_round_trip: Duration::from_millis(10),
            pending_handshakes: 64,
            pending_handshakes_per_address: 8,
            handshake_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_millis(250),
            ping_origin: Instant::now(),
            ping_timeout: Duration::from_millis(400),
            idle_timeout: Duration::from_secs(3),
            inbound_idle_timeout: Duration::from_secs(30),
            min_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(1),
            rejected_backoff: Duration::from_secs(10),
        }
    }
}

impl LinkLimits {
    /// Maximum frame size in bytes.
    pub(super) fn frame(&self, class: Class) -> usize {
        match class {
            Class::Request | Class::Deltas => self.request_frame,
            Class::Bulk => self.bulk_frame,
        }
    }

    /// Send queue capacity in bytes.
    pub(super) fn queue(&self, class: Class) -> usize {
        match class {
            Class::Request | Class::Deltas => self.request_queue,
            Class::Bulk => self.bulk_queue,
        }
    }
}
