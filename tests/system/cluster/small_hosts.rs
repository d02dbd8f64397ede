//! The guarantees of docs/guide/guarantees.md, on two or three small hosts that never crash.
//!
//! The quick form runs the first two scenarios. `SCENARIO=PART` selects those whose names contain `PART`.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::catch_unwind;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::choose;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, STARTED, STOPPED, leecher};

use crate::diagnosis::wait_until_healthy;
use crate::private::info_hash;

const SCENARIOS: [(&str, fn()); 12] = [
    ("rolling restart of a node without seeds", rolling_restart_without_seeds),
    ("staggered stop of a whole cluster", staggered_stop),
    ("rolling restart of three regions", rolling_restart_of_regions),
    ("stop while the partner is frozen", stop_beside_frozen_partner),
    ("stop of a whole cluster without disks", stop_without_disks),
    ("restart in a nearly full cluster", restart_when_nearly_full),
    ("last node of three", last_node_answers_from_handed_over_peers),
    ("node that stays away", node_stays_away),
    ("frozen standalone node", frozen_standalone_node),
    ("small host beside a large one", small_host_beside_large_one),
    ("loss of both other regions", loss_of_other_regions),
    ("copy of a member", copy_of_a_member),
];

const ONE_REGION: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const THREE_REGIONS: [&str; 3] = ["eu-1", "us-1", "ap-1"];
/// Most scenarios announce all peers from one address.
const ONE_CLIENT: [&str; 2] = ["rate_limit.requests_per_second=0", "limits.max_peers_per_host=1000000"];
/// Shorter than a round of regular comparisons, which would hide records that are merely stranded.
const PATIENCE: Duration = Duration::from_secs(25);

#[test]
#[ignore = "needs root"]
fn nothing_is_lost_without_a_crash() {
    let selected = match std::env::var("SCENARIO") {
        Ok(part) => SCENARIOS.into_iter().filter(|(name, _)| name.contains(&part)).collect(),
        Err(_) => choose(&SCENARIOS[..2], &SCENARIOS).to_vec(),
    };
    assert!(!selected.is_empty());
    let mut failed = Vec::new();
    for (name, scenario) in selected {
        let start = Instant::now();
        let has_passed = catch_unwind(scenario).is_ok();
        println!("{name}: {} in {:.0?}", if has_passed { "passed" } else { "FAILED" }, start.elapsed());
        if !has_passed {
            failed.push(name);
        }
    }
    assert_eq!(failed, [""; 0]);
}

fn rolling_restart_without_seeds() {
    let mut cluster = Cluster::new(Network::loopback(), &ONE_CLIENT).routine();
    let seeds = [("eu-1", "[]".to_owned()), ("eu-2", format!("[\"{}\"]", cluster.gossip("eu-1")))];
    let settings = seeds.map(|(node, seeds)| (node, [format!("cluster.seeds={seeds}")]));
    for (node, settings) in &settings {
        cluster.start_node_with(node, settings);
    }
    cluster.wait_ready();
    announce(&cluster, "eu-1", 0..1_000);
    for (node, settings) in &settings {
        stop(&mut cluster, node);
        cluster.start_node_with(node, settings);
        cluster.wait_for_readyz(node);
    }
    assert_none_missing(&cluster, &["eu-1", "eu-2"], 0..1_000);
}

fn staggered_stop() {
    let mut cluster = Cluster::new(Network::loopback(), &ONE_CLIENT);
    cluster.launch_nodes(&ONE_REGION);
    announce(&cluster, "eu-1", 0..600);
    stop(&mut cluster, "eu-1");
    stop(&mut cluster, "eu-2");
    announce(&cluster, "eu-3", 600..1_200);
    stop(&mut cluster, "eu-3");
    cluster.launch_nodes(&ONE_REGION);
    assert_none_missing(&cluster, &ONE_REGION, 0..1_200);
}

fn rolling_restart_of_regions() {
    let wan = Wan::round_trip_millis(150);
    let network = Network::wan(&[("eu", "us", wan), ("eu", "ap", wan), ("us", "ap", wan)]);
    let mut cluster = Cluster::new(network, &ONE_CLIENT).routine();
    cluster.start_nodes(&THREE_REGIONS);
    announce(&cluster, "eu-1", 0..3_000);
    for node in THREE_REGIONS {
        stop(&mut cluster, node);
        cluster.start_node(node);
        cluster.wait_for_readyz(node);
    }
    assert_none_missing(&cluster, &THREE_REGIONS, 0..3_000);
}

fn stop_beside_frozen_partner() {
    let mut cluster = start(Network::loopback(), &["eu-1", "eu-2"], &[]);
    announce(&cluster, "eu-1", 0..500);
    assert_none_missing(&cluster, &["eu-2"], 0..500);
    cluster.pause("eu-2");
    announce(&cluster, "eu-1", 500..2_500);
    send_all(&cluster.client("eu-1"), 0..500, STOPPED);
    cluster.signal("eu-1", Signal::TERM);
    sleep(Duration::from_secs(4));
    cluster.resume("eu-2");
    assert!(cluster.wait_for_exit("eu-1").success());
    assert_none_missing(&cluster, &["eu-2"], 500..2_500);
    assert_eq!(count(&cluster.client("eu-2"), 0..500), 0, "stopped peers are back");
}

fn stop_without_disks() {
    let mut cluster = start(Network::loopback(), &ONE_REGION, &[]);
    announce(&cluster, "eu-1", 0..1_000);
    let start = Instant::now();
    for node in ONE_REGION {
        cluster.signal(node, Signal::TERM);
    }
    for node in ONE_REGION {
        assert!(cluster.wait_for_exit(node).success());
    }
    assert!(start.elapsed() < Duration::from_secs(10), "the stop took {:?}", start.elapsed());
    assert!(ONE_REGION.iter().any(|node| cluster.log(node).contains("peers_lost")), "no node reports the loss");
}

fn restart_when_nearly_full() {
    let mut cluster = start(Network::loopback(), &ONE_REGION, &["limits.max_peers=7500"]);
    announce_from_many_networks(&cluster, "eu-1", 0..9_000);
    stop(&mut cluster, "eu-3");
    announce_from_many_networks(&cluster, "eu-1", 9_000..9_900);
    cluster.start_node("eu-3");
    cluster.wait_for_readyz("eu-3");
    assert_none_missing(&cluster, &ONE_REGION, 0..9_900);
}

fn last_node_answers_from_handed_over_peers() {
    let mut cluster = start(Network::loopback(), &ONE_REGION, &[]);
    announce(&cluster, "eu-2", 0..100);
    let observer = cluster.client("eu-1");
    let swarms_with_peers = || {
        let replies = (0..100).map(|peer| observer.announce(&Announce { info_hash: info_hash(peer), ..leecher(7000) }));
        replies.filter(|reply| !reply.peers.is_empty()).count()
    };
    // This fills the stale cache of eu-1.
    assert_soon("swarms with peers", 100, swarms_with_peers);
    send_all(&cluster.client("eu-2"), 0..100, STOPPED);
    stop(&mut cluster, "eu-2");
    stop(&mut cluster, "eu-3");
    assert_eq!(swarms_with_peers(), 0, "stopped peers are back");
}

fn node_stays_away() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.launch_nodes(&ONE_REGION);
    wait_until_healthy(&cluster, "eu-1");
    stop(&mut cluster, "eu-3");
    let is_missed = || {
        let conditions = cluster.status("eu-1")["conditions"].as_array().unwrap().clone();
        conditions.iter().any(|it| it["name"] == "node_down" && it["subject"] == "eu-3" && it["severity"] == "warning")
    };
    assert_soon("eu-3 is missed", true, is_missed);
    cluster.try_run("eu-1", "cluster remove eu-3", "").unwrap();
    assert_soon("eu-3 is missed after its removal", false, is_missed);
}

fn frozen_standalone_node() {
    let tracker = TrackerProcess::start(&ONE_CLIENT.map(String::from));
    let client = Client::new(tracker.udp[0]);
    send_all(&client, 0..200, STARTED);
    tracker.signal(Signal::STOP);
    sleep(Duration::from_millis(1_200));
    for peer in 0..200 {
        client.send(&request(peer, STOPPED));
    }
    sleep(Duration::from_millis(100));
    tracker.signal(Signal::CONT);
    for peer in 200..220 {
        assert!(http::announce(tracker.http[0], &info_hash(peer), 6881, "&left=1").contains(b"8:interval"));
    }
    let observer = Client::new(tracker.udp[0]);
    assert_soon("stopped and new peers", [0, 20], || [0..200, 200..220].map(|peers| count(&observer, peers)));
}

fn small_host_beside_large_one() {
    /// One round of regular comparisons.
    const ROUND: Duration = Duration::from_secs(45);
    let mut cluster = Cluster::new(Network::loopback(), &ONE_CLIENT);
    cluster.start_node("eu-1");
    cluster.start_node_with("us-1", &["limits.max_peers=15000".into()]);
    cluster.wait_ready();
    announce_from_many_networks(&cluster, "eu-1", 0..60_000);
    let fetched_by = |node| cluster.metric(node, "tidings_cluster_pulled_bytes_total", &["purpose=\"repair\""]);
    sleep(ROUND / 2);
    let before = ["eu-1", "us-1"].map(fetched_by);
    sleep(ROUND);
    let by_large = (fetched_by("eu-1") - before[0]) / ROUND.as_secs_f64();
    let by_small = (fetched_by("us-1") - before[1]) / ROUND.as_secs_f64();
    assert!(by_small == 0.0 && by_large < 4_000.0, "they fetch {by_small:.0} and {by_large:.0} bytes a second");
}

fn loss_of_other_regions() {
    const BUDGET: f64 = 262_144.0;
    let mut cluster = start(Network::loopback(), &THREE_REGIONS, &["limits.max_hint_queue_size=256KiB"]);
    for node in ["us-1", "ap-1"] {
        cluster.signal(node, Signal::KILL);
    }
    announce(&cluster, "eu-1", 0..20_000);
    let queued = || cluster.metric("eu-1", "tidings_replication_queue_bytes", &[]);
    assert_soon("the queues together fill the budget", true, || (BUDGET / 2.0..=BUDGET).contains(&queued()));
    cluster.start_nodes(&["us-1", "ap-1"]);
    assert_none_missing(&cluster, &THREE_REGIONS, 0..20_000);
}

/// The copy runs at the address of eu-9. It advertises that, or the original's address from its settings.
fn copy_of_a_member() {
    let mut cluster = start(Network::loopback(), &ONE_REGION, &[]);
    announce(&cluster, "eu-1", 0..1_000);
    for advertised in ["eu-9", "eu-3"] {
        let settings = [
            "node.id=eu-3".to_owned(),
            format!("cluster.keys_dir={}", cluster.dir.path().join("keys/eu-3").display()),
            format!("cluster.advertise_host={}", cluster.network.ip(advertised)),
        ];
        let original = incarnation(&cluster, "eu-1", "eu-3");
        cluster.start_node_with("eu-9", &settings);
        let deadline = Instant::now() + PATIENCE;
        while cluster.is_alive("eu-9") {
            assert!(Instant::now() < deadline, "the copy that advertises {advertised} keeps running");
            assert_eq!(incarnation(&cluster, "eu-1", "eu-3"), original, "the copy has displaced the original");
            assert_eq!(cluster.metric("eu-3", "tidings_rpc_link_up", &[]), 2.0, "the original is cut off");
            sleep(Duration::from_millis(100));
        }
        assert!(!cluster.wait_for_exit("eu-9").success());
        cluster.wait_ready();
    }
    assert_none_missing(&cluster, &ONE_REGION, 0..1_000);
}

/// Returns the incarnation of a member as another one sees it.
fn incarnation(cluster: &Cluster, observer: &str, node: &str) -> u64 {
    cluster.member(observer, node)["incarnation"].as_u64().unwrap()
}

fn start(network: Network, nodes: &[&str], settings: &[&str]) -> Cluster {
    Cluster::start_on(network, nodes, &[&ONE_CLIENT, settings].concat())
}

/// Sends SIGTERM, after which the node must not report a loss.
fn stop(cluster: &mut Cluster, node: &str) {
    cluster.stop(node);
    assert!(!cluster.log(node).contains("peers_lost"), "{}", cluster.log(node));
}

fn request(peer: u32, event: u32) -> Announce {
    Announce { info_hash: info_hash(peer), event, ..leecher(6881) }
}

fn announce(cluster: &Cluster, node: &str, peers: Range<u32>) {
    send_all(&cluster.client(node), peers, STARTED);
}

/// A single network can fill only two thirds of a node.
fn announce_from_many_networks(cluster: &Cluster, node: &str, peers: Range<u32>) {
    for first in peers.step_by(100) {
        let network = (first / 100 % 256) as u8;
        send_all(&Client::from_address(cluster.announce(node), [127, 1, network, 1]), first..first + 100, STARTED);
    }
}

/// Announces a hundred peers at a time, and waits for every reply.
fn send_all(client: &Client, peers: Range<u32>, event: u32) {
    client.announce_all(100, peers.map(|peer| request(peer, event)));
}

/// Returns how many of `peers` a node knows of.
fn count(client: &Client, peers: Range<u32>) -> usize {
    let info_hashes: Vec<_> = peers.map(info_hash).collect();
    let counts = info_hashes.chunks(70).flat_map(|chunk| client.scrape(chunk));
    counts.filter(|[_, _, leechers]| *leechers > 0).count()
}

#[track_caller]
fn assert_none_missing(cluster: &Cluster, nodes: &[&str], peers: Range<u32>) {
    for node in nodes {
        let client = cluster.client(node);
        assert_soon(&format!("peers missing at {node}"), 0, || peers.len() - count(&client, peers.clone()));
    }
}

/// Polls for at most [`PATIENCE`] until `observe` returns `expected`.
#[track_caller]
fn assert_soon<T: PartialEq + Debug>(what: &str, expected: T, observe: impl Fn() -> T) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let observed = observe();
        if observed == expected || Instant::now() >= deadline {
            return assert_eq!(observed, expected, "{what}");
        }
        sleep(Duration::from_millis(200));
    }
}
