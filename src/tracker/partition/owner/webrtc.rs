//! The swarms of WebRTC peers, which an owner keeps apart from all others.
//!
//! They are not replicated. The node that has a peer's socket registers the peer under a *lease* for its partition, and
//! registers it again whenever the owner changes or has lost the lease. A lease that is not renewed ends with its peers.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;
use tidings_protocol::Counts;
use tidings_protocol::webtorrent::Id;
use tidings_swarm::Partition;

/// Time without a renewal after which a lease ends.
const LEASE_TTL: Duration = Duration::from_secs(4);
/// libtorrent 2.1.1 answers this many offers after each announce of its own, and ignores the rest.
pub(crate) const ANSWERS_PER_ANNOUNCE: u8 = 10;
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

/// A peer, as its node describes it to the owner.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Registration {
    pub key: PeerKey,
    pub socket: SocketId,
    pub seeder: bool,
    /// Time of the socket's first announce for this peer, in Unix milliseconds.
    pub since: u64,
}

/// Where to send an offer or an answer.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Recipient {
    pub peer_id: Id,
    pub node: NodeId,
    pub socket: SocketId,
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
}

struct Lease {
    id: u64,
    renewed: Duration,
}

#[derive(Default)]
struct Swarm {
    peers: IndexMap<Id, Peer>,
    seeders: u32,
    completed: u32,
}

struct Peer {
    node: NodeId,
    socket: SocketId,
    since: u64,
    seeder: bool,
    /// Offers for which it was selected since its last announce.
    offers: u8,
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
                let recipients = swarm.select(&peer, offers.into(), random);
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

    /// Removes the leases that have not been renewed, with their peers.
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
        if swarm.rival_of(node, peer).is_none()
            && let Some(removed) = swarm.peers.swap_remove(&peer.key.peer_id)
        {
            swarm.seeders -= u32::from(removed.seeder);
        }
        if swarm.peers.is_empty() {
            self.swarms.remove(&peer.key.info_hash);
        }
    }

    fn remove_peers_of(&mut self, node: &NodeId) {
        self.swarms.retain(|_, swarm| {
            swarm.peers.retain(|_, peer| peer.node != *node);
            swarm.seeders = swarm.peers.values().filter(|peer| peer.seeder).count() as u32;
            !swarm.peers.is_empty()
        });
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
        let Registration { key, socket, seeder, since } = *peer;
        let previous = self.peers.insert(key.peer_id, Peer { node: node.clone(), socket, since, seeder, offers: 0 });
        self.seeders += u32::from(seeder);
        match previous {
            Some(previous) if previous.seeder => self.seeders -= 1,
            Some(_) if seeder => self.completed = self.completed.saturating_add(1),
            Some(_) | None => {}
        }
    }

    /// Selects up to `wanted` other peers, preferring those that still answer. Seeders are not given to each other.
    fn select(&mut self, peer: &Registration, wanted: usize, random: u64) -> Vec<Recipient> {
        let size = self.peers.len();
        let first = (random % size as u64) as usize;
        let mut selected = Vec::with_capacity(wanted);
        let mut exhausted = Vec::new();
        for at in (first..size).chain(0..first).take(MAX_EXAMINED) {
            let Some((peer_id, other)) = self.peers.get_index(at).filter(|_| selected.len() < wanted) else { break };
            if *peer_id == peer.key.peer_id || (peer.seeder && other.seeder) {
                continue;
            }
            if other.offers < ANSWERS_PER_ANNOUNCE {
                selected.push(at);
            } else {
                exhausted.push(at);
            }
        }
        selected.extend(exhausted.into_iter().take(wanted - selected.len()));

        let mut recipients = Vec::with_capacity(selected.len());
        for at in selected {
            if let Some((peer_id, other)) = self.peers.get_index_mut(at) {
                other.offers = other.offers.saturating_add(1);
                recipients.push(Recipient { peer_id: *peer_id, node: other.node.clone(), socket: other.socket });
            }
        }
        recipients
    }
}

#[cfg(test)]
mod tests;
