//! Transmission counts separately for each tier, and resets only the counters of those that have answered a `stopped`.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::torrent_clients::rpc_port;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::client::Client;
use super::has_content;
use crate::private::passkey;

const NODES: [&str; 2] = ["eu-1", "eu-2"];
const PORT: u16 = 50_001;

/// The client downloads the torrent and is paused while one host is down. The host returns before the client resumes.
fn pause_during_a_restart(client: Client) {
    let mut cluster = Cluster::private(Network::Namespaces(Namespaces::new(&["eu", "us"])), &NODES, &[]);
    let torrent = Torrent::new("", true);
    cluster.populate("eu-1", 2, 1);
    cluster.json("eu-1", &format!("private torrent add {}", hex::encode(torrent.info_hash)));
    cluster.wait_for_user(2, 1);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let start = |cluster: &Cluster, client: Client, user: u32, port: u16| {
        let dir = dirs[user as usize - 1].path();
        let urls = NODES.map(|node| format!("http://{}/announce/{}", cluster.announce(node), passkey(user)));
        torrent.write_tiers(&urls, &dir.join("it.torrent"));
        let ip = IpAddr::from(cluster.network.ip("us-1"));
        client.start(cluster.network.namespaces().region("us"), dir, dir, (ip, port))
    };
    let remote = |cluster: &Cluster, action: &str| {
        let mut remote = cluster.network.command("us", Path::new("transmission-remote"));
        remote.arg(rpc_port(PORT).to_string()).args(["--torrent", "all", action]).succeed()
    };
    let announces = |cluster: &Cluster, node: &str| {
        cluster.metric(node, "tidings_requests_total", &["action=\"announce\"", "reason=\"served\""])
    };
    let downloaded = |cluster: &Cluster| cluster.json("eu-1", "private user show 1")["totals"]["downloaded"].as_u64();
    let size = Some(torrent.content.len() as u64);

    let _leecher = start(&cluster, client, 1, PORT);
    wait_until("both tiers have started", || NODES.iter().all(|node| announces(&cluster, node) > 0.0));
    fs::write(dirs[1].path().join(torrent::NAME), &torrent.content).unwrap();
    let seeder = start(&cluster, Client::Libtorrent, 2, PORT + 1);
    wait_until("the download is complete", || has_content(&dirs[0].path().join(torrent::NAME), &torrent.content));
    seeder.signal(Signal::KILL);
    assert_converges("the download", size, || downloaded(&cluster));

    cluster.stop("eu-2");
    let before = announces(&cluster, "eu-1");
    remote(&cluster, "--stop");
    wait_until("one tier has stopped", || announces(&cluster, "eu-1") > before);
    wait_until("the other has failed", || remote(&cluster, "--info-trackers").contains("Could not connect"));
    let before = announces(&cluster, "eu-1");
    remote(&cluster, "--start");
    wait_until("one tier has started", || announces(&cluster, "eu-1") > before);
    cluster.launch_nodes(&["eu-2"]);
    remote(&cluster, "--stop");
    wait_until("the other tier has caught up", || announces(&cluster, "eu-2") > 0.0);
    // A stopping node hands over its last announces.
    cluster.stop("eu-2");
    assert_eq!(downloaded(&cluster), size);
}

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote, libtorrent"]
fn transmission_3_counts_once() {
    pause_during_a_restart(Client::Transmission);
}

#[test]
#[ignore = "acceptance"]
fn transmission_4_counts_once() {
    pause_during_a_restart(Client::Transmission4);
}
