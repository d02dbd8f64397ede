//! The state of links, for metrics and `tidings status`.

use super::api::PeerTarget;
use super::round_trips::RoundTrip;

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Requests get through.
    Up,
    /// Connected, but the breaker is open: the peer does not answer in time.
    Open,
    /// Not connected.
    Connecting,
    /// Not connected, because one of the two nodes refuses.
    Refused,
}

/// One link.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    /// The node at its other end.
    pub target: PeerTarget,
    pub state: LinkState,
    /// The version of the protocol that both sides speak; 0 before the first connection.
    pub version: u16,
    /// How often the breaker has opened.
    pub breaker_opened: u64,
    /// The pings of the connection for requests.
    pub round_trip: RoundTrip,
    /// The connection for requests.
    pub request: ClassStatus,
    /// The connection for bulk.
    pub bulk: ClassStatus,
    /// Why one of the nodes refuses.
    pub refusal: Option<String>,
}

/// One of the connections of a link. Counters count since the link was made.
#[derive(Clone, Copy, Debug)]
pub struct ClassStatus {
    pub connected: bool,
    /// Requests that wait for their replies.
    pub in_flight: usize,
    /// The limit of these.
    pub in_flight_limit: usize,
    /// Bytes that wait to be written.
    pub queued_bytes: usize,
    /// The limit of these, which the last frame may exceed.
    pub queued_bytes_limit: usize,
    /// Bytes read, without those that TLS adds.
    pub bytes_in: u64,
    /// Bytes written.
    pub bytes_out: u64,
    /// How often it was connected again.
    pub reconnects: u64,
    /// Requests that missed their deadline, or that the breaker failed along with one that did.
    pub timeouts: u64,
    /// Requests that failed at once: not connected, or too much was waiting.
    pub not_taken: u64,
}

/// The connections that others have opened. Counters count since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InboundStatus {
    /// Connections, those in their handshake included.
    pub connections: usize,
    /// Connections that were closed during their handshake or after it, because there were too many.
    pub too_many: u64,
    /// Handshakes that failed.
    pub refused: u64,
    /// Connections that were closed because the peer did not read.
    pub cut_off: u64,
    /// Connections that were closed because the peer sent something that is not a valid frame.
    pub broken: u64,
    /// Bytes read.
    pub bytes_in: u64,
    /// Bytes written.
    pub bytes_out: u64,
}
