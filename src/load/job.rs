//! Requests and peer states.

use tidings_protocol::Event;

/// The last state of a peer that the tracker acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PeerState {
    /// Not announced, or stopped.
    Absent,
    /// Present, `left` above zero.
    Leecher,
    /// Present, `left` zero.
    Seeder,
}

/// One request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// An announce. The peer enters state `next` once it is acknowledged.
    Announce { peer: u32, event: Event, next: PeerState },
    /// A scrape of `count` consecutive swarms.
    Scrape { first: u32, count: u8 },
    /// An announce by the observer, an extra peer that joins a swarm to list its members and then leaves.
    Observe { swarm: u32, leave: bool },
}
