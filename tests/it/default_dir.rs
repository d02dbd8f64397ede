//! A node keeps its state unless it is told not to.

use std::fs::{self, File};
use std::time::Duration;

use tidings_testkit::http::{self, escaped};
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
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

#[test]
fn two_nodes_of_one_user_keep_their_own_state() {
    let operator = Operator::new();
    let first = operator.start(&[]);
    operator.succeed(&deny());
    let second = operator.start(&["node.id=second"]);
    first.terminate();
    second.terminate();
    for (settings, is_served) in [(&["node.id=second"][..], true), (&[], false)] {
        assert_eq!(announce(&operator.start(settings), &DENIED, "&left=0").is_served(), is_served, "{settings:?}");
    }
}

#[test]
fn node_without_a_writable_directory_serves_but_takes_no_change() {
    let operator = Operator::new();
    fs::write(operator.path("tidings"), "not a directory").unwrap();
    let token = format!("admin.token_file={}", operator.path("token").display());
    let change = format!("{} --token-file token", deny());
    let node = operator.start(&[&token]);
    assert!(announce(&node, &SERVED, "&left=0").is_served());
    let (code, text) = operator.command(&change).outcome();
    assert!(code == 1 && text.contains("lost at a restart"), "{text}");

    let node = operator.start(&[&token, "node.data_dir=off"]);
    operator.succeed(&change);
    assert!(!announce(&node, &DENIED, "&left=0").is_served());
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
