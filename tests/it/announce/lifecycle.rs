//! Signals and exit codes of the server process.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, HASH, leecher};
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, traffic};

#[test]
fn stops_gracefully_on_sigint_and_sigterm() {
    for signal in [Signal::INT, Signal::TERM] {
        let tracker = TrackerProcess::start(&[]);
        // With an idle connection, and a peer.
        let _idle = TcpStream::connect(tracker.http[0]).unwrap();
        Client::new(tracker.udp[0]).announce(&leecher(1001));
        tracker.signal(signal);
        assert_eq!(tracker.wait().code(), Some(0), "{signal:?}");
    }
}

#[test]
fn port_conflict_exits_with_code_1() {
    let first = TrackerProcess::start(&[]);
    let taken = first.udp[0];
    let mut second = command(None);
    second.args(["serve", "--set", &format!("announce.udp_listen=[\"{taken}\"]"), "--set", "announce.http_listen=[]"]);
    // Avoids a warning on hosts with a low open file limit.
    second.args(["--set", "limits.max_http_connections=256", "--set", "node.data_dir=off"]).env("TIDINGS_LOG", "warn");
    let output = second.args(["--set", "admin.listen=off", "--set", "node.startup_timeout=0s"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        String::from_utf8(output.stderr).unwrap(),
        format!(
            "error: cannot listen on UDP {taken}: the port is in use; \
             stop the other program or choose another port in announce.udp_listen\n"
        )
    );
}

fn deny(path: &Path, hashes: &[[u8; 20]]) {
    let lines: String = hashes.iter().map(|hash| hash.map(|byte| format!("{byte:02x}")).concat() + "\n").collect();
    std::fs::write(path, lines).unwrap();
}

#[test]
fn sighup_reloads_acl_without_dropping_requests() {
    let directory = TempDir::new().unwrap();
    let list = directory.path().join("deny");
    deny(&list, &[]);
    let settings = ["acl.mode=deny".into(), format!("acl.torrents_file={}", list.display())];
    let tracker = TrackerProcess::start(&settings);
    let denied = leecher(1001);
    let served = Announce { info_hash: [0xee; 20], ..denied };
    let client = Client::new(tracker.udp[0]);
    client.announce(&denied);

    // No retries, so that a dropped request fails the test.
    let other = Client::new(tracker.udp[0]);
    traffic::beside(Duration::ZERO, [|| assert!(other.is_served(&served))], || {
        for round in 0..10 {
            let reject = round % 2 == 0;
            deny(&list, if reject { &[HASH] } else { &[] });
            tracker.signal(Signal::HUP);
            // A copy of a refused request would get no error.
            let next = || Announce { peer_id: rand::random(), ..denied };
            wait_until("the list is reloaded", || client.is_served(&next()) != reject);
            let reply = http::announce(tracker.http[0], &HASH, 1001, "");
            assert_eq!(reply.contains(b"failure reason"), reject, "over HTTP");
        }
        // If the list cannot be parsed, the old one stays.
        std::fs::write(&list, "no info hash").unwrap();
        tracker.signal(Signal::HUP);
        wait_until("the failure is logged", || tracker.log().contains("WARN") || tracker.log().contains("ERROR"));
        client.announce(&denied);
    });
}
