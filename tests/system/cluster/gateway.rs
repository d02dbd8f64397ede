//! Gateway nodes hold no partitions, and keep serving while the holders are down.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::{Announce, Client, STARTED, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::acl;

const GATEWAY: &str = "cluster.weight=0";

fn swarm(number: u8) -> [u8; 20] {
    [number.wrapping_mul(37); 20]
}

/// Starts eu-3 as a gateway node and waits until it can forward to all `holders`.
fn start_gateway(cluster: &mut Cluster, holders: &[&str]) {
    cluster.start_node_with("eu-3", &[GATEWAY.into()]);
    cluster.wait_ready_at(holders);
    wait_until("the gateway is linked to all holders", || {
        cluster.members_up("eu-3") == holders.len() + 1
            && cluster.status("eu-3")["under_replicated"] == 0
            && cluster.metric("eu-3", "tidings_rpc_link_up", &[]) == holders.len() as f64
    });
}

/// Sums the leechers of the first `swarms` swarms, as scraped from `node`.
fn count_leechers(cluster: &Cluster, swarms: u8, node: &str) -> u32 {
    let hashes: Vec<_> = (0..swarms).map(swarm).collect();
    // A request may contain 74 info hashes.
    let counts = hashes.chunks(50).flat_map(|chunk| http::scrape(cluster.announce(node), chunk));
    counts.map(|[_, _, leechers]| leechers).sum()
}

#[test]
#[ignore = "slow"]
fn forwarded_announce_gets_what_its_client_needs() {
    let mut cluster = Cluster::new(Network::loopback(), &["announce.trusted_proxies=[\"127.0.0.0/8\"]"]);
    cluster.start_nodes(&["eu-1", "eu-2"]);
    start_gateway(&mut cluster, &["eu-1", "eu-2"]);
    let announce = |client: &str, announce| http::announce_for(client, cluster.announce("eu-3"), &announce);
    // The swarm has seeders, but none that an IPv4 client on the internet is sure to reach.
    for seeder in ["10.0.0.1", "2001:db8::1"] {
        announce(seeder, Announce { left: 0, ..leecher(6881) });
    }
    for host in 0..100 {
        announce(&format!("198.18.{host}.1"), leecher(6881));
    }
    for (event, left, interval) in [(STARTED, 1, 90..=150), (0, 1, 90..=150), (0, 0, 1620..=1980)] {
        let reply = announce("203.0.113.1", Announce { event, left, num_want: 200, ..leecher(6881) });
        assert_eq!([reply.bytes("peers").len() / 6, reply.bytes("peers6").len() / 18], [100, 1]);
        assert!(interval.contains(&reply.int("interval")), "{}", reply.text());
    }
}

#[test]
#[ignore = "slow"]
fn survives_loss_of_gateway_or_holders() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    for node in ["eu-1", "eu-2"] {
        cluster.start_node(node);
    }
    start_gateway(&mut cluster, &["eu-1", "eu-2"]);
    let status = cluster.status("eu-3");
    assert_eq!((&status["held"], &status["assigned"]), (&0.into(), &0.into()));

    let gateway = cluster.announce("eu-3");
    let swarms = choose(40, 200);
    let announce = |number: u8, port: u16| {
        let reply = http::announce(gateway, &swarm(number), port, "");
        assert!(reply.contains(b"8:interval") && !reply.head.contains("x-tidings-stale"), "{}", reply.text());
    };
    for number in 0..swarms {
        for port in 7000..7003 {
            announce(number, port);
        }
    }
    let all = u32::from(swarms) * 3;
    assert_converges("forwarded peers", all, || count_leechers(&cluster, swarms, "eu-1"));

    let mut figures = Figures::default();
    // Acknowledged announces survive the loss of the gateway.
    let client = Client::new(gateway);
    let repaired_before = cluster.repaired_records(&["eu-1", "eu-2"]);
    for port in 7200..7300 {
        client.announce(&Announce { info_hash: swarm(0), ..leecher(port) });
    }
    cluster.signal("eu-3", Signal::KILL);
    assert_converges("peers after the gateway was killed", all + 100, || count_leechers(&cluster, swarms, "eu-2"));
    // A comparison may fetch a few while their deltas are in flight.
    let repaired = cluster.repaired_records(&["eu-1", "eu-2"]) - repaired_before;
    figures.check("peers that arrived by repair", repaired, "< 100", repaired < 100);
    start_gateway(&mut cluster, &["eu-1", "eu-2"]);
    for number in 0..swarms {
        announce(number, 7000);
    }

    // Without holders, the gateway serves from its stale cache.
    for node in ["eu-1", "eu-2"] {
        cluster.signal(node, Signal::KILL);
    }
    let mut failed = 0;
    let mut fresh = 0;
    let mut without_peers = 0;
    for number in 0..swarms {
        let reply = http::announce(gateway, &swarm(number), 7100, "");
        failed += u64::from(!reply.contains(b"8:interval"));
        fresh += u64::from(!reply.head.contains("x-tidings-stale: true"));
        without_peers += u64::from(reply.contains(b"8:interval") && http::compact_peers(&reply).is_empty());
    }
    figures.zero("failed announces without holders", failed);
    figures.zero("replies not marked stale", fresh);
    figures.zero("replies without cached peers", without_peers);
    let client = Client::new(gateway);
    let reply = client.announce(&Announce { info_hash: swarm(1), ..leecher(7100) });
    assert!(!reply.peers.is_empty(), "no cached peers over UDP");

    // Returning holders receive the gateway's hints, and then no longer depend on it.
    for node in ["eu-1", "eu-2"] {
        cluster.start_node(node);
    }
    cluster.wait_ready_at(&["eu-1", "eu-2"]);
    wait_until("the hints are delivered", || count_leechers(&cluster, swarms, "eu-1") >= u32::from(swarms));
    let before = count_leechers(&cluster, swarms, "eu-1");
    cluster.signal("eu-3", Signal::KILL);
    for node in ["eu-1", "eu-2"] {
        assert_converges(&format!("{node} keeps the peers"), true, || count_leechers(&cluster, swarms, node) >= before);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn holder_catches_up_after_long_outage() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.rebalance_delay=1s"]);
    cluster.start_nodes(&["eu-1", "eu-2"]);
    start_gateway(&mut cluster, &["eu-1", "eu-2"]);
    let placements = |cluster: &Cluster| cluster.count_log_lines("eu-3", "placement_changed");
    wait_until("the gateway node has placed the partitions", || placements(&cluster) > 0);
    let before = placements(&cluster);
    cluster.signal("eu-2", Signal::KILL);
    // From then on, changes are no longer queued for the dead node. A region's last holder would keep its partitions.
    wait_until("the holder loses its partitions", || placements(&cluster) > before);
    cluster.signal("eu-1", Signal::KILL);
    wait_until("the gateway node is alone", || cluster.members_up("eu-3") == 1);
    for number in 0..40 {
        let reply = http::announce(cluster.announce("eu-3"), &swarm(number), 7000, "");
        assert!(reply.contains(b"8:interval"), "{}", reply.text());
    }

    cluster.start_node("eu-2");
    cluster.wait_ready_at(&["eu-2"]);
    wait_until("the holder has all peers", || count_leechers(&cluster, 40, "eu-2") == 40);
}

/// At full scale, the 62 nodes can saturate two cores without any client. The join then takes from 8 s to over a minute,
/// so a machine with two cores misses the bound in some runs.
#[test]
#[ignore = "slow"]
fn many_gateways_join_quickly() {
    let count = choose(12, 60);
    let mut cluster = Cluster::new(Network::loopback(), &["announce.threads=1"]);
    let names: Vec<String> =
        (0..count).map(|number| format!("{}-{}", ["eu", "us"][number % 2], number / 2 + 10)).collect();
    let mut add = command(None);
    add.args(["cluster", "keys", "add"]).arg(cluster.dir.path().join("keys")).arg("--node").args(&names);
    add.succeed();
    cluster.start_nodes(&["eu-1", "us-1"]);
    let start = Instant::now();
    let seeds = format!("cluster.seeds=[\"{}\"]", cluster.gossip("eu-1"));
    for node in &names {
        cluster.launch(node, &[GATEWAY.into(), seeds.clone()]);
    }
    wait_until("all nodes see all others", || {
        ["eu-1", "us-1", &names[0], &names[count - 1]].into_iter().all(|node| cluster.members_up(node) == count + 2)
    });
    for node in &names {
        wait_until(&format!("{node} serves"), || {
            let target = http::announce_target(&swarm(7), 7000, "");
            let reply = http::try_get(cluster.announce(node), &target);
            reply.is_ok_and(|reply| reply.contains(b"8:interval") && !reply.head.contains("x-tidings-stale"))
        });
    }
    let joined = start.elapsed();

    let report = cluster.report(&names[0], "/api/v1/nodes");
    let nodes = report["nodes"].as_array().unwrap();
    let not_linked = nodes.iter().filter(|node| node["report_status"] == "not_linked").count();
    assert_eq!(not_linked, count - 1, "gateway nodes must not link to each other");
    // ACL changes still propagate between gateways.
    let denied = [0xa1; 20];
    let other = &*names[count - 1];
    let hash = hex::encode(denied);
    acl::run_acl(&cluster, &names[0], &["add", "denied-torrents", &hash, "--reason", "a notice", "--by", "ann"]);
    acl::wait_until_denied(&cluster, &[other], &denied);

    let mut figures = Figures::default();
    figures.within(&format!("join time of {count} gateway nodes"), joined, Duration::from_secs(30));
    figures.assert_passed();
}
