//! Edge nodes hold no partitions. They serve clients near them, even while the nodes that hold the swarms are away.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{settles_at, wait_until};

use crate::cluster::lists;

const EDGE: &str = "cluster.weight=0";

fn swarm(number: u8) -> [u8; 20] {
    [number.wrapping_mul(37); 20]
}

/// Whether a node sees this many members up, including itself.
fn sees(cluster: &Cluster, node: &str, up: usize) -> bool {
    let status = cluster.try_status(node);
    let members = status.as_ref().and_then(|status| status["members"].as_array());
    members.is_some_and(|members| members.iter().filter(|member| member["state"] == "up").count() == up)
}

/// The leechers that a node counts in the first `swarms` swarms.
fn counted(cluster: &Cluster, swarms: u8, node: &str) -> u32 {
    let hashes: Vec<_> = (0..swarms).map(swarm).collect();
    // A request may contain 74 info hashes.
    let counts = hashes.chunks(50).flat_map(|some| http::scrape(cluster.announce(node), some));
    counts.map(|[_, _, leechers]| leechers).sum()
}

#[test]
fn an_edge_node_goes_on_without_the_holders_of_its_region_and_nothing_is_lost_with_it() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    ["eu-1", "eu-2"].into_iter().for_each(|node| cluster.start_node(node));
    cluster.start_node_with("eu-3", &[EDGE.into()]);
    cluster.wait_ready_at(&["eu-1", "eu-2"]);
    wait_until("the edge node sees both others, which have everything", || {
        sees(&cluster, "eu-3", 3) && cluster.status("eu-3")["under_replicated"] == 0
    });
    let status = cluster.status("eu-3");
    assert_eq!((&status["held"], &status["placed"]), (&0.into(), &0.into()));

    let edge = cluster.announce("eu-3");
    let swarms = choose(40, 200);
    let announce = |number: u8, port: u16| {
        settles_at("an answer is fresh", true, || {
            let reply = http::announce(edge, &swarm(number), port, "");
            assert!(reply.contains(b"8:interval"), "{}", reply.text());
            !reply.head.contains("x-tracker-stale")
        });
    };
    for number in 0..swarms {
        (7000..7003).for_each(|port| announce(number, port));
    }
    let all = u32::from(swarms) * 3;
    settles_at("the holders have what came through the edge", all, || counted(&cluster, swarms, "eu-1"));

    let mut figures = Figures::default();
    // An answered announce is not lost with the edge node, whenever that dies.
    let client = Client::new(edge);
    for port in 7200..7300 {
        client.announce(&Announce { info_hash: swarm(0), ..leecher(port) });
    }
    cluster.signal("eu-3", Signal::KILL);
    // The replica gets them a moment later.
    let (killed, mut kept) = (Instant::now(), 0);
    while kept < 100 && killed.elapsed() < Duration::from_secs(20) {
        sleep(Duration::from_millis(100));
        kept = counted(&cluster, swarms, "eu-2").saturating_sub(all);
    }
    figures.none("announces that were answered and are lost with an edge node", u64::from(100 - kept));
    cluster.start_node_with("eu-3", &[EDGE.into()]);
    wait_until("the edge node is back", || {
        sees(&cluster, "eu-3", 3) && cluster.status("eu-3")["under_replicated"] == 0
    });
    for number in 0..swarms {
        announce(number, 7000);
    }

    // No holder is left.
    ["eu-1", "eu-2"].into_iter().for_each(|node| cluster.signal(node, Signal::KILL));
    let (mut failed, mut fresh, mut without_peers) = (0, 0, 0);
    for number in 0..swarms {
        let reply = http::announce(edge, &swarm(number), 7100, "");
        failed += u64::from(!reply.contains(b"8:interval"));
        fresh += u64::from(!reply.head.contains("x-tracker-stale: true"));
        without_peers += u64::from(reply.contains(b"8:interval") && http::compact_peers(&reply).is_empty());
    }
    figures.none("announces that fail at an edge node without holders", failed);
    figures.none("answers that are not marked stale", fresh);
    figures.none("answers without the known peers", without_peers);
    let client = Client::new(edge);
    let reply = client.announce(&Announce { info_hash: swarm(1), ..leecher(7100) });
    assert!(!reply.peers.is_empty(), "over UDP too");

    // The holders return and get what the edge node took meanwhile. Then they no longer need it.
    ["eu-1", "eu-2"].into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_ready_at(&["eu-1", "eu-2"]);
    wait_until("the holders have what the edge node took", || counted(&cluster, swarms, "eu-1") >= u32::from(swarms));
    let before = counted(&cluster, swarms, "eu-2");
    cluster.signal("eu-3", Signal::KILL);
    for node in ["eu-1", "eu-2"] {
        settles_at(&format!("{node} keeps it"), true, || counted(&cluster, swarms, node) >= before);
    }
    figures.verdict();
}

#[test]
fn holders_that_return_after_a_long_time_get_what_an_edge_node_has_accepted() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.stable_after=1"]);
    cluster.start_node("eu-2");
    cluster.start_node_with("eu-3", &[EDGE.into()]);
    cluster.wait_ready_at(&["eu-2"]);
    wait_until("the edge node sees the other one", || {
        sees(&cluster, "eu-3", 2) && cluster.status("eu-3")["under_replicated"] == 0
    });
    cluster.signal("eu-2", Signal::KILL);
    wait_until("the edge node is alone", || sees(&cluster, "eu-3", 1));
    // Three times `cluster.stable_after`: from then on, no changes wait for the dead node.
    sleep(Duration::from_secs(12));
    for number in 0..40 {
        let reply = http::announce(cluster.announce("eu-3"), &swarm(number), 7000, "");
        assert!(reply.contains(b"8:interval"), "{}", reply.text());
    }

    cluster.start_node("eu-2");
    cluster.wait_ready_at(&["eu-2"]);
    wait_until("the holder has all of them", || counted(&cluster, 40, "eu-2") == 40);
}

#[test]
fn many_edge_nodes_join_soon() {
    let many = choose(12, 60);
    let mut cluster = Cluster::new(Network::loopback(), &["announce.threads=1"]);
    let names: Vec<String> =
        (0..many).map(|number| format!("{}-{}", ["eu", "us"][number % 2], number / 2 + 10)).collect();
    let mut add = command(None);
    add.args(["keys", "add"]).arg(cluster.dir.path().join("keys")).arg("--node").args(&names);
    let output = add.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    ["eu-1", "us-1"].into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    let began = Instant::now();
    let seeds = format!("cluster.seeds=[\"{}\"]", cluster.gossip("eu-1"));
    for node in &names {
        let data_dir = format!("node.data_dir=\"{}\"", lists::data_dir(&cluster, node).display());
        cluster.start_node_with(node, &[EDGE.into(), seeds.clone(), data_dir]);
    }
    wait_until("all nodes see all others", || {
        ["eu-1", "us-1", &names[0], &names[many - 1]].into_iter().all(|node| sees(&cluster, node, many + 2))
    });
    for node in &names {
        wait_until(&format!("{node} serves"), || {
            let target = http::announce_target(&swarm(7), 7000, "");
            let reply = http::send(cluster.announce(node), &format!("GET {target}"), "");
            reply.is_ok_and(|reply| reply.contains(b"8:interval") && !reply.head.contains("x-tracker-stale"))
        });
    }
    let joined = began.elapsed();

    let report: Value = serde_json::from_str(&cluster.get(&names[0], "/api/v1/nodes").unwrap()).unwrap();
    let nodes = report["nodes"].as_array().unwrap();
    let not_linked = nodes.iter().filter(|node| node["answer"] == "not_linked").count();
    assert_eq!(not_linked, many - 1, "edge nodes have no links to each other");
    // A change at one of them still reaches the others.
    let (denied, other) = ([0xa1; 20], &*names[many - 1]);
    let hash = hex::encode(denied);
    lists::list(&cluster, &names[0], &["add", "denied-torrents", &hash, "--reason", "a notice", "--by", "ann"]);
    lists::until(&cluster, &[other], &denied, true);

    let mut figures = Figures::default();
    figures.within(&format!("{many} edge nodes have joined"), joined, Duration::from_secs(30));
    figures.verdict();
}
