//! A node keeps its state unless it is told not to.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use tidings_testkit::binary::command;
use tidings_testkit::http::{self, escaped};
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::{TrackerProcess, use_state_home};
use tidings_testkit::wait::wait_until;

use crate::operator::Operator;

const SERVED: [u8; 20] = [1; 20];
const DENIED: [u8; 20] = [0xaa; 20];

fn deny() -> String {
    format!("acl add denied-torrents {}", hex::encode(DENIED))
}

fn announce(node: &TrackerProcess, hash: &[u8; 20], rest: &str) -> http::Reply {
    http::get(node.http[0], &format!("/announce?info_hash={}&port=6881{rest}", escaped(hash)))
}

fn scrape(node: &TrackerProcess) -> Vec<u8> {
    http::get(node.http[0], &format!("/scrape?info_hash={}", escaped(&SERVED))).body
}

#[test]
fn restart_keeps_peers_counts_and_takedowns() {
    let operator = Operator::new();
    let node = operator.start(&[]);
    let log = node.log();
    assert!(log.lines().next().unwrap().contains(operator.path("tidings").to_str().unwrap()), "{log}");
    announce(&node, &SERVED, "&left=1&event=started");
    assert!(announce(&node, &SERVED, "&left=0&event=completed").is_served());
    let counts = scrape(&node);
    assert!(String::from_utf8_lossy(&counts).contains("completei1e10:downloadedi1e"));
    operator.succeed(&deny());
    node.terminate();

    let node = operator.start(&[]);
    assert_eq!(scrape(&node), counts);
    assert!(!announce(&node, &DENIED, "&left=0").is_served());
}

/// Runs a node that must refuse to start, and returns its exit code and its log.
fn refusal(mut serve: Command) -> (Option<i32>, String) {
    serve.arg("serve").settings(["admin.listen=off", "announce.udp_listen=[]", "node.startup_timeout=0s"]);
    serve.settings(["announce.http_listen=['127.0.0.1:0']"]).env("TIDINGS_LOG", "debug");
    let node = Process::spawn(serve);
    wait_until("it has ended or runs", || !node.is_alive() || node.log().contains("node_started"));
    assert!(!node.is_alive(), "it has started");
    (node.wait().code(), node.log())
}

#[test]
fn closed_node_finds_its_data_whatever_its_settings_are() {
    let operator = Operator::new();
    let node = operator.start(&[]);
    operator.succeed("config set acl.mode=allow");
    let (code, log) = refusal(operator.command(""));
    assert!(code == Some(1) && log.contains("in use") && log.contains("set node.data_dir"), "{log}");
    node.terminate();

    let node = operator.start(&["node.id=other", "announce.udp_listen=[]"]);
    assert!(!announce(&node, &SERVED, "&left=0").is_served());
}

#[test]
fn node_without_a_writable_directory_does_not_start() {
    let home = tempfile::tempdir().unwrap();
    let mut serve = command(None);
    use_state_home(&mut serve, home.path());
    // Even root cannot write below a file.
    fs::write(home.path().join("tidings/snapshot"), "").unwrap();
    let (code, log) = refusal(serve);
    assert!(code == Some(2) && log.contains("set node.data_dir"), "{log}");
}

#[test]
fn state_directory_of_another_service_stays_untouched() {
    let operator = Operator::new();
    fs::create_dir(operator.path("other")).unwrap();
    let [home, other] = ["", "other"].map(|name| operator.path(name).display().to_string());
    let _node = TrackerProcess::start_with(None, &[], &[("XDG_STATE_HOME", &home), ("STATE_DIRECTORY", &other)]);
    assert!(operator.path("tidings/admin-token").exists());
    assert_eq!(fs::read_dir(other).unwrap().count(), 0);
}

#[test]
fn token_among_the_keys_stays_in_force() {
    let operator = Operator::new();
    let keys = operator.path("keys");
    tidings_pki::ensure(&keys, &["tidings".into()]).unwrap();
    let cluster = [
        &*format!("cluster.keys_dir={}/tidings", keys.display()),
        "cluster.gossip_listen=127.0.9.1:17071",
        "cluster.rpc_listen=127.0.9.1:17072",
    ];
    fs::write(keys.join("tidings/admin-token"), "0123456789abcdef").unwrap();
    let node = operator.start(&cluster);
    assert_eq!(http::get_with(node.admin, "/api/v1/plans", "authorization: Bearer 0123456789abcdef\r\n").status, 200);
    assert!(operator.path("tidings/tables").exists());
}

#[test]
fn events_expire_after_they_were_switched_off() {
    let operator = Operator::new();
    let dir = format!("node.data_dir={}", operator.path("data").display());
    let files = || {
        let paths = fs::read_dir(operator.path("data/events")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| fs::metadata(path).is_ok_and(|it| it.len() > 0)).collect::<Vec<_>>()
    };
    for age in [Duration::from_hours(25), Duration::from_hours(1)] {
        let node = operator.start(&[&dir, "events.enabled=true"]);
        announce(&node, &SERVED, "&left=0");
        node.terminate();
        let [file] = &files()[..] else { panic!("{:?}", files()) };
        File::open(file).unwrap().set_modified(file.metadata().unwrap().modified().unwrap() - age).unwrap();

        let _node = operator.start(&[&dir]);
        if age > Duration::from_hours(24) {
            wait_until("the events are deleted", || files().is_empty());
        } else {
            let next = operator.path("data/events/00000000000000000002.jsonl");
            wait_until("the log has been checked", || next.exists());
            assert!(file.exists());
        }
    }
}
