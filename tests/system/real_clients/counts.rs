//! Real clients are counted, and counted once.

use std::fs;
use std::path::Path;
use std::process::Command;

use tidings_testkit::http;
use tidings_testkit::process::Process;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use super::client::PYTHON;
use super::namespace::{Host, IPV4, IPV6};
use super::tracker::{Scheme, Tracker};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients");

#[test]
#[ignore = "needs root, ip, libtorrent"]
fn dual_stack_libtorrent_is_one_seeder() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let host = Host::new();
    host.set_hosts(&[(IPV4.0, "tracker.test"), (IPV6.0, "tracker.test")]);
    let tracker = Tracker::start(&host, Scheme::Http4, directory);
    let torrent = Torrent::new("http://tracker.test:6969/announce", true);
    torrent.write(&directory.join("it.torrent"));
    fs::write(directory.join(torrent::NAME), &torrent.content).unwrap();

    let mut command = host.command(Path::new(PYTHON));
    command.arg(Path::new(SCRIPTS).join("libtorrent_client.py")).arg(directory.join("it.torrent")).arg(directory);
    command.arg(format!("{}:6881,[{}]:6881", IPV4.0, IPV6.0));
    let _seeder = Process::start("libtorrent", command);

    // The observer is a dual-stack leecher.
    let announce = |scheme: Scheme| host.enter(|| http::announce(scheme.address(), &torrent.info_hash, 9, ""));
    for (scheme, one_peer) in [(Scheme::Http4, &b"5:peers6:"[..]), (Scheme::Http6, &b"6:peers618:"[..])] {
        wait_until("the seeder has announced", || announce(scheme).contains(one_peer));
    }
    for scheme in [Scheme::Http4, Scheme::Http6] {
        let reply = announce(scheme);
        assert!(reply.contains(b"8:completei1e") && reply.contains(b"10:incompletei1e"), "{}", reply.text());
    }
    tracker.wait_for(&torrent, "a scrape agrees", 1, 1);
}

#[test]
#[ignore = "acceptance"]
fn academictorrents_reads_peers_and_completes() {
    let tracker = TrackerProcess::start(&[]);
    let address = tracker.http[0];
    let info_hash = [0xab; 20];
    http::announce(address, &info_hash, 5000, "&left=0");

    let mut client = Command::new("academictorrents_python");
    client.arg(Path::new(SCRIPTS).join("academictorrents_client.py"));
    let output =
        client.arg(format!("http://{address}/announce?compact=0")).arg(hex::encode(info_hash)).output().unwrap();
    assert_eq!(output.stdout, b"127.0.0.1:5000\n", "{output:?}");
    assert_eq!(http::scrape(address, &[info_hash]), [[2, 1, 0]]);
}
