//! WebTorrent across nodes and regions.

mod addresses;
mod audience;
mod clients;
mod failover;
mod recordings;
mod rules;
mod statistics;
mod stream;

use std::time::Duration;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::wait::{WAIT_TIMEOUT, wait_for_ok, wait_until};
use tidings_testkit::websocket_client::{Client, SDP, announce, answer, id};

const ENABLED: &str = "announce.webtorrent=true";

fn connect(cluster: &Cluster, node: &str) -> Client {
    cluster.at(node, Client::connect)
}

/// Enough torrents that every node owns some.
fn torrents() -> Vec<String> {
    (0..24).map(|number| format!("t{number}")).collect()
}

/// Connects a seeder of all [`torrents`].
fn seed(cluster: &Cluster, node: &str) -> Client {
    let mut seeder = connect(cluster, node);
    for torrent in torrents() {
        seeder.send(&announce(&torrent, "seeder", 0, 0));
    }
    for _ in torrents() {
        assert_eq!(seeder.receive().get("failure reason"), None);
    }
    seeder
}

/// Has a newcomer announce all [`torrents`] once, and expects the seeder's answer for each.
fn meet(mut newcomer: Client, name: &str, seeder: &mut Client) {
    for torrent in torrents() {
        newcomer.send(&announce(&torrent, name, 1, 5));
    }
    for _ in torrents() {
        let offer = seeder.receive_within(WAIT_TIMEOUT).expect("an offer has found no seeder");
        assert_eq!(offer["peer_id"], id(name), "{offer}");
        seeder.send(&answer(&offer, "seeder"));
    }
    let mut answers = 0;
    while answers < torrents().len() {
        let message = newcomer.receive();
        assert_eq!(message.get("failure reason"), None);
        answers += usize::from(message["answer"]["sdp"] == SDP);
    }
}

/// Waits until `node` sees all seeders, which shows that it agrees with their node on the owners.
fn wait_for_seeders(cluster: &Cluster, node: &str) {
    let mut observer = connect(cluster, node);
    wait_until("the seeders are registered", || torrents().iter().all(|torrent| observer.scrape(torrent)[0] == 1));
}

#[test]
#[ignore = "slow"]
fn one_trace_follows_an_offer_across_regions_without_its_addresses() {
    let cluster = Cluster::start(&["eu-1", "us-1"], &[ENABLED, "telemetry.sample_ratio=1.0"]);
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "us-1");
    meet(connect(&cluster, "us-1"), "newcomer", &mut seeder);

    let get = |path: &str| cluster.get("us-1", path).unwrap();
    let spans = ["tidings.Rpc/WebTorrent", "webtorrent.relay", "webtorrent.offer", "webtorrent.answer", "eu-1"];
    let trace = wait_for_ok("a trace has all steps", || {
        let listed: serde_json::Value = serde_json::from_str(&get("/api/v1/traces?limit=1000")).unwrap();
        let ids = listed["traces"].as_array().unwrap().iter().map(|trace| trace["id"].as_str().unwrap());
        let mut traces = ids.map(|id| get(&format!("/api/v1/traces/{id}")));
        traces.find(|trace| spans.iter().all(|span| trace.contains(span))).ok_or(listed.to_string())
    });
    for text in [trace, cluster.log("eu-1"), cluster.log("us-1"), get("/metrics")] {
        assert!(!text.contains("203.0.113.77"), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn node_without_the_setting_is_passed_over() {
    let mut cluster = Cluster::start(&["eu-1", "us-1"], &[ENABLED]);
    cluster.start_node_with("eu-2", &["announce.webtorrent=false".into()]);
    cluster.wait_ready();
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "us-1");
    meet(connect(&cluster, "us-1"), "newcomer", &mut seeder);
}

#[test]
#[ignore = "slow"]
fn peers_stay_within_a_region_with_data_residency() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[ENABLED, "cluster.replicate=none"]);
    cluster.start_node_with("us-1", &["cluster.replicate=full".into()]);
    cluster.wait_ready();
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "eu-2");
    let mut outsider = connect(&cluster, "us-1");
    for torrent in torrents() {
        assert_eq!(outsider.request(&announce(&torrent, "outsider", 1, 5))["complete"], 0);
    }
    meet(connect(&cluster, "eu-2"), "newcomer", &mut seeder);
    assert_eq!(outsider.receive_within(Duration::from_millis(300)), None);
}
