//! Replication of ACL changes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};
use tidings_testkit::{http, traffic};

/// Runs `tidings acl` against a node and returns its output.
pub fn run_acl(cluster: &Cluster, node: &str, arguments: &[&str]) -> String {
    cluster.command(node, &format!("acl {}", arguments[0])).args(&arguments[1..]).succeed()
}

fn denies(cluster: &Cluster, node: &str, hash: &[u8; 20]) -> bool {
    let reply = cluster.at(node, |addr| http::announce(addr, hash, 7000, ""));
    let is_denied = reply.contains(b"does not serve this torrent");
    assert!(is_denied || reply.contains(b"8:interval"), "{node}: {}", reply.text());
    is_denied
}

/// Waits until all `nodes` deny a torrent, and returns the time taken.
pub fn wait_until_denied(cluster: &Cluster, nodes: &[&str], hash: &[u8; 20]) -> Duration {
    let start = Instant::now();
    for node in nodes {
        wait_until(&format!("{node} denies the torrent"), || denies(cluster, node, hash));
    }
    start.elapsed()
}

#[test]
#[ignore = "needs root, ip"]
fn changes_survive_network_partitions_and_restarts() {
    let mut figures = Figures::default();
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us", "ap"])), &[]);
    cluster.launch_nodes(&SIX_NODES);
    let [first, second, third] = [[0xa1; 20], [0xa2; 20], [0xa3; 20]];
    let [one, two, three] = [first, second, third].map(hex::encode);
    assert!(!denies(&cluster, "us-1", &first));
    let change = |cluster: &Cluster, node: &str, action: &str, hash: &str| {
        run_acl(cluster, node, &[action, "denied-torrents", hash, "--reason", "notice 4711", "--by", "ann"])
    };
    assert_eq!(change(&cluster, "eu-1", "add", &one), "1 entry added; denied-torrents has 1.\n");
    figures.within(
        "ACL propagation to six nodes",
        wait_until_denied(&cluster, &SIX_NODES, &first),
        Duration::from_secs(1),
    );

    // An isolated region keeps enforcing its lists and catches up afterwards.
    let namespaces = cluster.network.namespaces();
    namespaces.isolate("ap");
    change(&cluster, "eu-2", "add", &two);
    change(&cluster, "ap-1", "add", &three);
    wait_until_denied(&cluster, &SIX_NODES[..4], &second);
    wait_until_denied(&cluster, &SIX_NODES[4..], &third);
    // Long enough for links to break.
    sleep(Duration::from_secs(choose(4, 20)));
    assert!(
        denies(&cluster, "ap-2", &first) && !denies(&cluster, "ap-2", &second) && !denies(&cluster, "eu-1", &third)
    );
    namespaces.heal();
    let elapsed = wait_until_denied(&cluster, &SIX_NODES, &second) + wait_until_denied(&cluster, &SIX_NODES, &third);
    figures.within("ACL convergence after a network partition", elapsed, Duration::from_secs(5));

    // Concurrent, conflicting changes converge.
    traffic::concurrently([("us-1", "remove"), ("ap-2", "add")], |(node, action)| {
        for _ in 0..8 {
            change(&cluster, node, action, &one);
        }
    });
    let exported = |node: &str| run_acl(&cluster, node, &["export", "denied-torrents"]);
    wait_until("all nodes have the same list", || SIX_NODES.iter().all(|node| exported(node) == exported("eu-1")));
    let expected = exported("eu-1");
    assert!(expected.contains(&two) && expected.contains(&three), "{expected}");

    for node in SIX_NODES {
        cluster.signal(node, Signal::KILL);
    }
    cluster.launch_nodes(&SIX_NODES);
    for node in SIX_NODES {
        assert!(denies(&cluster, node, &second), "{node} lost the entry");
        assert_eq!(run_acl(&cluster, node, &["export", "denied-torrents"]), expected, "{node}");
    }
    assert!(run_acl(&cluster, "ap-2", &["history", "denied-torrents"]).contains("notice 4711"));
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn blocked_host_leaves_the_replies_of_all_nodes() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
    const BLOCKED: &str = "203.0.113.1";
    const HONEST: &str = "198.51.100.1";
    const OBSERVER: &str = "192.0.2.1";
    const SWARMS: [[u8; 20]; 4] = [[1; 20], [2; 20], [3; 20], [4; 20]];

    let mut cluster = Cluster::new(Network::loopback(), &["announce.trusted_proxies=['127.0.0.0/8']"]);
    cluster.launch_nodes(&NODES);
    let announce = |cluster: &Cluster, node: &str, client: &str, swarm: &[u8; 20]| {
        http::announce_for(client, cluster.announce(node), &Announce { info_hash: *swarm, event: 0, ..leecher(7000) })
    };
    let expect_peers = |cluster: &Cluster, node: &str, expected: &[&str]| {
        for swarm in &SWARMS {
            assert_converges(&format!("the peers at {node}"), expected.join(" "), || {
                http::peer_addresses(&announce(cluster, node, OBSERVER, swarm)).join(" ")
            });
        }
    };
    for swarm in &SWARMS {
        announce(&cluster, "eu-1", BLOCKED, swarm);
        announce(&cluster, "us-1", HONEST, swarm);
    }
    for node in NODES {
        expect_peers(&cluster, node, &[HONEST, BLOCKED]);
    }

    // One node misses the block, and gets the peers back from its snapshot or from the others.
    cluster.signal("us-1", Signal::KILL);
    run_acl(&cluster, "eu-2", &["add", "blocked-networks", BLOCKED, "--reason", "abuse", "--by", "ann"]);
    expect_peers(&cluster, "eu-1", &[HONEST]);
    expect_peers(&cluster, "eu-2", &[HONEST]);
    cluster.launch("us-1", &[]);
    cluster.wait_ready();
    expect_peers(&cluster, "us-1", &[HONEST]);

    run_acl(&cluster, "eu-1", &["remove", "blocked-networks", BLOCKED, "--reason", "resolved", "--by", "ann"]);
    for node in NODES {
        expect_peers(&cluster, node, &[HONEST, BLOCKED]);
    }
}
