//! Load test parameters.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::private::Site;

/// The arrival process of an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Exponentially distributed intervals, as from many independent clients.
    Poisson,
    /// Equal intervals.
    Constant,
}

/// The transport of all targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// BEP 15.
    Udp,
    /// BEP 3 over plain HTTP/1.1 with keep-alive.
    Http,
}

/// A tracker under test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The resolved address.
    pub addr: SocketAddr,
    /// The value of the HTTP `Host` header.
    pub host: String,
    /// The path of HTTP announces, `/announce` by default.
    pub path: String,
}

/// Parameters of a load test. The caller must uphold the bounds documented on each field.
#[derive(Clone, Debug)]
pub struct Spec {
    /// UDP or HTTP, the same for all targets.
    pub transport: Transport,
    /// At least one; source `s` sends to target `s % targets`.
    pub targets: Vec<Target>,
    /// Whether a source switches to the next target after a timeout.
    pub failover: bool,
    /// Maximum attempts per request before it counts as lost; at least 1.
    pub attempts: u32,
    /// The trackers to verify instead of the targets, each with its URL.
    pub verify_at: Vec<(String, Target)>,
    /// Delay before verification.
    pub verify_after: Duration,
    /// Maximum additional wait for scrape counts to converge before verification.
    pub verify_within: Duration,
    /// Requests per second and arrival process of an open loop, or `None` for a closed loop.
    pub open: Option<(u32, Arrivals)>,
    /// Number of swarms; at least 1.
    pub swarms: u32,
    /// Number of peers; at least `sources`, and at most [`crate::MAX_PEERS_PER_ADDRESS`] per source address.
    pub peers: u32,
    /// The swarm of rank `r` has weight `r^-zipf_exponent`. Zero gives a uniform distribution.
    pub zipf_exponent: f64,
    /// Number of sockets (UDP) or source addresses (HTTP); 1 to 4,096.
    pub sources: u32,
    /// Whether each source has its own loopback address; otherwise all share one.
    pub distinct_addresses: bool,
    /// Requests in flight per source.
    pub window: u32,
    /// Number of threads; 1 to `sources`.
    pub workers: u32,
    /// The same seed produces the same swarms and peers.
    pub seed: u64,
    /// `numwant` of the announces.
    pub num_want: i32,
    /// Request mix of the load phase.
    pub mix: Mix,
    /// Whether to connect before every announce.
    pub connect_each: bool,
    /// Timeout per attempt.
    pub timeout: Duration,
    /// Set for a private tracker, which requires HTTP. `swarms` must then be the number of its torrents, `peers` at most
    /// [`Site::max_peers`], and each path must contain [`crate::PASSKEY_PLACEHOLDER`].
    pub site: Option<Arc<Site>>,
}

/// The request mix. All fractions are between 0 and 1.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Fraction of peers that start as seeders.
    pub seeders: f64,
    /// Fraction of a leecher's announces with `event=completed`.
    pub completes: f64,
    /// Fraction of an active peer's announces with `event=stopped`.
    pub stops: f64,
    /// Fraction of requests that are scrapes.
    pub scrapes: f64,
}
