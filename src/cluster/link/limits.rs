//! Sizes, counts and times of links.

use std::time::Duration;

/// One of the two connections of a link. There are two so that a handoff never delays an announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// What a client waits for, and changes for replicas. Has the breaker.
    Request,
    /// What no client waits for: digests and chunks of partitions, changes of shared lists, reports for operators.
    Bulk,
}

/// The bounds of links. All but tests and simulations take the defaults.
#[derive(Clone, Debug)]
pub struct LinkLimits {
    /// Bytes of a frame of class request.
    pub request_frame: usize,
    /// Bytes of a frame of class bulk.
    pub bulk_frame: usize,
    /// Bytes that wait to be written to a connection of class request; one frame more may be added to them.
    pub request_queue: usize,
    /// The same for class bulk.
    pub bulk_queue: usize,
    /// Requests of a connection that are not answered yet.
    pub outstanding: usize,
    /// Connections that others have opened and that are through with their handshake: two of each node.
    pub inbound: usize,
    /// Those of all strangers whose handshake is not done.
    pub strangers: usize,
    /// Those of one address, or of one /64 of IPv6, whose handshake is not done.
    pub unauthenticated: usize,
    /// From the first byte of a connection to the end of its handshake.
    pub handshake: Duration,
    /// Until a peer accepts a connection.
    pub connect: Duration,
    /// Between two pings.
    pub ping: Duration,
    /// A ping that takes longer opens the breaker, if requests are waiting.
    pub ping_overdue: Duration,
    /// A ping that takes longer closes the connection, if nothing else has arrived for as long either.
    pub silence: Duration,
    /// A connection of another node on which nothing arrives for this long, not even a ping, is closed.
    pub inbound_silence: Duration,
    /// Until the first attempt to connect again; later ones take twice as long each…
    pub retry_first: Duration,
    /// …up to this.
    pub retry_last: Duration,
    /// Until the next attempt after a peer has refused the link.
    pub retry_refused: Duration,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self {
            request_frame: 1 << 20,
            bulk_frame: 4 << 20,
            request_queue: 8 << 20,
            bulk_queue: 16 << 20,
            outstanding: 65_536,
            inbound: 2048,
            strangers: 64,
            unauthenticated: 8,
            handshake: Duration::from_secs(5),
            connect: Duration::from_secs(2),
            ping: Duration::from_millis(250),
            ping_overdue: Duration::from_millis(400),
            silence: Duration::from_secs(3),
            inbound_silence: Duration::from_secs(10),
            retry_first: Duration::from_millis(50),
            retry_last: Duration::from_secs(1),
            retry_refused: Duration::from_secs(10),
        }
    }
}

impl LinkLimits {
    /// Bytes of a frame.
    pub(super) fn frame(&self, class: Class) -> usize {
        match class {
            Class::Request => self.request_frame,
            Class::Bulk => self.bulk_frame,
        }
    }

    /// Bytes that wait to be written.
    pub(super) fn queue(&self, class: Class) -> usize {
        match class {
            Class::Request => self.request_queue,
            Class::Bulk => self.bulk_queue,
        }
    }
}
