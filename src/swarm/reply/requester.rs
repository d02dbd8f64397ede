//! The client for which a reply is made, and how far it has come.

use tidings_protocol::private::UserClient;
use tidings_protocol::{Announce, Event, Family, PeerAddr};

use crate::stamp::Role;

/// The announce intervals in effect, by which a store interprets the age of a record. In seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intervals {
    /// The age beyond which a peer has missed its regular announce.
    pub overdue_after: u16,
    /// The interval of a client that [awaits a seeder](Requester::awaits_seeder), before its jitter of a quarter.
    pub short: u16,
}

impl Intervals {
    /// For a store whose peers are never overdue.
    pub(crate) const UNKNOWN: Self = Self { overdue_after: u16::MAX, short: 0 };
}

/// How far a client has come, which tells how many peers it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has just joined the swarm.
    Starting,
    /// It has announced before, and has still downloaded nothing.
    Searching,
    /// It has announced before, and has found peers that work.
    Connected,
}

impl Stage {
    /// `age` is the time in seconds since the peer's previous announce in the same role, unless it has stopped since.
    ///
    /// The event alone does not tell, because rqbit sends `started` with every UDP announce.
    pub(crate) fn of(announce: &Announce, age: Option<u16>, Intervals { short, .. }: Intervals) -> Self {
        let is_start = match age {
            _ if announce.event != Event::Started => false,
            None => true,
            // A retransmission, or the same start at another URL.
            Some(age) if age <= short / 2 => true,
            // The client returns after the short interval, which it must not get again and again.
            Some(age) if age <= short + short / 2 => false,
            // A restart resets the counters.
            Some(_) => !announce.has_downloaded,
        };
        if is_start {
            Self::Starting
        } else if announce.has_downloaded {
            Self::Connected
        } else {
            Self::Searching
        }
    }
}

/// A client that asks for peers.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    pub peer: PeerAddr,
    /// Set in private mode.
    pub client: Option<UserClient>,
    /// Never [`Role::Stopped`].
    pub role: Role,
    pub stage: Stage,
    /// The most peers that the reply may have.
    pub want: usize,
    /// Source of the random choices.
    pub random: u64,
}

impl Requester {
    /// Whether the client should announce again soon. A seeder that arrives later cannot connect to a leecher behind
    /// NAT, so a leecher that starts without one has to ask again. Private mode keeps its interval.
    pub fn awaits_seeder(&self, has_live_seeder: bool) -> bool {
        let starts_download = self.role == Role::Leecher && self.stage == Stage::Starting;
        starts_download && !has_live_seeder && self.want > 0 && self.client.is_none()
    }

    /// Whether the client can be expected to reach peers of the family that it did not announce over.
    ///
    /// aria2 1.37, Transmission 3 and rtorrent 0.9 announce only over IPv6 if they can, but connect to IPv4 peers. The
    /// reverse is rare: an IPv6-only client arrives over IPv4 if DNS64 has invented an address for the tracker.
    pub fn is_likely_dual_stack(&self) -> bool {
        self.peer.family() == Family::V6
    }
}
