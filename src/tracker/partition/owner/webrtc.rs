//! The swarms of WebRTC peers, which an owner keeps apart from all others.
//!
//! They are not replicated. The node that has a peer's socket registers the peer under a *lease* for its partition, and
//! registers it again whenever the owner changes or has lost the lease. A lease that is not renewed ends with its peers.

mod candidates;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;
use tidings_protocol::webtorrent::Id;
use tidings_protocol::{Counts, Host};
use tidings_swarm::{KeyedHash, Partition};

use self::candidates::Candidates;
use crate::access::Share;

/// Time without a renewal after which a lease ends.
const LEASE_TTL: Duration = Duration::from_secs(4);
/// libtorrent 2.1.1 answers this many offers after each announce of its own, and ignores the rest.
pub(crate) const ANSWERS_PER_ANNOUNCE: u8 = 10;
/// The offers that hosts share at any other peer in [`OFFER_PERIOD`]. The half that one prefix can use stays below the
/// 500 connections of a browser, which gives each up after 25 s.
const OFFERS_PER_PERIOD: usize = 150;
const OFFER_PERIOD: Duration = Duration::from_secs(5);
/// Interval between searches for ended leases.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum peers that one selection looks at.
const MAX_EXAMINED: usize = 128;

/// Identifies a WebSocket within its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct SocketId(pub u64);

/// Identifies a peer. One socket may have many.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct PeerKey {
    pub info_hash: Id,
    pub peer_id: Id,
}

/// A [`Host`] under the cluster's keyed hash, so that other nodes can tell hosts apart without getting addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct HostHash {
    pub prefix: u64,
    pub id: u64,
}

impl HostHash {
    pub fn new(host: Host, hasher: &KeyedHash) -> Self {
        Self { prefix: hasher.hash(&host.prefix.to_le_bytes()), id: hasher.hash(&host.id.to_le_bytes()) }
    }
}

impl From<HostHash> for Host {
    fn from(HostHash { prefix, id }: HostHash) -> Self {
        Self { prefix, id }
    }
}

/// How many offers a peer answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Answering {
    /// [`ANSWERS_PER_ANNOUNCE`].
    PerAnnounce,
    Always,
}

impl Answering {
    /// Returns how many offers the other hosts share.
    fn capacity(self) -> usize {
        match self {
            Self::PerAnnounce => ANSWERS_PER_ANNOUNCE.into(),
            Self::Always => OFFERS_PER_PERIOD,
        }
    }
}

/// A peer, as its node describes it to the owner.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Registration {
    pub key: PeerKey,
    pub socket: SocketId,
    pub host: HostHash,
    pub seeder: bool,
    pub answering: Answering,
    /// Time of the socket's first announce for this peer, in Unix milliseconds.
    pub since: u64,
}

/// Where to send an offer or an answer.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Recipient {
    pub peer_id: Id,
    pub node: NodeId,
    pub socket: SocketId,
    /// After this offer, its host can make this peer no other until the peer announces.
    pub uses_up_share: bool,
}

/// A request from the node that has the sockets to the owner of one partition.
#[derive(Debug, Deserialize, Serialize)]
pub enum Command {
    /// Adds peers. A new lease replaces the node's previous one, with all its peers.
    Register {
        lease: u64,
        peers: Vec<Registration>,
    },
    Renew {
        lease: u64,
    },
    /// Adds or updates a peer, and selects a recipient for each of its offers.
    Announce {
        lease: u64,
        peer: Registration,
        offers: u8,
    },
    Remove {
        lease: u64,
        peers: Vec<Registration>,
    },
    Count {
        info_hash: Id,
    },
}

/// The result of a [`Command`].
#[derive(Debug, Deserialize, Serialize)]
pub enum Verdict {
    Done,
    /// `counts` is the packed form of [`Counts`].
    Swarm {
        counts: [u32; 4],
        recipients: Vec<Recipient>,
    },
    /// Another socket has this peer id in this swarm.
    PeerIdInUse,
    /// The node must register its peers again.
    UnknownLease,
}

/// A [`Command`] on its way to an owner actor. `reply` is dropped if the owner is overloaded or fails.
pub struct WebRtcRequest {
    pub from: NodeId,
    pub partition: Partition,
    pub command: Command,
    pub reply: Box<dyn FnOnce(Verdict) + Send>,
}

/// The WebRTC swarms of one owner actor. All times are uptimes.
#[derive(Default)]
pub(super) struct WebRtcSwarms {
    partitions: BTreeMap<u16, Leases>,
    next_expiry: Duration,
}

/// The leases for one partition, and their peers.
#[derive(Default)]
struct Leases {
    by_node: BTreeMap<NodeId, Lease>,
    swarms: HashMap<Id, Swarm>,
    periods: Periods,
}

/// When the [`OFFER_PERIOD`] of each peer ends, earliest first.
type Periods = VecDeque<(Duration, PeerKey)>;

struct Lease {
    id: u64,
    renewed: Duration,
}

#[derive(Default)]
struct Swarm {
    peers: HashMap<Id, Peer>,
    everyone: Candidates,
    leechers: Candidates,
    seeders: u32,
    completed: u32,
}

struct Peer {
    node: NodeId,
    socket: SocketId,
    host: HostHash,
    since: u64,
    seeder: bool,
    answering: Answering,
    /// Offers for which it was selected since its last announce.
    offers: u8,
    /// Which other hosts have made them. It begins anew when it is full, and with each announce or period.
    offerers: Option<Box<Share>>,
}

impl WebRtcSwarms {
    /// Applies a command of the node `from`. `random` determines the selected peers.
    pub(super) fn apply(
        &mut self,
        from: &NodeId,
        partition: Partition,
        command: Command,
        now: Duration,
        random: u64,
    ) -> Verdict {
        let leases = self.partitions.entry(partition.0).or_default();
        match command {
            Command::Count { info_hash } => {
                let counts = leases.swarms.get(&info_hash).map(Swarm::counts).unwrap_or_default();
                Verdict::Swarm { counts: counts.into(), recipients: Vec::new() }
            }
            Command::Register { lease, peers } => {
                leases.register(from, lease, &peers, now);
                Verdict::Done
            }
            Command::Renew { lease } | Command::Announce { lease, .. } | Command::Remove { lease, .. }
                if !leases.renew(from, lease, now) =>
            {
                Verdict::UnknownLease
            }
            Command::Renew { .. } => Verdict::Done,
            Command::Announce { peer, offers, .. } => {
                let swarm = leases.swarms.entry(peer.key.info_hash).or_default();
                if swarm.rival_of(from, &peer).is_some() {
                    return Verdict::PeerIdInUse;
                }
                swarm.insert(from, &peer);
                let selected = swarm.select(&peer, offers.into(), random);
                let recipients = swarm.charge(&peer, selected, &mut leases.periods, now);
                Verdict::Swarm { counts: swarm.counts().into(), recipients }
            }
            Command::Remove { peers, .. } => {
                for peer in &peers {
                    leases.remove(from, peer);
                }
                Verdict::Done
            }
        }
    }

    /// Removes the leases that have not been renewed, with their peers, and ends the periods that are over.
    pub(super) fn expire(&mut self, now: Duration) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + EXPIRY_INTERVAL;
        self.partitions.retain(|_, leases| {
            let has_ended = |_: &NodeId, lease: &mut Lease| now.saturating_sub(lease.renewed) > LEASE_TTL;
            let ended: Vec<_> = leases.by_node.extract_if(.., has_ended).collect();
            for (node, _) in ended {
                leases.remove_peers_of(&node);
            }
            leases.end_periods(now);
            !leases.by_node.is_empty()
        });
    }
}

impl Leases {
    /// Returns whether `lease` is the node's present one.
    fn renew(&mut self, node: &NodeId, lease: u64, now: Duration) -> bool {
        let Some(present) = self.by_node.get_mut(node).filter(|present| present.id == lease) else { return false };
        present.renewed = now;
        true
    }

    fn register(&mut self, node: &NodeId, lease: u64, peers: &[Registration], now: Duration) {
        let previous = self.by_node.insert(node.clone(), Lease { id: lease, renewed: now });
        if previous.is_some_and(|previous| previous.id != lease) {
            self.remove_peers_of(node);
        }
        for peer in peers {
            let swarm = self.swarms.entry(peer.key.info_hash).or_default();
            // An impostor must not gain a peer id because its node is quicker to notice a new owner.
            if swarm.rival_of(node, peer).is_none_or(|rival| peer.since < rival.since) {
                swarm.insert(node, peer);
            }
        }
    }

    fn remove(&mut self, node: &NodeId, peer: &Registration) {
        let Some(swarm) = self.swarms.get_mut(&peer.key.info_hash) else { return };
        if swarm.rival_of(node, peer).is_none() {
            swarm.remove(peer.key.peer_id);
        }
        if swarm.peers.is_empty() {
            self.swarms.remove(&peer.key.info_hash);
        }
    }

    fn remove_peers_of(&mut self, node: &NodeId) {
        self.swarms.retain(|_, swarm| {
            let peers = swarm.peers.iter().filter(|(_, peer)| peer.node == *node);
            let mut peer_ids: Vec<Id> = peers.map(|(peer_id, _)| *peer_id).collect();
            // The order of removals affects later selections, which must depend only on the injected randomness.
            peer_ids.sort_unstable();
            for peer_id in peer_ids {
                swarm.remove(peer_id);
            }
            !swarm.peers.is_empty()
        });
    }

    fn end_periods(&mut self, now: Duration) {
        while let Some((_, key)) = self.periods.pop_front_if(|(end, _)| *end <= now) {
            if let Some(peer) = self.swarms.get_mut(&key.info_hash).and_then(|swarm| swarm.peers.get_mut(&key.peer_id))
                && peer.answering == Answering::Always
            {
                peer.offerers = None;
            }
        }
        if self.periods.is_empty() {
            self.periods.shrink_to_fit();
        }
    }
}

impl Swarm {
    fn counts(&self) -> Counts {
        let leechers = self.peers.len() as u32 - self.seeders;
        Counts { seeders: self.seeders, leechers, partial_seeds: 0, completed: self.completed }
    }

    /// Returns the peer of another socket that has the same peer id.
    fn rival_of(&self, node: &NodeId, peer: &Registration) -> Option<&Peer> {
        self.peers.get(&peer.key.peer_id).filter(|known| known.socket != peer.socket || known.node != *node)
    }

    fn insert(&mut self, node: &NodeId, peer: &Registration) {
        let Registration { key: PeerKey { peer_id, .. }, socket, host, seeder, answering, since } = *peer;
        if let Some(known) = self.peers.get(&peer_id)
            && (known.host, known.seeder) != (host, seeder)
        {
            self.completed = self.completed.saturating_add(u32::from(seeder && !known.seeder));
            self.remove(peer_id);
        }
        let peer = Peer { node: node.clone(), socket, host, since, seeder, answering, offers: 0, offerers: None };
        if self.peers.insert(peer_id, peer).is_some() {
            return;
        }
        self.everyone.insert(host, peer_id);
        if seeder {
            self.seeders += 1;
        } else {
            self.leechers.insert(host, peer_id);
        }
    }

    fn remove(&mut self, peer_id: Id) {
        let Some(peer) = self.peers.remove(&peer_id) else { return };
        if candidates::is_sparse(self.peers.len(), self.peers.capacity()) {
            self.peers.shrink_to_fit();
        }
        self.everyone.remove(peer.host, peer_id);
        if peer.seeder {
            self.seeders -= 1;
        } else {
            self.leechers.remove(peer.host, peer_id);
        }
    }

    /// Selects up to `wanted` other peers that accept an offer from this one. Seeders are not given to each other.
    fn select(&self, offerer: &Registration, wanted: usize, random: u64) -> Vec<Id> {
        let candidates = if offerer.seeder { &self.leechers } else { &self.everyone };
        let examined = candidates.in_turns(offerer.key.peer_id, random).take(MAX_EXAMINED);
        let peers = examined.filter_map(|peer_id| self.peers.get_key_value(&peer_id));
        // Twice as many, so that those that no longer answer can be passed over.
        let shortlist: Vec<_> = peers.filter(|(_, peer)| peer.accepts(offerer.host)).take(2 * wanted).collect();

        let mut ranked = Vec::with_capacity(shortlist.len());
        for (at, (peer_id, peer)) in shortlist.iter().enumerate() {
            // Any peer can announce often enough never to be exhausted, so that must not gain its prefix a second turn.
            let is_second_turn = shortlist[..at].iter().any(|(_, earlier)| earlier.host.prefix == peer.host.prefix);
            ranked.push(((is_second_turn, peer.is_exhausted()), **peer_id));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().take(wanted).map(|(_, peer_id)| peer_id).collect()
    }

    /// Charges the offerer's host for one offer to each selected peer.
    fn charge(
        &mut self,
        offerer: &Registration,
        selected: Vec<Id>,
        periods: &mut Periods,
        now: Duration,
    ) -> Vec<Recipient> {
        let mut recipients = Vec::with_capacity(selected.len());
        for peer_id in selected {
            let Some(peer) = self.peers.get_mut(&peer_id) else { continue };
            peer.offers = peer.offers.saturating_add(1);
            if peer.host != offerer.host {
                if peer.offerers.is_none() && peer.answering == Answering::Always {
                    periods.push_back((now + OFFER_PERIOD, PeerKey { peer_id, ..offerer.key }));
                }
                peer.charge(offerer.host);
            }
            let uses_up_share = peer.answering == Answering::PerAnnounce && !peer.accepts(offerer.host);
            recipients.push(Recipient { peer_id, node: peer.node.clone(), socket: peer.socket, uses_up_share });
        }
        recipients
    }
}

impl Peer {
    fn is_exhausted(&self) -> bool {
        self.answering == Answering::PerAnnounce && self.offers >= ANSWERS_PER_ANNOUNCE
    }

    /// Whether `host` has room for an offer. The peer's own host is never charged, so a swarm on one host has no limit.
    fn accepts(&self, host: HostHash) -> bool {
        host == self.host || self.offerers.as_ref().is_none_or(|offerers| offerers.has_room(host.into(), 1))
    }

    fn charge(&mut self, host: HostHash) {
        let capacity = self.answering.capacity();
        let offerers = self.offerers.get_or_insert_with(|| Box::new(Share::new(capacity)));
        // The peer may answer more than it is thought to, so a full share must not shut out newcomers.
        if offerers.try_take(host.into(), 1).is_ok() && offerers.used() == capacity {
            self.offerers = None;
        }
    }
}

#[cfg(test)]
mod tests;
