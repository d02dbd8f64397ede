//! Limits on the sockets and peers of this node, and of each host on it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use ipnet::IpNet;
use parking_lot::Mutex;
use tidings_config::Limits;
use tidings_protocol::webtorrent::Id;
use tidings_swarm::Limit;

/// A WebRTC peer takes as much memory as this many others.
const PEER_WEIGHT: usize = 16;
/// One host may use at most this fraction of a node's peers.
const HOST_SHARE: usize = 10;

/// A host has reached `limits.max_http_connections_per_host`.
#[derive(Debug)]
pub(crate) struct TooManySockets;

pub(super) struct WebTorrentQuota {
    max_sockets_per_host: usize,
    max_peers: usize,
    max_peers_per_host: usize,
    max_swarm_peers_per_host: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    peers: usize,
    /// The listener limits connections too, but cannot tell the clients of a proxy apart.
    sockets_by_host: Counter<IpNet>,
    peers_by_host: Counter<IpNet>,
    peers_by_swarm_and_host: Counter<(Id, IpNet)>,
}

impl WebTorrentQuota {
    pub(super) fn new(limits: &Limits) -> Self {
        let max_peers = limits.max_peers.div_ceil(PEER_WEIGHT);
        Self {
            max_sockets_per_host: limits.max_http_connections_per_host,
            max_peers,
            max_peers_per_host: limits.max_peers_per_host.min(max_peers.div_ceil(HOST_SHARE)),
            max_swarm_peers_per_host: limits.max_swarm_peers_per_host as usize,
            usage: Mutex::default(),
        }
    }

    pub(super) fn peers(&self) -> usize {
        self.usage.lock().peers
    }

    pub(super) fn add_socket(&self, host: IpNet) -> Result<(), TooManySockets> {
        let sockets = &mut self.usage.lock().sockets_by_host;
        if sockets.get(&host) >= self.max_sockets_per_host {
            return Err(TooManySockets);
        }
        sockets.add(host);
        Ok(())
    }

    pub(super) fn remove_socket(&self, host: IpNet) {
        self.usage.lock().sockets_by_host.remove(host);
    }

    pub(super) fn add_peer(&self, host: IpNet, info_hash: Id) -> Result<(), Limit> {
        let mut usage = self.usage.lock();
        if usage.peers >= self.max_peers {
            return Err(Limit::Node);
        }
        if usage.peers_by_host.get(&host) >= self.max_peers_per_host
            || usage.peers_by_swarm_and_host.get(&(info_hash, host)) >= self.max_swarm_peers_per_host
        {
            return Err(Limit::Host);
        }
        usage.peers += 1;
        usage.peers_by_host.add(host);
        usage.peers_by_swarm_and_host.add((info_hash, host));
        Ok(())
    }

    pub(super) fn remove_peer(&self, host: IpNet, info_hash: Id) {
        let mut usage = self.usage.lock();
        usage.peers -= 1;
        usage.peers_by_host.remove(host);
        usage.peers_by_swarm_and_host.remove((info_hash, host));
    }
}

/// A multiset.
struct Counter<K>(HashMap<K, u32>);

impl<K> Default for Counter<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Hash + Eq> Counter<K> {
    fn get(&self, key: &K) -> usize {
        self.0.get(key).map_or(0, |count| *count as usize)
    }

    fn add(&mut self, key: K) {
        *self.0.entry(key).or_default() += 1;
    }

    fn remove(&mut self, key: K) {
        if let Entry::Occupied(mut entry) = self.0.entry(key) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}
