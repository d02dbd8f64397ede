//! The order in which the peers of a swarm get offers, so that having many peers or addresses gains nothing.

use std::collections::VecDeque;
use std::iter;

use indexmap::{IndexMap, IndexSet};

use super::HostHash;
use crate::protocol::Id;

/// Peer ids by prefix and host. No prefix or host is empty.
#[derive(Default)]
pub(super) struct Candidates(IndexMap<u64, Hosts>);

type Hosts = IndexMap<u64, IndexSet<Id>>;

impl Candidates {
    pub(super) fn insert(&mut self, host: HostHash, peer_id: Id) {
        // Most swarms have one prefix, and most prefixes one peer.
        if self.0.is_empty() {
            self.0.reserve_exact(1);
        }
        let hosts = self.0.entry(host.prefix).or_insert_with(|| IndexMap::with_capacity(1));
        hosts.entry(host.id).or_insert_with(|| IndexSet::with_capacity(1)).insert(peer_id);
    }

    pub(super) fn remove(&mut self, host: HostHash, peer_id: Id) {
        let Some(hosts) = self.0.get_mut(&host.prefix) else { return };
        let Some(peers) = hosts.get_mut(&host.id) else { return };
        peers.swap_remove(&peer_id);
        if is_sparse(peers.len(), peers.capacity()) {
            peers.shrink_to_fit();
        }
        if peers.is_empty() {
            hosts.swap_remove(&host.id);
        }
        if is_sparse(hosts.len(), hosts.capacity()) {
            hosts.shrink_to_fit();
        }
        if hosts.is_empty() {
            self.0.swap_remove(&host.prefix);
        }
        if is_sparse(self.0.len(), self.0.capacity()) {
            self.0.shrink_to_fit();
        }
    }

    /// Returns all peers but `except`. Each prefix has a turn before any has a second, and then so has each host.
    pub(super) fn in_turns(&self, except: Id, random: u64) -> impl Iterator<Item = Id> {
        let prefixes = scattered(self.0.len(), random).map(move |at| &self.0[at]);
        let hosts = take_turns(prefixes.map(move |hosts| scattered_hosts(hosts, random)));
        take_turns(hosts.map(move |(_, peers)| scattered_peers(peers, except, random)))
    }

    /// Returns the peers of `host` but `except`, and then those of the other hosts in its prefix, in turns.
    pub(super) fn near(&self, host: HostHash, except: Id, random: u64) -> impl Iterator<Item = Id> {
        let prefix = self.0.get(&host.prefix).into_iter();
        let own = prefix.clone().filter_map(move |hosts| hosts.get(&host.id));
        let others =
            prefix.flat_map(move |hosts| scattered_hosts(hosts, random)).filter(move |(id, _)| **id != host.id);
        own.flat_map(move |peers| scattered_peers(peers, except, random))
            .chain(take_turns(others.map(move |(_, peers)| scattered_peers(peers, except, random))))
    }
}

/// Prefixes, hosts and peers each use their own bits of `random`, or some peers would never come first.
fn scattered_hosts(hosts: &Hosts, random: u64) -> impl Iterator<Item = (&u64, &IndexSet<Id>)> {
    scattered(hosts.len(), random >> 21).filter_map(|at| hosts.get_index(at))
}

fn scattered_peers(peers: &IndexSet<Id>, except: Id, random: u64) -> impl Iterator<Item = Id> {
    scattered(peers.len(), random >> 42).map(|at| peers[at]).filter(move |peer_id| *peer_id != except)
}

/// Whether a table should shrink. Peers are charged one by one, so none may keep the room of those that have left.
pub(super) fn is_sparse(len: usize, capacity: usize) -> bool {
    len < capacity / 4
}

/// Returns all indexes below `len`, beginning at a random one.
///
/// Neighbours have often been registered by one node, and a newcomer must not lose all its offers with that node.
fn scattered(len: usize, random: u64) -> impl Iterator<Item = usize> {
    let first = random.checked_rem(len as u64).unwrap_or(0) as usize;
    // Near the golden ratio, which spreads any few steps evenly, and coprime, so that each index comes once.
    let mut stride = (len * 618 / 1000).max(1);
    while gcd(len, stride) > 1 {
        stride += 1;
    }
    (0..len).map(move |step| (first + step * stride) % len)
}

fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Takes one item from each group, round-robin. It touches only the groups that it reaches.
fn take_turns<G: Iterator>(groups: impl Iterator<Item = G>) -> impl Iterator<Item = G::Item> {
    let mut groups = groups.fuse();
    let mut waiting = VecDeque::new();
    iter::from_fn(move || {
        loop {
            let mut group = groups.next().or_else(|| waiting.pop_front())?;
            if let Some(item) = group.next() {
                waiting.push_back(group);
                return Some(item);
            }
        }
    })
}
