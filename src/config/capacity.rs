//! Fixed bounds that several layers of a node share, and default limits derived from the available memory.

use super::settings::Limits;

/// Upper bound for the derived swarm limit.
const MAX_SWARMS: usize = 20_000_000;
/// Upper bound for the derived peer limit.
const MAX_PEERS: usize = 50_000_000;
/// Memory budget per swarm. A swarm of one or two peers takes 70 (IPv4) or 110 (IPv6) bytes; the remainder is headroom.
const BYTES_PER_SWARM: u64 = 256;
/// Memory budget per peer. A peer takes 20 to 60 bytes, including its share of the swarm.
const BYTES_PER_PEER: u64 = 128;
/// Divisor that derives the memory of connections from all memory.
const CONNECTION_SHARE: u64 = 4;
/// Divisor that derives the memory of the replication queues from all memory.
const HINT_SHARE: u64 = 16;
/// Upper bound for the derived size of the replication queues. Beyond it, a repair costs less than the queue.
const MAX_HINT_BYTES: usize = 256 << 20;
/// Divisor that derives the per-host limit from the peer limit.
const HOST_SHARE: usize = 32;
/// Lower bound for the derived per-host limit.
const MIN_PEERS_PER_HOST: usize = 1_000;
/// Upper bound for the derived per-host limit. A prefix gets four times as much, which takes at most 55 MB.
const MAX_PEERS_PER_HOST: usize = 125_000;

/// Maximum number of info hashes per HTTP or WebTorrent scrape. Transmission 3.00 sends up to 100.
pub const MAX_SCRAPE_HASHES: usize = 100;

/// Maximum number of peers per swarm. A position in a swarm has 24 bits, which this must fit.
pub const MAX_PEERS_PER_SWARM: u32 = 1_000_000;

impl Limits {
    /// Replaces the limits that are 0 (automatic) with values that fit in `memory` bytes.
    pub fn fit_into(&mut self, memory: u64) {
        let fitting = |bytes: u64| usize::try_from(memory / bytes).unwrap_or(usize::MAX).max(1);
        if self.max_swarms == 0 {
            self.max_swarms = fitting(BYTES_PER_SWARM).min(MAX_SWARMS);
        }
        if self.max_peers == 0 {
            self.max_peers = fitting(BYTES_PER_PEER).min(MAX_PEERS);
        }
        if self.max_connection_memory == 0 {
            self.max_connection_memory = fitting(CONNECTION_SHARE);
        }
        if self.max_hint_queue_size == 0 {
            self.max_hint_queue_size = fitting(HINT_SHARE).min(MAX_HINT_BYTES);
        }
        if self.max_peers_per_host == 0 {
            self.max_peers_per_host = (self.max_peers / HOST_SHARE).clamp(MIN_PEERS_PER_HOST, MAX_PEERS_PER_HOST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_limits_scale_with_memory() {
        let fitted = |memory: u64, mut limits: Limits| {
            limits.fit_into(memory);
            (limits.max_swarms, limits.max_peers, limits.max_peers_per_host)
        };
        assert_eq!(fitted(u64::MAX, Limits::default()), (20_000_000, 50_000_000, 125_000));
        assert_eq!(fitted(512 << 20, Limits::default()), (1 << 21, 1 << 22, 125_000));
        assert_eq!(fitted(128 << 20, Limits::default()), (1 << 19, 1 << 20, 1 << 15));
        assert_eq!(fitted(1 << 20, Limits::default()), (4_096, 8_192, 1_000));
        assert_eq!(fitted(0, Limits::default()), (1, 1, 1_000));
        let set = Limits { max_swarms: 7, max_peers: 100_000_000, max_peers_per_host: 9, ..Limits::default() };
        assert_eq!(fitted(1 << 20, set), (7, 100_000_000, 9));
        let set = Limits { max_peers: 20_000, ..Limits::default() };
        assert_eq!(fitted(1 << 30, set), (1 << 22, 20_000, 1_000));
    }
}
