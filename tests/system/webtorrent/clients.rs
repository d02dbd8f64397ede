//! libtorrent 2.1 and Chromium at nodes of different regions, 160 ms apart, with no other way to meet.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::PublicKeyData;
use ring::digest::{SHA256, digest};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;
use tidings_testkit::torrent::{NAME, Torrent};
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::{Client, announce};

use super::ENABLED;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/webtorrent");

struct Fixture {
    cluster: Cluster,
    torrent: Torrent,
    scheme: &'static str,
    /// SHA-256 of the certificate's public key, in base64.
    key_hash: String,
}

impl Fixture {
    fn start(scheme: &'static str) -> Self {
        let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(160))]);
        let pair = rcgen::generate_simple_self_signed(["eu-1", "us-1"].map(|it| network.ip(it).to_string())).unwrap();
        let mut cluster = Cluster::new(network, &[ENABLED]);
        let write = |name: &str, content: String| {
            let path = cluster.dir.path().join(name);
            fs::write(&path, content).unwrap();
            format!("tls.{name}={}", path.display())
        };
        let settings = [write("cert_file", pair.cert.pem()), write("key_file", pair.signing_key.serialize_pem())];
        for node in ["eu-1", "us-1"] {
            // WebRTC stacks find their own addresses by way of the default route.
            cluster.network.namespaces().region(&node[..2]).ip(&["route", "add", "default", "dev", "up0"]);
            cluster.start_node_with(node, &settings);
        }
        cluster.wait_ready();
        let key_hash = BASE64_STANDARD.encode(digest(&SHA256, &pair.signing_key.subject_public_key_info()));
        Self { cluster, torrent: Torrent::new("", false), scheme, key_hash }
    }

    fn url(&self, node: &str) -> String {
        format!("{}://{}", self.scheme, self.cluster.announce(node))
    }

    fn directory(&self, name: &str) -> PathBuf {
        let directory = self.cluster.dir.path().join(name);
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    fn libtorrent(&self, name: &str, node: &str) -> Process {
        let directory = self.directory(name);
        let metainfo = directory.join("metainfo");
        self.torrent.write_for(&self.url(node), &metainfo);
        let mut command = self.cluster.network.command(&node[..2], Path::new("libtorrent_python"));
        command.arg(format!("{FILES}/libtorrent_peer.py")).args([&metainfo, &directory]);
        command.env("SSL_CERT_FILE", self.cluster.dir.path().join("cert_file"));
        Process::start(name, command)
    }

    /// Opens one of the pages beside this file in the region `us`.
    fn chromium(&self, page: &str) -> Process {
        let directory = self.directory("chromium");
        let mut command = self.cluster.network.command("us", Path::new("chromium"));
        command.args(["--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server", "--remote-debugging-port=0"]);
        command.args(["--enable-logging=stderr", &format!("--ignore-certificate-errors-spki-list={}", self.key_hash)]);
        command.arg(format!("--user-data-dir={}", directory.display())).env("HOME", &directory);
        command.arg(format!("file://{FILES}/{page}"));
        Process::start("chromium", command)
    }

    /// Starts a seeder in the region `eu`, and waits until the tracker has replied to it.
    fn seeder(&self) -> Process {
        fs::write(self.directory("seeder").join(NAME), &self.torrent.content).unwrap();
        let seeder = self.libtorrent("seeder", "eu-1");
        let served = ["websocket", "action=\"announce\"", "served"];
        let has_announced = || self.cluster.metric("eu-1", "tidings_requests_total", &served) > 0.0;
        wait_until("the seeder has announced", has_announced);
        seeder
    }
}

#[test]
#[ignore = "needs root, libtorrent_python"]
fn libtorrent_transfers_a_file() {
    let it = Fixture::start("ws");
    let _seeder = it.seeder();
    let _leecher = it.libtorrent("leecher", "us-1");
    let is_complete = || fs::read(it.directory("leecher").join(NAME)).is_ok_and(|file| file == it.torrent.content);
    wait_until("the leecher has the file", is_complete);
    assert_eq!(it.cluster.metric("us-1", "tidings_peers", &[]), 0.0, "the peers have announced in another way");
}

#[test]
#[ignore = "acceptance"]
fn chromium_shakes_hands_with_libtorrent_over_tls() {
    let it = Fixture::start("wss");
    let _seeder = it.seeder();
    let hash = hex::encode(it.torrent.info_hash);
    let chromium = it.chromium(&format!("page.html?hash={hash}&tracker={}", it.url("us-1")));
    let has_handshake = || chromium.log().contains("handshake from -LT21");
    wait_until("the page has libtorrent's handshake", has_handshake);
}

#[test]
#[ignore = "acceptance"]
fn chromium_viewers_on_one_address_meet_among_silent_strangers() {
    let it = Fixture::start("ws");
    let join = |number| {
        let mut stranger = it.cluster.at("eu-1", |addr| Client::connect_from([127, number, 0, 1].into(), addr));
        stranger.request(&announce("t", &format!("stranger {number}"), 1, 0));
        stranger
    };
    let mut strangers: Vec<_> = (1..=20).map(join).collect();
    let began = Instant::now();
    let chromium = it.chromium(&format!("viewer.html?viewers=16&tracker={}", it.url("us-1")));
    wait_until("all viewers have a peer", || {
        // Reading answers pings, but no offers.
        for stranger in &mut strangers {
            stranger.receive_within(Duration::from_millis(1));
        }
        let log = chromium.log();
        (1..=16).all(|number| log.contains(&format!("viewer {number} has a peer")))
    });
    println!("all viewers had a peer after {:?}", began.elapsed());
    assert!(began.elapsed() < Duration::from_mins(1));
}
