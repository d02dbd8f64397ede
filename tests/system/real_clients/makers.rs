//! The torrents of the manual fail over, whichever program makes them.
//!
//! Their URLs suit the quirks of these clients:
//!
//! - `us4` has only an IPv4 address. Without DHT, aria2 1.37 does not announce over IPv4 if it can reach a URL over
//!   IPv6, so downloaders that use IPv4 could not find it.
//! - The URL of `us4` comes second. Without DHT, aria2 cannot use UDP, and loses two seconds on each UDP tier.
//! - `eu` has no HTTP URL. `transmission-create` 4.1 would merge it into the first tier, and aria2 would then wait for
//!   two minutes when `eu` fails.
//! - Each name has one host. Over UDP, Transmission and rtorrent do not try a name's second address.
//!
//! `failover-times.md` has the times that clients take with other lists of URLs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidings_protocol::Torrent;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::process::Run;
use tidings_testkit::wait::wait_until;

use super::client::Client;
use crate::guide;

/// The clients, and the seconds within which they must reach a live host. libtorrent waits ten seconds for a silent UDP
/// tracker. aria2 waits fifteen, and takes three more to start and to try the next tier.
const BOUNDS: [(Client, u64); 3] = [(Client::Libtorrent, 15), (Client::Aria2WithoutDht, 15), (Client::Aria2, 25)];
/// The pages that make torrents, the number of their block, and the torrent that it makes of `file`.
const RECIPES: [(&str, usize, &str); 2] =
    [("announce-urls", 2, "file.torrent"), ("own-files", 3, "torrents/file.torrent")];

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c, transmission-create"]
fn torrents_of_transmission_3_fail_over() {
    check_failover("transmission-create", "-t");
}

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c, transmission4-create"]
fn torrents_of_transmission_4_fail_over() {
    check_failover("transmission4-create", "-t");
}

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c, mktorrent"]
fn torrents_of_mktorrent_fail_over() {
    check_failover("mktorrent", "-a");
}

#[test]
#[ignore = "needs transmission-create"]
fn recipe_keeps_published_torrents() {
    let dir = TempDir::new().unwrap();
    let (page, number, torrent) = RECIPES[1];
    let make_of = |content| {
        make(dir.path(), content, &guide::commands(page, number).join("\n"));
        fs::read(dir.path().join(torrent)).unwrap()
    };
    assert_eq!(make_of("first"), make_of("second"));
}

/// Runs `script` in `dir`, which also stands for `/srv`, on a file with this `content`.
fn make(dir: &Path, content: &str, script: &str) {
    fs::create_dir_all(dir.join("files")).unwrap();
    for name in ["file", "files/file"] {
        fs::write(dir.join(name), content).unwrap();
    }
    Command::new("sh").args(["-ec", &script.replace("/srv", ".")]).current_dir(dir).succeed();
}

/// Makes each recipe's torrent with `maker`, and times the first announce of each client while `eu` is silent.
fn check_failover(maker: &str, tracker_flag: &str) {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&REGIONS)), &[]);
    cluster.start_nodes(&["eu-1", "us-1", "ap-1"]);
    let hosts = cluster.network.namespaces();
    let [eu, us, ap] = ["eu-1", "us-1", "ap-1"].map(|node| cluster.network.ip(node).to_string());
    hosts.set_hosts(&[(&eu, "eu.example.org"), (&us, "us.example.org us4.example.org"), (&ap, "ap.example.org")]);
    // Unlike a cut link, this lets ARP through, so that no client is told that the host is unreachable.
    hosts.iptables("eu", &["--append", "INPUT", "--jump", "DROP"]);

    let mut figures = Figures::default();
    for (page, number, torrent) in RECIPES {
        let script = guide::commands(page, number).join("\n");
        let script = script.replace("transmission-create", maker).replace(" -t ", &format!(" {tracker_flag} "));
        for (client, seconds) in BOUNDS {
            let name = format!("{page}, {maker}, {client:?}");
            let dir = TempDir::new().unwrap();
            let dir = dir.path();
            make(dir, &name, &script);
            fs::rename(dir.join(torrent), dir.join("it.torrent")).unwrap();
            let hashes: Vec<_> = Torrent::read(&dir.join("it.torrent")).unwrap().info_hashes().map(|it| it.0).collect();

            let start = Instant::now();
            let _seeder = client.start(hosts.region("ap"), dir, dir, (ap.parse().unwrap(), 6881));
            let counts = || cluster.network.enter("ap", || http::scrape(cluster.announce("us-1"), &hashes));
            wait_until(&name, || counts().iter().any(|counts| *counts != [0, 0, 0]));
            // The clients' timers decide this, so the short form asserts it too.
            let time = start.elapsed();
            figures.check(&name, format!("{time:.1?}"), format!("{seconds} s"), time <= Duration::from_secs(seconds));
        }
    }
    // After a failure, the cluster asks each node for its status.
    hosts.iptables("eu", &["--flush"]);
    figures.assert_passed();
}
