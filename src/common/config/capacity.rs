//! The caps on swarms and peers that a node chooses by itself.

use super::settings::Limits;

/// The most swarms that a node chooses as its cap.
const MAX_SWARMS: usize = 20_000_000;
/// The most peers that a node chooses as its cap.
const MAX_PEERS: usize = 50_000_000;
/// Bytes of memory for each swarm of the cap. A swarm of one or two peers takes 70 (IPv4) or 110 (IPv6); what is left is for
/// the rest of the node, and for the system.
const BYTES_PER_SWARM: u64 = 256;
/// Bytes of memory for each peer of the cap. In swarms of all sizes a peer takes 20 to 60, together with its swarm.
const BYTES_PER_PEER: u64 = 128;
/// One host may have this part of all peers…
const HOST_SHARE: usize = 50;
/// …but at least this many.
const MIN_PEERS_PER_HOST: usize = 1_000;

impl Limits {
    /// Replaces the zeros that leave a cap to the node by caps that fit into `memory` bytes.
    pub fn fit_into(&mut self, memory: u64) {
        let fitting = |bytes: u64| usize::try_from(memory / bytes).unwrap_or(usize::MAX).max(1);
        if self.swarms == 0 {
            self.swarms = fitting(BYTES_PER_SWARM).min(MAX_SWARMS);
        }
        if self.peers == 0 {
            self.peers = fitting(BYTES_PER_PEER).min(MAX_PEERS);
        }
        if self.peers_per_host == 0 {
            self.peers_per_host = (self.peers / HOST_SHARE).max(MIN_PEERS_PER_HOST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caps_follow_the_memory_unless_they_are_set() {
        let fitted = |memory: u64, mut limits: Limits| {
            limits.fit_into(memory);
            (limits.swarms, limits.peers, limits.peers_per_host)
        };
        assert_eq!(fitted(u64::MAX, Limits::default()), (20_000_000, 50_000_000, 1_000_000));
        assert_eq!(fitted(1 << 30, Limits::default()), (1 << 22, 1 << 23, (1 << 23) / 50));
        assert_eq!(fitted(1 << 20, Limits::default()), (4_096, 8_192, 1_000));
        assert_eq!(fitted(0, Limits::default()), (1, 1, 1_000));
        let set = Limits { swarms: 7, peers: 100_000_000, peers_per_host: 9, ..Limits::default() };
        assert_eq!(fitted(1 << 20, set), (7, 100_000_000, 9));
        let set = Limits { peers: 20_000, ..Limits::default() };
        assert_eq!(fitted(1 << 30, set), (1 << 22, 20_000, 1_000));
    }
}
