//! Explains a reply: why each of the swarm's other peers is missing from it.
//!
//! The reply comes from the real selection, and the reasons from its predicates.

use std::net::IpAddr;
use std::ops::AddAssign;

use foldhash::{HashMap, HashSet};
use strum::{IntoStaticStr, VariantArray};
use tidings_protocol::PeerAddr;

use super::Store;
use crate::SwarmKey;
use crate::fair_reply::SHARES;
use crate::peers::PeerSelection;
use crate::quota_key::{QuotaKey, Scope};
use crate::record::{AddressFamily, Record, Second};
use crate::stamp::Role;

/// Fewer peers of one host or prefix are an ordinary household or office.
const MIN_CROWD: usize = 10;

/// A peer that asks for others.
#[derive(Clone, Copy, Debug)]
pub struct Requester<F: AddressFamily> {
    pub key: F::Key,
    /// Never [`Role::Stopped`].
    pub role: Role,
    /// Whether its event is not `started`.
    pub is_follow_up: bool,
    /// The number of peers that it asks for.
    pub want: usize,
    /// Source of the random choices.
    pub random: u64,
}

/// Why a peer is missing from a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Withheld {
    Itself,
    Blocked,
    Uploader,
    PrivateAddress,
    ExternalPort,
    Share,
    SearchLimit,
    NumWant,
    ReplySize,
    /// Added by the caller, since a store has one family.
    OtherFamily,
    /// Added by the caller, since only another region has these peers.
    Residency,
}

impl Withheld {
    /// Returns the name in spans and lookups.
    pub const fn label(self) -> &'static str {
        self.into_str()
    }

    /// Returns a clause that explains the reason to an operator.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Itself => "a client is never given its own address and port",
            Self::Blocked => "the peer's network is blocked, or its user is banned",
            Self::Uploader => "in private mode, a seeder or partial seed gets no others",
            Self::PrivateAddress => {
                "a client on the internet cannot reach a private address, nor one on another host a loopback address; \
                 for a peer on the tracker's host, or if the port is forwarded, set \
                 announce.external_ipv4 or announce.external_ipv6, and if the client can reach it, add the client to \
                 announce.local_networks; if it is a proxy's address, set announce.trusted_proxies"
            }
            Self::ExternalPort => "private peers share the external address, and another one has the same port",
            Self::Share => {
                "one host may not be the majority of a reply, nor one user have more than three places in it"
            }
            Self::SearchLimit => "the selection gave up among many expired or unreachable peers",
            Self::NumWant => "the reply is full; a client may ask for up to announce.max_numwant peers",
            Self::ReplySize => "the client has as many peers as it can use; only a leecher that starts gets all",
            Self::OtherFamily => {
                "the peer announced over the other address family; only HTTP announces over IPv6 get both"
            }
            Self::Residency => "cluster.replicate keeps the peer inside another region",
        }
    }

    /// Whether the next reply may well have the peer.
    const fn is_by_chance(self) -> bool {
        matches!(self, Self::Share | Self::SearchLimit | Self::NumWant | Self::ReplySize)
    }
}

/// A number of live peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerCount {
    pub peers: usize,
    /// How many of them are seeders.
    pub seeders: usize,
}

impl AddAssign for PeerCount {
    fn add_assign(&mut self, more: Self) {
        self.peers += more.peers;
        self.seeders += more.seeders;
    }
}

/// The host or prefix that has the most peers in a swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Concentration {
    /// The address of one of its peers.
    pub ip: IpAddr,
    pub peers: usize,
    /// Whether it has ten peers or more, and more than its share of the swarm. Only then is it worth naming.
    pub stands_out: bool,
}

/// A reply, compared with its swarm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// The number of peers in the reply.
    pub returned: usize,
    /// The store's live peers, including hidden ones.
    pub stored: PeerCount,
    /// Those of them that are not replicated to other regions.
    pub region_local: PeerCount,
    /// `None` without peers.
    pub largest_host: Option<Concentration>,
    /// `None` without peers.
    pub largest_prefix: Option<Concentration>,
    /// Whether all counts but `returned` were extrapolated from a sample.
    pub is_estimate: bool,
    withheld: [PeerCount; Withheld::VARIANTS.len()],
}

impl Explanation {
    /// Counts peers that are missing from the reply.
    pub fn withhold(&mut self, reason: Withheld, count: PeerCount) {
        self.withheld[reason as usize] += count;
    }

    /// Returns the reasons that apply to any peer.
    pub fn withheld(&self) -> impl Iterator<Item = (Withheld, PeerCount)> {
        Withheld::VARIANTS.iter().copied().zip(self.withheld).filter(|(_, count)| count.peers > 0)
    }

    /// Returns the number of the store's seeders that some reply to this requester can have.
    pub fn available_seeders(&self) -> usize {
        let is_stored = |reason| !matches!(reason, Withheld::OtherFamily | Withheld::Residency);
        let excluded = self.withheld().filter(|(reason, _)| is_stored(*reason) && !reason.is_by_chance());
        self.stored.seeders.saturating_sub(excluded.map(|(_, count)| count.seeders).sum())
    }
}

impl<F: AddressFamily> Store<F> {
    /// Explains the reply that `requester` would get, without changing the swarm. See [`Store::explain`].
    pub fn preview(&self, swarm: &SwarmKey, requester: Requester<F>, now: Second, samples: usize) -> Explanation {
        let mut reply = Vec::new();
        if let Some(at) = self.find(swarm.hash, &swarm.info_hash) {
            self.append_peers(at, &self.selection(at, requester, now), &mut reply);
        }
        self.explain(swarm, requester, &reply, now, samples)
    }

    /// Explains the compact `reply` that [`Store::select`] has just made for `requester`.
    ///
    /// Reads at most `samples` each of the leechers, the uploaders and the other records, so that a million leechers
    /// neither cost more nor hide the only seeder. `samples` must be at least 32.
    pub fn explain(
        &self,
        swarm: &SwarmKey,
        requester: Requester<F>,
        reply: &[u8],
        now: Second,
        samples: usize,
    ) -> Explanation {
        let mut explanation = Explanation { returned: reply.len() / F::FAMILY.stride(), ..Explanation::default() };
        let Some(at) = self.find(swarm.hash, &swarm.info_hash) else { return explanation };
        let local = self.quota.local_networks();
        let selection = self.selection(at, requester, now);
        let mut judge = Judge {
            selection,
            external: local.external().get(F::FAMILY),
            unclaimed: reply.chunks_exact(F::FAMILY.stride()).collect(),
            claimed: HashSet::default(),
            otherwise: self.why_not_chosen(at, requester, now, reply),
        };
        let mut quota_keys: HashMap<QuotaKey, (usize, IpAddr)> = HashMap::default();
        for class in self.classes(at) {
            let step = class.len().div_ceil(samples).max(1);
            explanation.is_estimate |= step > 1;
            for represented in class.chunks(step) {
                let record = &represented[0];
                let role = record.stamp.announced_role();
                if role == Role::Stopped || record.expired(now, self.ttl) {
                    continue;
                }
                let count = |peers| PeerCount { peers, seeders: if role == Role::Seeder { peers } else { 0 } };
                let peers = represented.len();
                explanation.stored += count(peers);
                if record.stamp.is_region_local() {
                    explanation.region_local += count(peers);
                }
                match judge.why_withheld(record) {
                    // The requester and a returned peer represent only themselves.
                    Some(Withheld::Itself) => explanation.withhold(Withheld::Itself, count(1)),
                    Some(reason) => explanation.withhold(reason, count(peers)),
                    None => explanation.withhold(judge.otherwise, count(peers - 1)),
                }
                for quota_key in QuotaKey::all::<F>(&record.key, local) {
                    // A single sample of a quota key is no sign that it has more peers.
                    let first = (1, F::peer(record.key).ip());
                    quota_keys.entry(quota_key).and_modify(|(held, _)| *held += peers).or_insert(first);
                }
            }
        }
        let largest = |scope| {
            let (peers, ip) =
                quota_keys.iter().filter(|(quota_key, _)| quota_key.scope == scope).map(|(_, held)| *held).max()?;
            let stands_out = peers >= MIN_CROWD && peers * SHARES > explanation.stored.peers;
            Some(Concentration { ip, peers, stands_out })
        };
        Explanation { largest_host: largest(Scope::Host), largest_prefix: largest(Scope::Prefix), ..explanation }
    }

    /// Returns the records of the swarm at `at`, grouped by role if it is large.
    fn classes(&self, at: usize) -> [&[Record<F>]; 3] {
        let peers = &self.swarms[at].peers;
        let (leechers, uploaders) = peers.as_large().map(|large| large.live()).unwrap_or_default();
        [leechers, uploaders, &peers.records()[leechers.len() + uploaders.len()..]]
    }

    /// Returns why `reply` lacks the peers that no predicate excludes.
    fn why_not_chosen(&self, at: usize, requester: Requester<F>, now: Second, reply: &[u8]) -> Withheld {
        let selection = self.selection(at, requester, now);
        if reply.len() >= selection.want * F::FAMILY.stride() {
            return if requester.want < self.reply_size(at, requester) {
                Withheld::NumWant
            } else {
                Withheld::ReplySize
            };
        }
        let mut without_shares = Vec::new();
        let has_given_up = self.swarms[at].peers.select(&selection, &mut without_shares);
        if has_given_up && without_shares.len() <= reply.len() { Withheld::SearchLimit } else { Withheld::Share }
    }
}

/// Matches the live records of a swarm with a reply.
struct Judge<'a, F: AddressFamily> {
    selection: PeerSelection<F>,
    external: Option<IpAddr>,
    /// The entries of the reply that no record has matched so far.
    unclaimed: HashSet<&'a [u8]>,
    claimed: HashSet<&'a [u8]>,
    /// The reason for a candidate that could have been chosen.
    otherwise: Withheld,
}

impl<F: AddressFamily> Judge<'_, F> {
    /// Returns `None` if the reply has the peer.
    fn why_withheld(&mut self, record: &Record<F>) -> Option<Withheld> {
        if self.selection.is_requester(record) {
            return Some(Withheld::Itself);
        }
        if record.stamp.is_hidden() {
            return Some(Withheld::Blocked);
        }
        if !self.selection.candidates.include(record.role()) {
            return Some(Withheld::Uploader);
        }
        if !self.selection.is_unreachable(record) {
            return (!self.claim(&record.key)).then_some(self.otherwise);
        }
        let translate = |ip| F::key_of(PeerAddr::new(ip, F::peer(record.key).port()), F::client(&record.key));
        let Some(translated) = self.external.and_then(translate) else { return Some(Withheld::PrivateAddress) };
        if self.claimed.contains(F::compact(&translated)) {
            return Some(Withheld::ExternalPort);
        }
        (!self.claim(&translated)).then_some(self.otherwise)
    }

    /// Returns whether the reply has an entry for `key` that no other record accounts for.
    fn claim(&mut self, key: &F::Key) -> bool {
        let Some(entry) = self.unclaimed.take(F::compact(key)) else { return false };
        self.claimed.insert(entry);
        true
    }
}
