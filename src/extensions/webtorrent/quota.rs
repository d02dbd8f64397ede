//! Limits on the peers of this node, and of each host on it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::Mutex;
use tidings_config::Limits;
use tidings_protocol::Host;
use tidings_swarm::PREFIX_FACTOR;
use tidings_tracker::access::{Full, Share};

use crate::protocol::Id;

/// A WebRTC peer takes as much memory as this many others.
const PEER_WEIGHT: usize = 16;
/// Estimated memory of a peer with a swarm of its own, on this node and at the owner, in bytes.
pub(super) const PEER_BYTES: usize = 1536;

/// A limit on WebRTC peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Node,
    /// The allowance of a host or its prefix.
    Host,
}

pub(super) struct Quota {
    max_peers: usize,
    max_peers_per_host: usize,
    /// Low enough that a prefix is refused a peer before it would lose a socket for its memory.
    max_peers_per_prefix: usize,
    max_swarm_peers_per_host: usize,
    usage: Mutex<Usage>,
}

struct Usage {
    peers: Share,
    swarms: SwarmUsage,
}

/// The peers of each host and prefix in each swarm. A host's first seeder is not counted, so nothing shuts it out.
#[derive(Default)]
struct SwarmUsage {
    by_host: Counter,
    by_prefix: Counter,
    seeders_by_host: Counter,
}

/// A peer, as far as the limits depend on it.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) host: Host,
    pub(super) info_hash: Id,
    pub(super) seeder: bool,
}

impl Quota {
    pub(super) fn new(limits: &Limits) -> Self {
        let max_peers = limits.max_peers.div_ceil(PEER_WEIGHT);
        let usage = Usage { peers: Share::new(max_peers), swarms: SwarmUsage::default() };
        let max_peers_per_prefix = limits.max_connection_memory_per_prefix / 4 * 3 / PEER_BYTES;
        Self {
            max_peers,
            max_peers_per_host: limits.max_peers_per_host.min(max_peers_per_prefix / 4 * 3),
            max_peers_per_prefix,
            max_swarm_peers_per_host: limits.max_swarm_peers_per_host as usize,
            usage: Mutex::new(usage),
        }
    }

    pub(super) fn peers(&self) -> usize {
        self.usage.lock().peers.used()
    }

    pub(super) fn add_peer(&self, member: Member) -> Result<(), Limit> {
        let mut usage = self.usage.lock();
        if usage.peers.used() >= self.max_peers {
            return Err(Limit::Node);
        }
        if usage.peers.held_by(member.host) >= self.max_peers_per_host
            || usage.peers.held_by_prefix(member.host) >= self.max_peers_per_prefix
            || !usage.swarms.has_room(member, self.max_swarm_peers_per_host)
        {
            return Err(Limit::Host);
        }
        usage.peers.try_take(member.host, 1).map_err(|Full| Limit::Host)?;
        usage.swarms.add(member);
        Ok(())
    }

    /// Turns a leecher into the seeder `member`, or the reverse. On failure, it stays what it was.
    pub(super) fn change_role(&self, member: Member) -> Result<(), Limit> {
        let former = Member { seeder: !member.seeder, ..member };
        let swarms = &mut self.usage.lock().swarms;
        swarms.remove(former);
        if !swarms.has_room(member, self.max_swarm_peers_per_host) {
            swarms.add(former);
            return Err(Limit::Host);
        }
        swarms.add(member);
        Ok(())
    }

    pub(super) fn remove_peer(&self, member: Member) {
        let mut usage = self.usage.lock();
        usage.peers.release(member.host, 1);
        usage.swarms.remove(member);
    }
}

impl SwarmUsage {
    /// `member` must not have been added.
    fn is_only_seeder(&self, member: Member) -> bool {
        member.seeder && self.seeders_by_host.get(&member.host_key()) == 0
    }

    fn has_room(&self, member: Member, per_host: usize) -> bool {
        let per_prefix = per_host.saturating_mul(PREFIX_FACTOR);
        self.is_only_seeder(member)
            || (self.by_host.get(&member.host_key()) < per_host
                && self.by_prefix.get(&member.prefix_key()) < per_prefix)
    }

    fn add(&mut self, member: Member) {
        if !self.is_only_seeder(member) {
            self.by_host.add(member.host_key());
            self.by_prefix.add(member.prefix_key());
        }
        if member.seeder {
            self.seeders_by_host.add(member.host_key());
        }
    }

    fn remove(&mut self, member: Member) {
        if member.seeder {
            self.seeders_by_host.remove(member.host_key());
        }
        if !self.is_only_seeder(member) {
            self.by_host.remove(member.host_key());
            self.by_prefix.remove(member.prefix_key());
        }
    }
}

impl Member {
    fn host_key(self) -> (Id, u64) {
        (self.info_hash, self.host.id)
    }

    fn prefix_key(self) -> (Id, u64) {
        (self.info_hash, self.host.prefix)
    }
}

/// A multiset of pairs of a swarm and a host or prefix.
#[derive(Default)]
struct Counter(HashMap<(Id, u64), u32>);

impl Counter {
    fn get(&self, key: &(Id, u64)) -> usize {
        self.0.get(key).map_or(0, |count| *count as usize)
    }

    fn add(&mut self, key: (Id, u64)) {
        *self.0.entry(key).or_default() += 1;
    }

    fn remove(&mut self, key: (Id, u64)) {
        if let Entry::Occupied(mut entry) = self.0.entry(key) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(max_peers: usize, max_swarm_peers_per_host: u32) -> Quota {
        let max_peers = max_peers * PEER_WEIGHT;
        Quota::new(&Limits { max_peers, max_peers_per_host: max_peers, max_swarm_peers_per_host, ..Limits::default() })
    }

    fn leecher(prefix: u64, host: u64) -> Member {
        Member { host: Host { prefix, id: prefix << 32 | host }, info_hash: Id([1; 20]), seeder: false }
    }

    fn seeder(prefix: u64, host: u64) -> Member {
        Member { seeder: true, ..leecher(prefix, host) }
    }

    /// Adds peers until one is refused, and returns how many there was room for.
    fn fill(quota: &Quota, member: Member) -> usize {
        std::iter::from_fn(|| quota.add_peer(member).ok()).count()
    }

    #[test]
    fn prefix_gets_half_of_the_node() {
        let quota = quota(100, 256);
        assert_eq!((0..100).map(|host| fill(&quota, leecher(1, host))).sum::<usize>(), 50);
        assert!(fill(&quota, leecher(2, 1)) > 10);
    }

    #[test]
    fn host_leaves_room_in_its_prefix() {
        let quota = quota(1_000_000, 1_000_000);
        assert_eq!([1, 2, 3].map(|host| fill(&quota, leecher(1, host))), [12_288, 4_096, 0]);
    }

    #[test]
    fn full_swarm_allowance_admits_only_a_first_seeder() {
        let quota = quota(1000, 2);
        assert_eq!((0..100).map(|host| fill(&quota, leecher(1, host))).sum::<usize>(), 8);
        assert_eq!([seeder(1, 0), seeder(1, 99)].map(|member| fill(&quota, member)), [1, 1]);
        assert!(quota.change_role(leecher(1, 0)).is_err(), "that would make room for another seeder");
        assert!(quota.change_role(seeder(1, 0)).is_ok(), "a leecher can always complete");
        quota.remove_peer(seeder(1, 0));
        assert_eq!(fill(&quota, leecher(1, 0)), 1);
    }
}
