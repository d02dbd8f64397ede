//! An open-loop client that alternates between the healthy nodes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::route::Route;
use tidings_testkit::traffic::{self, Sample};
use tidings_testkit::udp_client::{Announce, Client, SCRAPE, be32, head, leecher};
use tidings_testkit::wait::wait_until;

use super::HEALTHY;
use crate::private::{info_hash, passkey, target};

pub const REQUESTS_PER_SECOND: u32 = 200;
const TORRENTS: u32 = 100;
/// Each user of the private tracker announces once a second.
const USERS: u32 = REQUESTS_PER_SECOND;
const UPLOADED_BYTES_PER_ANNOUNCE: u32 = 1000;
const UDP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Udp,
    Http,
    Private,
    Scrapes,
}

impl Workload {
    /// Starts a cluster of `nodes`, all in region eu, with the data that the workload needs.
    pub fn start_cluster(self, network: Network, nodes: &[&str]) -> Cluster {
        let settings = ["node.region=eu"];
        if self == Self::Private {
            let cluster = Cluster::private(network, nodes, &settings);
            cluster.populate(HEALTHY[0], USERS, TORRENTS);
            cluster.wait_for_user(USERS, TORRENTS);
            return cluster;
        }
        let cluster = Cluster::start_on(network, nodes, &settings);
        if self == Self::Scrapes {
            let tracker = cluster.announce(HEALTHY[0]);
            assert!(cluster.network.enter("eu", || (0..TORRENTS).all(|number| Self::Udp.request(tracker, number))));
            let copies = || nodes.iter().map(|node| cluster.metric(node, "tidings_peers", &[]) as u32).sum::<u32>();
            wait_until("each swarm is on two nodes", || copies() == 2 * TORRENTS);
        }
        cluster
    }

    /// Sends requests from `start` on, for `duration`. None waits for another.
    pub fn run(self, cluster: &Cluster, start: Instant, duration: Duration) -> Vec<Sample> {
        let trackers = HEALTHY.map(|node| cluster.announce(node));
        let request = |number| self.request(trackers[number as usize % trackers.len()], number);
        let interval = Duration::from_secs(1) / REQUESTS_PER_SECOND;
        cluster.network.enter("eu", || traffic::open_loop(start, interval, duration, request))
    }

    /// Sends a request, and returns whether it was served.
    fn request(self, tracker: SocketAddr, number: u32) -> bool {
        let torrent = 1 + number % TORRENTS;
        // Each public announce has its own peer, because a second announce would hide the loss of the first.
        let port = 1024 + u16::try_from(number).unwrap();
        let connect = || Client::over(Route::to(tracker).source(tracker.ip()).timeout(UDP_TIMEOUT));
        match self {
            Self::Udp => connect()
                .is_some_and(|client| client.is_served(&Announce { info_hash: info_hash(torrent), ..leecher(port) })),
            Self::Http => over_http(tracker, &http::announce_target(&info_hash(torrent), port, "")),
            Self::Private => {
                let uploaded = number / USERS * UPLOADED_BYTES_PER_ANNOUNCE;
                let rest = if uploaded == 0 { "&event=started".to_owned() } else { format!("&uploaded={uploaded}") };
                let user = 1 + number % USERS;
                over_http(tracker, &target(&passkey(user), torrent, &format!("&port={}{rest}", 1024 + user)))
            }
            Self::Scrapes => {
                let reply =
                    connect().and_then(|it| it.request(&[&head(it.id, SCRAPE, 1)[..], &info_hash(torrent)].concat()));
                // The last count is that of the leechers.
                reply.is_some_and(|reply| be32(&reply) == SCRAPE && reply.ends_with(&1u32.to_be_bytes()))
            }
        }
    }

    /// Returns how far the cluster's peers, or the credit in a private tracker, differ from what `requests` reported.
    pub fn discrepancy(self, cluster: &Cluster, requests: u32) -> u64 {
        if self == Self::Private {
            let users = cluster.json(HEALTHY[0], "private user list");
            let credited: u64 = elements(&users).map(|user| user["totals"]["uploaded"].as_u64().unwrap()).sum();
            return credited.abs_diff(u64::from(requests.saturating_sub(USERS) * UPLOADED_BYTES_PER_ANNOUNCE));
        }
        let client = cluster.network.enter("eu", || Client::new(cluster.announce(HEALTHY[0])));
        let stored: u32 = (1..=TORRENTS).map(|torrent| client.scrape(&[info_hash(torrent)])[0][2]).sum();
        stored.abs_diff(if self == Self::Scrapes { TORRENTS } else { requests }).into()
    }
}

fn over_http(tracker: SocketAddr, target: &str) -> bool {
    http::try_get(tracker, target).is_ok_and(|reply| reply.is_served())
}
