//! What operators see of WebTorrent: statistics, metrics, the admin API and the console.

use serde_json::{Value, json};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::wait::assert_converges;
use tidings_testkit::websocket_client::announce;

use super::{ENABLED, connect, seed, torrents};

const SETTINGS: [&str; 2] = [ENABLED, "announce.public_stats=true"];
/// An info hash as browser libraries make them up, and its forms in a URL and in reports.
const ROOM: &str = "-QV+J5/kDFsu=boZoy1é";
const ROOM_IN_URL: &str = "-QV%2BJ5%2FkDFsu%3DboZoy1%C3%A9";
const ROOM_IN_HEX: &str = "2d51562b4a352f6b444673753d626f5a6f7931e9";

#[test]
#[ignore = "slow"]
fn two_regions_count_each_peer_once() {
    let nodes = &["eu-1", "eu-2", "us-1"];
    let cluster = Cluster::start(nodes, &SETTINGS);
    let [first, _, last] = *nodes;
    let mut sockets = vec![seed(&cluster, first)];
    // The second socket of `ann` is a standby.
    for (node, peer, left) in [(first, "ann", 0), (first, "ann", 0), (last, "bob", 5), (last, "cat", 5)] {
        let mut socket = connect(&cluster, node);
        assert_eq!(socket.request(&announce(ROOM, peer, left, 0)).get("failure reason"), None);
        sockets.push(socket);
    }

    let swarms = torrents().len() + 1;
    let peers = swarms + 2;
    let webtorrent = json!({
        "sockets": 5,
        "swarms": swarms,
        "peers": peers,
        "seeders": swarms,
        "leechers": 2,
    });
    let expected = json!([swarms, peers, swarms, 2, webtorrent]);
    for node in nodes {
        assert_converges("the public statistics", expected.clone(), || public_totals(&cluster, node));
    }
    assert_converges("the gauge of swarms", swarms as f64, || owned_swarms(&cluster, nodes));
    for path in ["/stats", "/stats.json"] {
        let page = public_page(&cluster, last, path);
        assert!(page.to_lowercase().contains("webtorrent") && !page.contains(ROOM_IN_HEX), "{page}");
    }

    let admin = |path: &str| -> Value { serde_json::from_str(&cluster.get(last, path).unwrap()).unwrap() };
    let room = admin(&format!("/api/v1/swarms/{ROOM_IN_HEX}"))["webtorrent"].clone();
    assert_eq!([&room["seeders"], &room["leechers"]], [1, 2], "{room}");
    assert_converges("the peers", json!(peers), || admin("/api/v1/swarms")["webtorrent"]["peers"].clone());
    let console = cluster.get(last, "/console/torrents").unwrap();
    assert!(console.contains("<dt>Sockets</dt><dd>5</dd>"), "{console}");
    let lookup = admin(&format!("/api/v1/lookup?subject={ROOM_IN_URL}"));
    assert_eq!(lookup["subject"], ROOM_IN_HEX, "{lookup}");
    assert_eq!(lookup["answers"], json!([]), "{lookup}");
    assert!(lookup["notes"].to_string().contains("1 seeding and 2 leeching"), "{lookup}");

    drop(sockets);
    let webtorrent = json!({"sockets": 0, "swarms": 0, "peers": 0, "seeders": 0, "leechers": 0});
    assert_converges("the public statistics", json!([0, 0, 0, 0, webtorrent]), || public_totals(&cluster, last));
    assert_converges("the gauge of swarms", 0.0, || owned_swarms(&cluster, nodes));
}

fn public_page(cluster: &Cluster, node: &str, path: &str) -> String {
    cluster.at(node, |addr| http::get(addr, path)).text()
}

fn public_totals(cluster: &Cluster, node: &str) -> Value {
    let page: Value = serde_json::from_str(&public_page(cluster, node, "/stats.json")).unwrap();
    json!([page["torrents"], page["peers"], page["seeders"], page["leechers"], page["webtorrent"]])
}

fn owned_swarms(cluster: &Cluster, nodes: &[&str]) -> f64 {
    nodes.iter().map(|node| cluster.metric(node, "tidings_webtorrent_swarms", &[])).sum()
}
