//! The client for which a reply is made.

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

/// Whether a client is new to the swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has just joined the swarm, or has restarted.
    Starting,
    /// It has been served before.
    Returning,
}

impl Stage {
    /// `age` is the time in seconds since the peer's record was last stamped, as every event does. It is `None` if the
    /// peer is unknown, has stopped, or has just become a leecher.
    pub(crate) fn of(announce: &Announce, age: Option<u64>, intervals: Intervals) -> Self {
        let short = u64::from(intervals.short);
        let says_started = announce.event == Event::Started;
        let is_start = match age {
            // rqbit starts a magnet link without an event. A peer without a port is never stored, and so never known.
            None => says_started || announce.peer.accepts_connections(),
            Some(_) if Role::of(announce) != Role::Leecher => says_started,
            // superseedr follows its start with a plain announce, and keeps that interval. This allows 15 s by default.
            Some(age) if !says_started => age <= short / 8,
            // A retransmission, or a restart. rqbit also says `started` when it returns after the short interval, which
            // it must not get again and again.
            Some(age) => age <= short / 2 || (age > short + short / 2 && !announce.has_downloaded),
        };
        if is_start { Self::Starting } else { Self::Returning }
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
    /// The most peers that the reply may have of each address family.
    pub want: usize,
    /// Source of the random choices.
    pub random: u64,
}

impl Requester {
    /// Whether the client is served as a leecher. One that starts with `left=0` may have only a magnet link (trap 25),
    /// but in private mode, it may also be a member who is only allowed to seed.
    pub(crate) fn may_download(&self) -> bool {
        self.role == Role::Leecher || (self.stage == Stage::Starting && self.client.is_none())
    }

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
