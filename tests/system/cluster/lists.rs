//! Access lists and download counts through restarts, joins and cuts.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::disk::Disk;
use tidings_testkit::figures::choose;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::udp_client::{Announce, COMPLETED, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::acl::run_acl;

/// Several pages of a pull.
fn entries() -> u32 {
    choose(250_000, 1_000_000)
}

fn torrent(number: u32) -> [u8; 20] {
    let mut hash = [0x11; 20];
    hash[..4].copy_from_slice(&number.to_be_bytes());
    hash
}

/// Two regions with 20 Mbit/s between them.
fn narrow_network() -> Network {
    Network::wan(&[("eu", "us", Wan::round_trip_millis(20).bandwidth(2_500_000))])
}

fn import(cluster: &Cluster, node: &str, list: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, String::from_iter((0..entries()).map(|number| hex::encode(torrent(number)) + "\n"))).unwrap();
    run_acl(cluster, node, &["import", list, file.path().to_str().unwrap()]);
}

fn announce(cluster: &Cluster, node: &str, announce: &Announce) -> http::Reply {
    cluster.at(node, |addr| http::get(addr, &announce.target()))
}

fn download(info_hash: [u8; 20], port: u16) -> [Announce; 2] {
    let start = Announce { info_hash, ..leecher(port) };
    [start, Announce { left: 0, event: COMPLETED, ..start }]
}

fn downloads(cluster: &Cluster, node: &str) -> f64 {
    cluster.metric(node, "tidings_downloads", &[])
}

#[test]
#[ignore = "needs root, ip"]
fn list_survives_nodes_without_disks_that_restart_in_turn() {
    let mut cluster = Cluster::new(narrow_network(), &[]);
    let start = |cluster: &mut Cluster, node| {
        fs::create_dir_all(cluster.data_dir(node)).unwrap();
        let token = format!("admin.token_file={}", cluster.data_dir(node).join("admin-token").display());
        cluster.start_node_with(node, &[token]);
    };
    start(&mut cluster, "eu-1");
    start(&mut cluster, "us-1");
    cluster.wait_ready();
    import(&cluster, "eu-1", "denied-torrents");
    for node in ["eu-1", "us-1"] {
        cluster.stop(node);
        assert_eq!(cluster.count_log_lines(node, "tables_unconfirmed"), 0);
        start(&mut cluster, node);
        cluster.wait_for_readyz(node);
        assert_eq!(cluster.json(node, "acl show")["lists"][0]["entries"], entries(), "{node}");
    }
    cluster.stop("eu-1");
    cluster.stop("us-1");
    assert_eq!(cluster.count_log_lines("us-1", "tables_unconfirmed"), 1, "the last copy is lost");
}

#[test]
#[ignore = "needs root, ip"]
fn joining_host_asks_clients_to_retry_until_it_has_the_list() {
    let mut cluster = Cluster::new(narrow_network(), &[]);
    cluster.launch_nodes(&["eu-1"]);
    import(&cluster, "eu-1", "denied-torrents");
    let joined = [format!("cluster.issuer={}:7073", cluster.network.ip("eu-1"))];
    let denied = Announce { info_hash: torrent(entries() - 1), ..leecher(6881) };

    cluster.network.namespaces().isolate("us");
    // The second start finds a data directory, but still no list.
    for _ in 0..2 {
        cluster.launch("us-1", &joined);
        wait_until("us-1 is loading", || cluster.has_condition("us-1", "loading"));
        sleep(Duration::from_secs(2));
        let reply = announce(&cluster, "us-1", &denied);
        assert!(reply.contains(b"try again later") && reply.contains(b"retry in"), "{}", reply.text());
        cluster.stop("us-1");
    }
    cluster.network.namespaces().heal();
    cluster.launch("us-1", &joined);
    wait_until("us-1 responds", || cluster.try_status("us-1").is_some());
    wait_until("us-1 denies the torrent", || {
        let reply = announce(&cluster, "us-1", &denied);
        assert!(!reply.is_served());
        reply.contains(b"does not serve this torrent")
    });

    // With its disk, it does not wait for the others.
    cluster.stop("eu-1");
    cluster.relaunch("us-1", &joined);
    cluster.wait_for_readyz("us-1");
    assert!(announce(&cluster, "us-1", &leecher(6881)).is_served());
}

#[test]
#[ignore = "needs root, ip"]
fn counts_survive_a_join_and_an_immediate_leave() {
    let settings = ["acl.mode=allow", "announce.interval=2s", "announce.peer_ttl=6s"];
    let mut cluster = Cluster::new(narrow_network(), &settings);
    cluster.launch_nodes(&["eu-1"]);
    import(&cluster, "eu-1", "allowed-torrents");
    for step in (0..100).flat_map(|number| download(torrent(number * (entries() / 100)), 6881)) {
        assert!(announce(&cluster, "eu-1", &step).is_served());
    }
    // Only counts without a swarm depend on the list.
    assert_converges("seeders", 0, || cluster.at("eu-1", |addr| http::scrape(addr, &[torrent(0)]))[0][0]);
    sleep(Duration::from_secs(7));

    cluster.launch("us-1", &[]);
    wait_until("both are up", || cluster.members_up("eu-1") == 2);
    cluster.try_run("eu-1", "cluster leave", "").unwrap();
    assert!(cluster.wait_for_exit("eu-1").success());
    cluster.wait_for_readyz("us-1");
    assert_eq!(cluster.json("us-1", "acl show")["lists"][1]["entries"], entries());
    assert_converges("downloads", 100.0, || downloads(&cluster, "us-1"));
}

/// Starts each download on one side of a cut, and completes it on either side.
fn check_counts_through_a_cut(duration: Duration) {
    let nodes = ["eu-1", "us-1"];
    let settings = ["acl.mode=allow", "announce.trusted_proxies=[\"10.77.0.0/16\"]"];
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us"])), &settings);
    cluster.launch_nodes(&nodes);
    run_acl(&cluster, "eu-1", &["add", "allowed-torrents", &hex::encode(torrent(0))]);
    wait_until("us-1 has the list", || cluster.json("us-1", "acl show")["lists"][1]["entries"] == 1);
    cluster.network.namespaces().isolate("us");
    for number in 0..60 {
        let sides = [nodes[number % 2], nodes[number / 2 % 2]];
        for (node, step) in sides.into_iter().zip(download(torrent(0), 7000 + number as u16)) {
            assert!(cluster.at(node, |addr| http::announce_for("198.51.100.1", addr, &step)).is_served());
        }
        sleep(duration / 60);
    }
    cluster.network.namespaces().heal();
    assert_converges("downloads", [60.0; 2], || nodes.map(|node| downloads(&cluster, node)));
}

#[test]
#[ignore = "needs root, ip"]
fn downloads_count_through_a_short_cut() {
    check_counts_through_a_cut(Duration::from_secs(choose(6, 30)));
}

#[test]
#[ignore = "acceptance"]
fn downloads_count_through_a_cut_of_17_minutes() {
    check_counts_through_a_cut(Duration::from_mins(17));
}

#[test]
#[ignore = "needs root"]
fn full_disk_is_no_copy() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let disk = Disk::tmpfs(cluster.data_dir("eu-1"), 32 << 20);
    cluster.launch_nodes(&["eu-1"]);
    disk.fill();
    let peers = (0..2000).map(|number| Announce { info_hash: torrent(number), ..leecher(6881) });
    cluster.client("eu-1").announce_all(32, peers);
    cluster.stop("eu-1");
    assert_eq!(["peers_lost", "peers_kept"].map(|event| cluster.count_log_lines("eu-1", event)), [1, 0]);
}
