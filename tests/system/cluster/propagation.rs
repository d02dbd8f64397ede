//! Propagation of peers and counts across six nodes in three regions.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::udp_client::{Announce, COMPLETED, Client, STARTED, STOPPED, leecher};
use tidings_testkit::wait::{assert_converges, wait_for, wait_until};

fn hash(kind: u8, number: usize) -> [u8; 20] {
    crate::private::info_hash(1000 * u32::from(kind) + number as u32)
}

/// Waits until a node returns a peer, and returns how long that took.
fn time_until_seen(client: &Client, swarm: [u8; 20], peer: SocketAddr) -> Duration {
    let announced = Instant::now();
    let observer = Announce { info_hash: swarm, ..leecher(9) };
    wait_for("the peer is returned", || {
        std::thread::sleep(Duration::from_millis(2));
        client.announce(&observer).peers.contains(&peer).then(|| announced.elapsed())
    })
}

/// Checks that replication works. Without it, each of the `records` new records would have been repaired somewhere.
///
/// A few repairs are harmless: a comparison may fetch a changed record while its delta is in flight.
fn check_replicated(figures: &mut Figures, cluster: &Cluster, records: u64) {
    let repaired = cluster.repaired_records(&SIX_NODES);
    figures.check("records that arrived by repair", repaired, format!("< {records}"), repaired < records);
}

#[test]
#[ignore = "slow"]
fn peers_propagate_to_all_nodes() {
    let cluster = Cluster::start(&SIX_NODES, &[]);
    let clients: HashMap<_, _> = SIX_NODES.map(|node| (node, Client::new(cluster.announce(node)))).into();
    let region = |node: &str| node.split_once('-').unwrap().0.to_owned();
    let mut same_region = Duration::ZERO;
    let mut cross_region = Duration::ZERO;
    let mut peers = 0;
    for round in 0..choose(3, 20) {
        for (number, from) in SIX_NODES.into_iter().enumerate() {
            for (at, to) in SIX_NODES.into_iter().enumerate().filter(|(_, to)| *to != from) {
                let swarm = hash(round, number * 6 + at);
                let port = 1000 + number as u16;
                // The UDP client binds to the node's address.
                let peer = SocketAddr::new(cluster.announce(from).ip(), port);
                if round % 2 == 0 {
                    clients[from].announce(&Announce { info_hash: swarm, ..leecher(port) });
                } else {
                    assert!(http::announce(cluster.announce(from), &swarm, port, "").contains(b"5:peers"));
                }
                let peer = if round % 2 == 0 { peer } else { SocketAddr::new(IpAddr::from([127, 0, 0, 1]), port) };
                let elapsed = time_until_seen(&clients[to], swarm, peer);
                let max_latency = if region(from) == region(to) { &mut same_region } else { &mut cross_region };
                *max_latency = elapsed.max(*max_latency);
                peers += 1;
            }
        }
    }
    let mut figures = Figures::default();
    check_replicated(&mut figures, &cluster, peers);
    figures.within("max propagation delay within a region", same_region, Duration::from_millis(100));
    figures.within("max propagation delay across regions", cross_region, Duration::from_millis(500));
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn scrape_counts_agree_on_all_nodes() {
    let cluster = Cluster::start(&SIX_NODES, &[]);
    let clients: Vec<_> = SIX_NODES.map(|node| Client::new(cluster.announce(node))).into();
    let swarms: Vec<_> = (0..140).map(|number| hash(200, number)).collect();
    let mut expected = vec![[0u32; 3]; swarms.len()];
    for (number, swarm) in swarms.iter().enumerate() {
        for port in 0..(number % 7) as u16 + 1 {
            let client = &clients[(number + usize::from(port)) % SIX_NODES.len()];
            let peer = Announce { info_hash: *swarm, ..leecher(2000 + port) };
            client.announce(&peer);
            match port % 3 {
                0 => expected[number][2] += 1,
                1 => {
                    client.announce(&Announce { left: 0, event: COMPLETED, ..peer });
                    expected[number][0] += 1;
                    expected[number][1] += 1;
                }
                _ => _ = client.announce(&Announce { event: STOPPED, ..peer }),
            }
        }
        let seeder = Announce { info_hash: *swarm, left: 0, event: STARTED, ..leecher(3000) };
        clients[number % SIX_NODES.len()].announce(&seeder);
        expected[number][0] += 1;
    }
    let announced = Instant::now();
    let mut figures = Figures::default();
    for (node, client) in SIX_NODES.into_iter().zip(&clients) {
        let by_udp = || swarms.chunks(70).flat_map(|chunk| client.scrape(chunk)).collect::<Vec<_>>();
        let by_http = || {
            let scraped = swarms.chunks(70).flat_map(|chunk| http::scrape(cluster.announce(node), chunk));
            scraped.collect::<Vec<_>>()
        };
        wait_until(&format!("{node} has all counts by UDP"), || by_udp() == expected);
        assert_converges(&format!("{node} by HTTP"), expected.clone(), by_http);
    }
    // Includes the time of the scrapes themselves.
    let elapsed = announced.elapsed();
    check_replicated(&mut figures, &cluster, swarms.len() as u64);
    figures.within("convergence of the counts of 140 swarms", elapsed, Duration::from_millis(500));
    figures.assert_passed();
}
