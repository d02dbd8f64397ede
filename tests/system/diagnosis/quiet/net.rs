//! The nodes as hosts on the internet see them, and how the traffic is spread over them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use super::seconds;

const SHARES: [f64; 4] = [0.60, 0.30, 0.09, 0.01];

/// Returns each node's share of the clients. In the second half of each period, every node gradually takes the next of
/// [`SHARES`].
pub(super) fn shares(elapsed: Duration) -> [f64; 4] {
    let periods = elapsed.div_duration_f64(seconds(40, 8 * 60));
    let progress = (periods.fract() * 2.0 - 1.0).max(0.0);
    let share = |rank: usize| SHARES[(periods as usize + rank) % SHARES.len()];
    std::array::from_fn(|node| share(node) * (1.0 - progress) + share(node + 1) * progress)
}

/// The nodes, as hosts on the internet see them.
pub(super) struct Internet {
    pub nodes: [SocketAddr; 4],
    pub tls: Arc<ClientConfig>,
}
