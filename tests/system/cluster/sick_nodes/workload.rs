//! An open-loop client that alternates between the healthy nodes.

use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_protocol::client::read_announce;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{ANNOUNCE, Announce, Client, SCRAPE, be32, head, leecher};
use tidings_testkit::wait::wait_until;

use super::{HEALTHY, elements};
use crate::private::{Site, info_hash, passkey, target};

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
    /// UDP announces with `cluster.ack = "replica"`.
    ReplicaAck,
    Private,
    Scrapes,
}

/// The outcome of one request.
pub struct Sample {
    /// When the request was due, from the start of the run.
    pub due: Duration,
    /// Measured from `due`, so that a late client hides nothing.
    pub latency: Duration,
    pub is_served: bool,
}

impl Workload {
    /// Starts a cluster of `nodes`, all in region eu, with the data that the workload needs.
    pub fn start_cluster(self, network: Network, nodes: &[&str]) -> Site {
        let mut settings = vec!["node.region=eu"];
        if self == Self::Private {
            let site = Site::start(network, nodes, &settings);
            site.populate(HEALTHY[0], USERS, TORRENTS);
            for node in nodes {
                site.wait_for_access(node, &passkey(USERS), TORRENTS);
            }
            return site;
        }
        if self == Self::ReplicaAck {
            settings.push("cluster.ack=replica");
        }
        let mut cluster = Cluster::new(network, &settings);
        for node in nodes {
            cluster.start_node(node);
        }
        cluster.wait_ready();
        if self == Self::Scrapes {
            let tracker = cluster.announce(HEALTHY[0]);
            assert!(cluster.network.enter("eu", || (0..TORRENTS).all(|number| Self::Udp.request(tracker, number))));
            let copies = || nodes.iter().map(|node| cluster.metric(node, "tidings_peers", &[]) as u32).sum::<u32>();
            wait_until("each swarm is on two nodes", || copies() == 2 * TORRENTS);
        }
        Site::from(cluster)
    }

    /// Sends requests from `start` on, for `duration`. Each has its own thread, so that none waits for another.
    pub fn run(self, cluster: &Cluster, start: Instant, duration: Duration) -> Vec<Sample> {
        let trackers = HEALTHY.map(|node| cluster.announce(node));
        let schedule = (0..).map(|number| (number, Duration::from_secs(1) * number / REQUESTS_PER_SECOND));
        cluster.network.enter("eu", || {
            scope(|threads| {
                let mut requests = Vec::new();
                for (number, due) in schedule.take_while(|(_, due)| *due < duration) {
                    sleep(due.saturating_sub(start.elapsed()));
                    let tracker = trackers[number as usize % trackers.len()];
                    requests.push(threads.spawn(move || {
                        let is_served = self.request(tracker, number);
                        Sample { due, latency: start.elapsed().saturating_sub(due), is_served }
                    }));
                }
                requests.into_iter().map(|request| request.join().unwrap()).collect()
            })
        })
    }

    /// Sends a request, and returns whether it was served.
    fn request(self, tracker: SocketAddr, number: u32) -> bool {
        let torrent = 1 + number % TORRENTS;
        // Each public announce has its own peer, because a second announce would hide the loss of the first.
        let port = 1024 + u16::try_from(number).unwrap();
        match self {
            Self::Udp | Self::ReplicaAck => {
                let announce = Announce { info_hash: info_hash(torrent), ..leecher(port) };
                over_udp(tracker, |id| announce.bytes(id, 1)).is_some_and(|reply| be32(&reply) == ANNOUNCE)
            }
            Self::Http => over_http(tracker, &http::announce_target(&info_hash(torrent), port, "")),
            Self::Private => {
                let uploaded = number / USERS * UPLOADED_BYTES_PER_ANNOUNCE;
                let rest = if uploaded == 0 { "&event=started".to_owned() } else { format!("&uploaded={uploaded}") };
                let user = 1 + number % USERS;
                over_http(tracker, &target(&passkey(user), torrent, &format!("&port={}{rest}", 1024 + user)))
            }
            Self::Scrapes => {
                let reply = over_udp(tracker, |id| [head(id, SCRAPE, 1), info_hash(torrent).to_vec()].concat());
                // The last count is that of the leechers.
                reply.is_some_and(|reply| be32(&reply) == SCRAPE && reply.ends_with(&1u32.to_be_bytes()))
            }
        }
    }

    /// Returns how far the cluster's peers, or the credit in a private tracker, differ from what `requests` reported.
    pub fn discrepancy(self, site: &Site, requests: u32) -> u64 {
        if self == Self::Private {
            let users = site.json(HEALTHY[0], "private user list");
            let credited: u64 = elements(&users).map(|user| user["totals"]["uploaded"].as_u64().unwrap()).sum();
            return credited.abs_diff(u64::from(requests.saturating_sub(USERS) * UPLOADED_BYTES_PER_ANNOUNCE));
        }
        let client = site.network.enter("eu", || Client::new(site.announce(HEALTHY[0])));
        let stored: u32 = (1..=TORRENTS).map(|torrent| client.scrape(&[info_hash(torrent)])[0][2]).sum();
        stored.abs_diff(if self == Self::Scrapes { TORRENTS } else { requests }).into()
    }
}

/// Connects, sends the request that `encode` makes of the connection ID, and returns the reply.
fn over_udp(tracker: SocketAddr, encode: impl Fn(u64) -> Vec<u8>) -> Option<Vec<u8>> {
    let client = Client::new(tracker);
    client.socket.set_read_timeout(Some(UDP_TIMEOUT)).unwrap();
    client.request(&encode(client.id))
}

fn over_http(tracker: SocketAddr, target: &str) -> bool {
    http::send(tracker, &format!("GET {target}"), "").is_ok_and(|reply| read_announce(&reply.body).is_ok())
}
