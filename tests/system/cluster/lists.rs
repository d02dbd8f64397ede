//! Access lists that operators change at one node hold on all of them.

use std::path::PathBuf;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, SIX};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::skipped::skipped;
use tidings_testkit::wait::wait_until;

pub fn data_dir(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir.path().join(format!("{node}-data"))
}

fn start(cluster: &mut Cluster) {
    for node in SIX {
        let data_dir = format!("node.data_dir=\"{}\"", data_dir(cluster, node).display());
        cluster.start_node_with(node, &[data_dir]);
    }
    cluster.wait_ready();
}

/// What `tidings list` prints for a node.
pub fn list(cluster: &Cluster, node: &str, arguments: &[&str]) -> String {
    let region = node.split_once('-').unwrap().0;
    let mut command = cluster.network.command(region, &binary());
    command.arg("list").args(arguments).args(["--ops", &format!("{}:7070", cluster.network.ip(node)), "--token-file"]);
    let output = command.arg(data_dir(cluster, node).join("ops-token")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn refuses(cluster: &Cluster, node: &str, hash: &[u8; 20]) -> bool {
    let region = node.split_once('-').unwrap().0;
    let target = http::announce_target(hash, 7000, "");
    let reply = cluster.network.enter(region, || http::send(cluster.announce(node), &format!("GET {target}"), ""));
    reply.is_ok_and(|reply| reply.contains(b"does not serve this torrent"))
}

/// How long it takes until these nodes refuse an info hash, or serve it again.
pub fn until(cluster: &Cluster, nodes: &[&str], hash: &[u8; 20], refused: bool) -> Duration {
    let began = Instant::now();
    for node in nodes {
        wait_until(&format!("{node} has the list"), || refuses(cluster, node, hash) == refused);
    }
    began.elapsed()
}

#[test]
fn a_change_at_one_node_holds_on_all_after_cuts_and_restarts() {
    if let Some(missing) = namespace::missing() {
        return skipped("a_change_at_one_node_holds_on_all_after_cuts_and_restarts", &missing);
    }
    let mut figures = Figures::default();
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us", "ap"])), &[]);
    start(&mut cluster);
    let [first, second, third] = [[0xa1; 20], [0xa2; 20], [0xa3; 20]];
    let [one, two, three] = [first, second, third].map(hex::encode);
    assert!(!refuses(&cluster, "us-1", &first));
    let change = |cluster: &Cluster, node: &str, action: &str, hash: &str| {
        list(cluster, node, &[action, "denied-torrents", hash, "--reason", "notice 4711", "--by", "ann"])
    };
    assert_eq!(change(&cluster, "eu-1", "add", &one), "1 entries changed; denied-torrents has 1.\n");
    figures.within(
        "all six nodes refuse a denied torrent",
        until(&cluster, &SIX, &first, true),
        Duration::from_secs(1),
    );

    // A region that is cut off continues with the lists that it has, and gets the changes afterwards.
    let Network::Namespaces(namespaces) = &cluster.network else { unreachable!() };
    namespaces.cut_off("ap");
    change(&cluster, "eu-2", "add", &two);
    change(&cluster, "ap-1", "add", &three);
    until(&cluster, &SIX[..4], &second, true);
    until(&cluster, &SIX[4..], &third, true);
    // Long enough for links to break.
    sleep(Duration::from_secs(choose(4, 20)));
    assert!(
        refuses(&cluster, "ap-2", &first) && !refuses(&cluster, "ap-2", &second) && !refuses(&cluster, "eu-1", &third)
    );
    namespaces.heal();
    let took = until(&cluster, &SIX, &second, true).max(until(&cluster, &SIX, &third, true));
    figures.within("nodes that were cut off have the changes", took, Duration::from_secs(5));

    // Two operators make conflicting changes at the same time.
    scope(|threads| {
        threads.spawn(|| (0..8).for_each(|_| _ = change(&cluster, "us-1", "remove", &one)));
        threads.spawn(|| (0..8).for_each(|_| _ = change(&cluster, "ap-2", "add", &one)));
    });
    let exported = |node: &str| list(&cluster, node, &["export", "denied-torrents"]);
    wait_until("all nodes have the same list", || SIX.iter().all(|node| exported(node) == exported("eu-1")));
    let expected = exported("eu-1");
    assert!(expected.contains(&two) && expected.contains(&three), "{expected}");

    SIX.iter().for_each(|node| cluster.signal(node, Signal::KILL));
    start(&mut cluster);
    for node in SIX {
        assert!(refuses(&cluster, node, &second), "{node} has forgotten it");
        assert_eq!(list(&cluster, node, &["export", "denied-torrents"]), expected, "{node}");
    }
    assert!(list(&cluster, "ap-2", &["history", "denied-torrents"]).contains("notice 4711"));
    figures.verdict();
}
