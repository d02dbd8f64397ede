//! A gateway node whose only holder is on another continent, with default settings.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread::{scope, sleep};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidings_protocol::client::read_announce;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, STOPPED, leecher};
use tidings_testkit::wait::{assert_converges, wait_for, wait_until};
use tidings_testkit::{http, traffic};

use super::acl;

const GATEWAY: &str = "eu-1";
const HOLDER: &str = "us-1";
const SEEDER_PORT: u16 = 6000;

fn start(network: Network) -> Cluster {
    let mut cluster = Cluster::new(network, &[]);
    cluster.launch(HOLDER, &[]);
    cluster.launch(GATEWAY, &["cluster.weight=0".into()]);
    cluster.wait_ready_at(&[HOLDER]);
    wait_until("the gateway node has a holder for every partition", || {
        cluster.report(GATEWAY, "/readyz")["ready"] == true && cluster.status(GATEWAY)["under_replicated"] == 0
    });
    // Gossip reports the holder's partitions a few rounds after it has them.
    let held = cluster.status(HOLDER)["held"].clone();
    assert_converges("the holder's partitions", held, || cluster.member(GATEWAY, HOLDER)["held"].clone());
    cluster
}

/// Sends an authenticated admin API request from the node's own region.
fn call(cluster: &Cluster, node: &str, request: &str, body: &str) -> Value {
    let headers = http::authorization(&cluster.data_dir(node)) + "content-type: application/json\r\n";
    cluster.at(node, |_| http::submit(cluster.admin(node), request, &headers, body)).json()
}

/// Creates a swarm with one seeder at the holder, so that the gateway node has no cached reply for it.
fn seed(cluster: &Cluster) -> [u8; 20] {
    let seeder = Announce { info_hash: rand::random(), left: 0, ..leecher(SEEDER_PORT) };
    cluster.network.enter("us", || Client::new(cluster.announce(HOLDER)).announce(&seeder));
    seeder.info_hash
}

fn has_seeder(peers: &[SocketAddr]) -> bool {
    peers.iter().any(|peer| peer.port() == SEEDER_PORT)
}

/// Returns whether `field` is set for both nodes of a report.
fn has_both_nodes(report: &Value, field: &str) -> bool {
    report["nodes"].as_array().is_some_and(|nodes| nodes.iter().filter(|node| !node[field].is_null()).count() == 2)
}

/// A named request to the gateway node, which returns whether the reply was complete.
type Check<'a> = (&'a str, &'a (dyn Fn() -> bool + Sync));

fn check_replies_and_views(wan: Wan) {
    let cluster = &start(Network::wan(&[("eu", "us", wan)]));
    let gateway = cluster.announce(GATEWAY);
    let get = |path: &str| call(cluster, GATEWAY, &format!("GET {path}"), "");
    let checks: &[Check<'_>] = &[
        ("UDP announces", &|| {
            has_seeder(&Client::new(gateway).announce(&Announce { info_hash: seed(cluster), ..leecher(7000) }).peers)
        }),
        ("HTTP announces", &|| has_seeder(&http::compact_peers(&http::announce(gateway, &seed(cluster), 7000, "")))),
        ("UDP scrapes", &|| Client::new(gateway).scrape(&[seed(cluster)]) == [[1, 0, 0]]),
        ("HTTP scrapes", &|| http::scrape(gateway, &[seed(cluster)]) == [[1, 0, 0]]),
        ("readiness checks", &|| get("/readyz")["ready"] == true),
        ("node lists", &|| has_both_nodes(&get("/api/v1/nodes"), "report")),
        ("event lists", &|| get("/api/v1/events")["missing"] == json!([])),
        ("trace lists", &|| get("/api/v1/traces")["missing"] == json!([])),
        ("swarm lists", &|| get("/api/v1/swarms")["missing"] == json!([])),
        ("swarm lookups", &|| {
            get(&format!("/api/v1/swarms/{}", hex::encode(seed(cluster))))["regions"][0]["counts"]["seeders"] == 1
        }),
        ("console pages", &|| {
            let page = cluster.get(GATEWAY, "/console/").unwrap();
            page.contains(HOLDER) && !page.contains("not responding")
        }),
    ];
    let mut figures = Figures::default();
    let rounds = choose(6, 40);
    let failures = traffic::concurrently(checks, |(_, is_complete)| {
        let paced = (0..rounds).inspect(|_| sleep(Duration::from_millis(500)));
        cluster.network.enter("eu", || paced.filter(|_| !is_complete()).count() as u64)
    });
    for ((name, _), failures) in checks.iter().zip(failures) {
        figures.zero(&format!("failed {name}, of {rounds}"), failures);
    }

    let denied = [0xa1; 20];
    acl::run_acl(cluster, GATEWAY, &["add", "denied-torrents", &hex::encode(denied), "--reason", "a notice"]);
    figures.within("ACL propagation", acl::wait_until_denied(cluster, &[HOLDER], &denied), Duration::from_secs(5));
    figures.assert_passed();

    // The two steps of `tidings-edge execute` that cross the link.
    call(cluster, GATEWAY, "POST /api/v1/plans", r#"{"text": "drain", "author": "ann", "reason": "a test"}"#);
    wait_until("the plan arrives", || call(cluster, HOLDER, "GET /api/v1/plans", "")["plans"][0]["text"] == "drain");
    let digest = "ab".repeat(32);
    call(cluster, HOLDER, "POST /api/v1/site", &json!({ "state_digest": digest }).to_string());
    wait_until("the PoP confirms", || get("/api/v1/nodes")["nodes"][1]["report"]["site"]["state_digest"] == digest);
}

#[test]
#[ignore = "needs root, ip"]
fn complete_at_400_ms() {
    check_replies_and_views(Wan::round_trip_millis(400));
}

#[test]
#[ignore = "acceptance"]
fn complete_at_400_ms_with_loss() {
    check_replies_and_views(Wan::round_trip_millis(400).loss_percent(1.0));
}

#[test]
#[ignore = "needs root, ip"]
fn delayed_announce_is_served_but_cannot_override_newer() {
    let wan = Wan::round_trip_millis(400);
    let cluster = start(Network::wan(&[("eu", "us", wan)]));
    let namespaces = cluster.network.namespaces();
    let address = Ipv4Addr::new(10, 77, 9, 9);
    let [far, near] = [("eu", GATEWAY), ("us", HOLDER)].map(|(region, node)| {
        namespaces.add_address(region, address);
        cluster.network.enter(region, || Client::from_address(cluster.announce(node), address))
    });
    let peer = Announce { info_hash: seed(&cluster), ..leecher(7000) };

    // The announce takes 1.5 s to reach the holder, as if it had been lost twice.
    namespaces.set_wan("eu", "us", Wan::round_trip_millis(3000));
    let reply = scope(|threads| {
        let delayed = threads.spawn(|| far.announce(&peer));
        sleep(Duration::from_millis(100));
        namespaces.set_wan("eu", "us", wan);
        sleep(Duration::from_millis(1000));
        near.announce(&Announce { event: STOPPED, ..peer });
        delayed.join().unwrap()
    });
    assert!(has_seeder(&reply.peers), "{reply:?}");
    assert_eq!(near.scrape(&[peer.info_hash]), [[1, 0, 0]], "the stopped peer is back");
}

#[test]
#[ignore = "needs root, ip"]
fn large_acl_crosses_slow_link() {
    let cluster = start(Network::wan(&[("eu", "us", Wan::round_trip_millis(160).bandwidth(64_000))]));
    // A single change, which takes over ten seconds to transfer.
    let hashes: Vec<[u8; 20]> = (0..32_000).map(|_| rand::random()).collect();
    let file = cluster.dir.path().join("denied.txt");
    fs::write(&file, Vec::from_iter(hashes.iter().map(hex::encode)).join("\n")).unwrap();
    acl::run_acl(&cluster, GATEWAY, &["import", "denied-torrents", file.to_str().unwrap(), "--reason", "a list"]);
    let exported = || acl::run_acl(&cluster, HOLDER, &["export", "denied-torrents"]).lines().count();
    acl::wait_until_denied(&cluster, &[HOLDER], &hashes[0]);
    wait_until("the holder has the whole list", || exported() == hashes.len());
}

#[test]
#[ignore = "slow"]
fn stale_reply_has_short_interval() {
    let mut cluster = start(Network::loopback());
    let gateway = cluster.announce(GATEWAY);
    let client = Client::new(gateway);
    let cached = wait_for("the gateway node forwards", || {
        let announce = Announce { info_hash: seed(&cluster), ..leecher(7000) };
        has_seeder(&client.announce(&announce).peers).then_some(announce)
    });
    cluster.signal(HOLDER, Signal::KILL);

    let unknown = || Announce { info_hash: rand::random(), ..leecher(7000) };
    let by_udp: BTreeSet<u32> = (0..20).map(|_| client.announce(&unknown()).interval).collect();
    let by_http = (0..20).map(|_| {
        let body = http::announce(gateway, &rand::random(), 7000, "").body;
        let reply = read_announce(&body).unwrap();
        assert!(reply.min_interval <= Some(reply.interval));
        reply.interval
    });
    for intervals in [by_udp, by_http.collect()] {
        assert!(intervals.len() > 5 && intervals.iter().all(|it| (90..=150).contains(it)), "{intervals:?}");
    }
    let from_cache = client.announce(&cached);
    assert!(has_seeder(&from_cache.peers) && (90..=150).contains(&from_cache.interval), "{}", from_cache.interval);
}
