//! Replays the announces of real clients to random nodes. `TEST_RECORDINGS` selects another directory.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use rand::seq::IndexedRandom;
use serde_json::Value;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http::{Connection, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::traffic;
use tidings_testkit::wait::wait_until;

use super::{info_hash, passkey, target, text_field};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

fn replay(nodes: &[SocketAddr], user: u32, lines: &[Value]) {
    let mut tracker_ids = BTreeMap::new();
    for line in lines.iter().filter(|line| line["n"].is_u64() && line["reply"] != "unreached") {
        let text = |name: &str| line[name].as_str().unwrap();
        let peer_id = escaped(&hex::decode(text("peer_id")).unwrap().try_into().unwrap());
        let mut rest = format!("&peer_id={peer_id}&key={}&event={}", text("key"), text("event"));
        for name in ["uploaded", "downloaded", "left", "corrupt"].into_iter().filter(|name| line[name].is_number()) {
            rest += &format!("&{name}={}", line[name]);
        }
        if let Some(id) = tracker_ids.get(&line["echo"].as_u64()) {
            rest += &format!("&trackerid={id}");
        }
        let mut client = Connection::open(*nodes.choose(&mut rand::rng()).unwrap());
        let torrent = if text("hash") == "v1" { 1 } else { 2 };
        let target = target(&passkey(user), torrent, &rest);
        // The host tells the URLs of one client apart.
        let reply = client.exchange(format!("GET {target} HTTP/1.1\r\nhost: {}.test\r\n\r\n", text("url")));
        assert!(reply.is_served(), "{}", reply.text());
        tracker_ids.insert(line["n"].as_u64(), text_field(&reply.body, "tracker id").unwrap());
    }
}

#[test]
#[ignore = "slow"]
fn totals_equal_what_the_clients_reported() {
    let dir =
        std::env::var("TEST_RECORDINGS").unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/recordings").into());
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let parse = |text: String| text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl"));
    let recordings: Vec<Vec<Value>> = paths.map(|path| parse(fs::read_to_string(path).unwrap())).collect();
    let users = recordings.len() as u32;
    assert!(users > 0);

    let cluster = Cluster::private(Network::loopback(), &NODES, &["private.checkpoint_interval=1s"]);
    let [v1, v2] = [1, 2].map(|number| hex::encode(info_hash(number)));
    cluster
        .try_run("eu-1", "private torrent import -", &format!(r#"{{"info_hash":"{v1}","hybrid_info_hash":"{v2}"}}"#))
        .unwrap();
    cluster.populate("eu-1", users, 0);
    cluster.wait_for_user(users, 2);
    let nodes = NODES.map(|node| cluster.announce(node));
    traffic::concurrently((1..).zip(&recordings), |(user, lines)| replay(&nodes, user, lines));

    let mut figures = Figures::default();
    let exact = || recordings.iter().map(|lines| &lines[0]).enumerate().filter(|(_, head)| head["inexact"].is_null());
    figures.note("recordings, and those that can be exact", format!("{users}, {}", exact().count()));
    for stage in ["before", "after"] {
        for node in NODES {
            let is_settled = || cluster.metric(node, "tidings_accounting_unsettled_announces", &[]) == 0.0;
            wait_until("the announces are settled", || stage == "before" || is_settled());
            let found = cluster.json(node, "private user list");
            let is_wrong = |(at, head): &(usize, &Value)| {
                let totals = &found[at]["totals"];
                let reported = &head["reported"];
                (&totals["uploaded"], &totals["downloaded"]) != (&reported["up"], &reported["down"])
            };
            let wrong = exact().filter(is_wrong).inspect(|(at, head)| println!("{head}: {}", found[at])).count();
            figures.zero(&format!("wrong totals at {node} {stage} the checkpoint"), wrong as u64);
        }
    }
    figures.assert_passed();
}
