//! The client for which a reply is made: how many peers it needs, which it can connect to, and under which address.
//!
//! An announce does not tell how few peers a download needs, so a client gets all that it asks for. The exception is
//! one that returns to a public swarm with nothing left to download. Most announces are of that kind, and libtorrent
//! asks for 200 peers even as an idle seeder.

use std::net::IpAddr;

use tidings_protocol::private::UserClient;
use tidings_protocol::{Announce, Audience, Event, Family, LocalNetworks, PeerAddr, is_private_peer};

use super::Class;
use crate::peers::Peers;
use crate::quota::host;
use crate::record::{AddressFamily, Record, Second};
use crate::stamp::Role;
use crate::store::Withheld;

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

/// A seeder behind NAT serves only the leechers that it is told of. In each interval, every leecher is named to about
/// this many seeders, or to all if there are fewer.
const SEEDERS_PER_LEECHER: usize = 100;
/// The leechers that an uploader gets, however many seeders there seem to be.
const MIN_LEECHERS: usize = 40;
/// The uploaders that an uploader gets. Bt, Snail and WebTorrent look like one until they have a magnet link's metadata.
const FELLOWS: usize = 4;
/// The size of a short list: an uploader's if leechers are few, and that of a family that the client probably lacks.
const FEW_PEERS: usize = 10;
/// The records from which the number of real seeders is estimated.
const SEEDER_SAMPLES: usize = 16;

/// The places of a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Places {
    pub total: usize,
    /// Those on which [`Class::Fellow`] has the first claim.
    fellows: usize,
}

impl Places {
    #[inline]
    pub(super) fn of<F: AddressFamily>(view: &Viewpoint<'_, F>, peers: &Peers<F>) -> Self {
        let want = view.requester.want;
        if view.requester.may_download() {
            // Leechers alone have little to offer, and seeders alone would leave nobody to trade with.
            return Self { total: want, fellows: want / 2 };
        }
        if F::LAYOUT.has_user() {
            return Self { total: want, fellows: 0 };
        }

        let mut leechers = peers.with_roles(Role::Leecher, Role::Leecher).len();
        if leechers.min(want) > MIN_LEECHERS {
            let seeders = real_seeders(peers.with_roles(Role::Seeder, Role::Seeder), view);
            leechers = (leechers * SEEDERS_PER_LEECHER / seeders.max(SEEDERS_PER_LEECHER)).max(MIN_LEECHERS);
        }
        let total = (leechers + FELLOWS).max(FEW_PEERS).min(want);
        Self { total, fellows: FELLOWS.min(total.div_ceil(5)) }
    }

    pub(super) fn reserved_for(self, class: Class) -> usize {
        match class {
            Class::Sought => self.total - self.fellows,
            Class::Fellow => self.fellows,
        }
    }
}

/// Estimates how many `seeders` share the client's work: those that are live and usable, and not part of a crowd from
/// one prefix, which is what invented ones look like.
fn real_seeders<F: AddressFamily>(seeders: &[Record<F>], view: &Viewpoint<'_, F>) -> usize {
    if seeders.len() <= SEEDERS_PER_LEECHER {
        return seeders.len();
    }
    let prefixes: [Option<u64>; SEEDER_SAMPLES] = std::array::from_fn(|sample| {
        let record = &seeders[sample * seeders.len() / SEEDER_SAMPLES];
        let key = view.address(record).ok().filter(|_| !view.is_overdue(record))?;
        Some(host::<F>(&key, view.local).prefix)
    });
    let is_alone = |prefix: &&u64| prefixes.iter().flatten().filter(|other| other == prefix).count() == 1;
    prefixes.iter().flatten().filter(is_alone).count() * seeders.len() / SEEDER_SAMPLES
}

impl Requester {
    /// Returns the most peers of the other address family, which come in addition to those of the client's own.
    pub(crate) fn want_of_other_family(&self) -> usize {
        if self.is_likely_dual_stack() {
            self.want
        } else if self.client.is_some() {
            0
        } else if self.may_download() {
            self.want.min(FEW_PEERS)
        } else {
            self.want.min(FELLOWS)
        }
    }
}

/// A client, as it looks at the swarm of one address family.
pub(crate) struct Viewpoint<'a, F: AddressFamily> {
    pub requester: &'a Requester,
    /// The client's own peer. In the other family, it has port 0 and so matches no record.
    pub own_key: F::Key,
    pub local: &'a LocalNetworks,
    /// The address under which the client reaches peers with private ones, if it needs that and there is one.
    pub external: Option<IpAddr>,
    audience: Audience,
    now: Second,
    /// The lifetime of a peer, in seconds.
    ttl: u16,
    overdue_after: u16,
}

impl<'a, F: AddressFamily> Viewpoint<'a, F> {
    #[inline]
    pub(crate) fn new(
        requester: &'a Requester,
        local: &'a LocalNetworks,
        now: Second,
        ttl: u16,
        intervals: Intervals,
    ) -> Self {
        let own_key = F::key_of(requester.peer, requester.client).unwrap_or_default();
        let audience = local.audience(requester.peer.ip());
        let is_outside = matches!(audience, Audience::Internet | Audience::Overlay);
        let external = local.external().get(F::FAMILY).filter(|_| is_outside);
        Self { requester, own_key, local, external, audience, now, ttl, overdue_after: intervals.overdue_after }
    }

    /// Returns a peer's key with the address at which the client reaches it.
    ///
    /// # Errors
    /// The reason why the peer is of no use to this client. An expired one is merely long overdue.
    // Forced, because a key that is returned through memory stalls the loop that draws peers.
    #[inline(always)]
    pub(crate) fn address(&self, record: &Record<F>) -> Result<F::Key, Withheld> {
        let compact = F::compact(&record.key);
        if compact == F::compact(&self.own_key) {
            Err(Withheld::Itself)
        } else if record.expired(self.now, self.ttl) {
            Err(Withheld::Overdue)
        } else if self.audience.reaches(compact) {
            Ok(record.key)
        } else if is_private_peer(compact) {
            self.translate(&record.key).ok_or(Withheld::PrivateAddress)
        } else {
            Err(Withheld::OverlayAddress)
        }
    }

    #[cold]
    fn translate(&self, key: &F::Key) -> Option<F::Key> {
        F::key_of(PeerAddr::new(self.external?, F::peer(*key).port()), F::client(key))
    }

    /// Whether a peer should have announced again by now.
    #[inline]
    pub(crate) fn is_overdue(&self, record: &Record<F>) -> bool {
        record.seen.age(self.now) > self.overdue_after
    }
}
