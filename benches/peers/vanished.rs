//! The live peers in a reply, 35 to 45 minutes after most of a swarm has vanished. A second stands for a minute.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidings_testkit::udp_client::{Announce, Client, HASH, STARTED, STOPPED, leecher};

use crate::population::address;
use crate::servers::Server;
use crate::subject::Subject;
use crate::tools::Tools;
use crate::workload::{Metric, Sample};

/// The hosts below this number keep announcing. A reply has as many places.
pub const LIVE_PEERS: u32 = 50;
/// The other hosts below this number announce once, during the first interval.
pub const PEERS: u32 = 1000;
/// The new leechers whose replies are counted.
const VISITORS: u32 = 100;
/// The announce interval, in minutes.
const INTERVAL: f64 = 30.0;

pub fn measure(tools: &Tools, subject: Subject) -> Result<Sample> {
    tools.write_whitelist([HASH].into_iter())?;
    let server = Server::start_in_fast_motion(tools, subject)?;
    let start = Instant::now();
    let mut live = 0;
    for (minute, host, event) in schedule() {
        std::thread::sleep(Duration::from_secs_f64(minute).saturating_sub(start.elapsed()));
        let client = Client::from_address(server.address().into(), address(host));
        let is_visitor = host >= PEERS;
        let is_leecher = is_visitor || host % 5 == 0;
        let announce = Announce { event, left: is_leecher.into(), num_want: LIVE_PEERS as i32, ..leecher(6881) };
        let peers = client.announce(&announce).peers;
        if is_visitor {
            ensure!(peers.len() == LIVE_PEERS as usize, "a reply has only {} peers", peers.len());
            live += peers.iter().filter(|peer| is_live(peer)).count();
            ensure!(client.is_served(&Announce { event: STOPPED, ..announce }), "a stop was refused");
        }
    }
    Ok(Sample::from([(Metric::LivePeers, live as f64 / f64::from(VISITORS))]))
}

/// Returns the minute, the host and the event of each announce, in order of time.
fn schedule() -> Vec<(f64, u32, u32)> {
    let mut random = StdRng::seed_from_u64(1);
    let mut announces = Vec::new();
    for host in 0..PEERS {
        let first = random.random_range(0.0..INTERVAL);
        announces.push((first, host, STARTED));
        if host < LIVE_PEERS {
            announces.extend([(first + INTERVAL, host, 0), (first + 2.0 * INTERVAL, host, 0)]);
        }
    }
    for host in PEERS..PEERS + VISITORS {
        announces.push((INTERVAL + random.random_range(35.0..45.0), host, STARTED));
    }
    announces.sort_by(|a, b| a.0.total_cmp(&b.0));
    announces
}

fn is_live(peer: &SocketAddr) -> bool {
    peer.ip() < address(LIVE_PEERS)
}
