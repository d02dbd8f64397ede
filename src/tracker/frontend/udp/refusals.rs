//! Limits the errors for copies of one refused request to one a second.
//!
//! lftp 4.9.2 repeats a refused announce as soon as the error arrives, in a new transaction, and so once per round trip.
//! If the error fails to arrive, it waits for a minute. Other clients never retransmit, so a request that differs in
//! what it asks for always gets its own error.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use foldhash::quality::RandomState;
use tidings_common::clock::Uptime;
use tidings_protocol::TrackerMessage;
use tidings_protocol::udp::{self, Request};

/// A request that loses its slot to another only gets one more error.
const SLOTS: usize = 1024;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes that differ between copies. They follow the connection ID and the action.
const TRANSACTION_ID: Range<usize> = 12..16;

/// The errors that one socket has sent recently, in a direct-mapped table.
pub(super) struct Refusals {
    hasher: RandomState,
    /// The keyed hash of a request and its error, and when that was sent.
    slots: Box<[(u64, Uptime)]>,
}

impl Refusals {
    pub(super) fn new() -> Self {
        Self { hasher: RandomState::default(), slots: vec![(0, Uptime::ZERO); SLOTS].into() }
    }

    /// Notes that a `datagram` is refused with `message`, and returns whether the error should be sent.
    pub(super) fn admit(&mut self, datagram: &[u8], source: SocketAddr, message: TrackerMessage, now: Uptime) -> bool {
        let error = (source, datagram.get(..TRANSACTION_ID.start), std::mem::discriminant(&message));
        let hash = match udp::parse_request(datagram) {
            // The counters of a busy client differ between copies.
            Ok(Request::Announce(it)) => {
                let peer = (udp::announced_peer_id(datagram), it.port, it.is_seeder());
                self.hasher.hash_one((error, it.info_hash.0, it.event as u8, peer, it.options.as_bytes()))
            }
            _ => self.hasher.hash_one((error, datagram.get(TRANSACTION_ID.end..))),
        };
        let slot = &mut self.slots[hash as usize % SLOTS];
        let (known, sent) = *slot;
        if known == hash && now.duration_since(sent) < MIN_INTERVAL {
            return false;
        }
        *slot = (hash, now);
        true
    }
}
