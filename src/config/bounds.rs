//! Fixed bounds that several layers of a node share.

/// Maximum number of info hashes per HTTP or WebTorrent scrape. Transmission 3.00 sends up to 100.
pub const MAX_SCRAPE_HASHES: usize = 100;

/// Maximum number of peers per swarm. A position in a swarm has 24 bits, which this must fit.
pub const MAX_PEERS_PER_SWARM: u32 = 1_000_000;
