//! The hosts and the torrents of a public tracker.

use std::net::Ipv4Addr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Returns the address of a host, which has a /24 to itself.
pub fn address(host: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 32, 0, 1).to_bits() + (host << 8))
}

/// Returns which of `torrents` torrents a peer has. Their popularity follows Zipf's law.
pub fn torrent(peer: u64, torrents: u32) -> u32 {
    let position: f64 = StdRng::seed_from_u64(peer).random();
    (10.0 * f64::from(torrents / 10).powf(position)) as u32 - 10
}
