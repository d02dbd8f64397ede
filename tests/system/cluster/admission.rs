//! Nodes that would lose or revive peers stay out of a cluster, and members get in whatever strangers do.

use std::net::TcpStream;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::skipped::skipped;
use tidings_testkit::udp_client::{Client, HASH, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::beside::connect;

/// The environment of a process whose wall clock is 120 s ahead. The dynamic linker expands `$LIB`.
const AHEAD: [(&str, &str); 3] = [
    ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
    ("FAKETIME", "+120"),
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
];

/// Removes the shared memory that libfaketime leaves behind for a process id.
struct FaketimeFiles(u32);

impl Drop for FaketimeFiles {
    fn drop(&mut self) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            // Not every version creates them.
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{}", self.0));
        }
    }
}

/// Whether a node sees another one as a member that is up.
fn sees(cluster: &Cluster, node: &str, other: &str) -> bool {
    cluster.try_status(node).is_some_and(|status| {
        status["members"].as_array().unwrap().iter().any(|member| member["id"] == other && member["state"] == "up")
    })
}

/// Its records would win over the stops that other nodes accept in the next two minutes.
#[test]
fn a_node_whose_clock_is_two_minutes_ahead_takes_no_part() {
    if !Command::new("true").envs(AHEAD).output().unwrap().stderr.is_empty() {
        return skipped("a_node_whose_clock_is_two_minutes_ahead_takes_no_part", "libfaketime is not installed");
    }
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    cluster.environment = AHEAD.into();
    cluster.start_node("eu-3");
    let _files = FaketimeFiles(cluster.pid("eu-3"));
    wait_until("both sides report the clock", || {
        assert!(!sees(&cluster, "eu-1", "eu-3"), "a node whose clock is 120 s ahead is a member");
        cluster.log("eu-3").contains("the clock of node eu-") && cluster.log("eu-2").contains("the clock of node eu-3")
    });
    assert!(!sees(&cluster, "eu-2", "eu-3"));
}

#[test]
fn a_node_without_a_shared_secret_does_not_start() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.keys=off"]);
    cluster.start_node("eu-1");
    wait_until("it ends", || {
        assert!(cluster.try_status("eu-1").is_none(), "it serves with a placement key of its own");
        !cluster.is_alive("eu-1")
    });
    assert_eq!(cluster.wait_end("eu-1").code(), Some(2));
    assert!(cluster.log("eu-1").contains("a cluster needs a secret"), "{}", cluster.log("eu-1"));
}

#[test]
fn a_node_with_another_secret_is_never_a_member() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    let secret = cluster.dir.path().join("other-secret");
    std::fs::write(&secret, "ab".repeat(32)).unwrap();
    cluster.start_node_with("eu-3", &[format!("cluster.secret_file={}", secret.display())]);
    wait_until("it ends", || {
        assert!(!sees(&cluster, "eu-1", "eu-3"), "a node with another placement key is a member");
        !cluster.is_alive("eu-3")
    });
    let log = cluster.log("eu-3");
    assert!(log.lines().last().unwrap().contains("cluster.secret_file"), "{log}");
}

#[test]
fn a_restarted_member_gets_its_links_while_strangers_fill_the_link_port() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &["cluster.deadline=10000"]);
    Client::new(cluster.announce("eu-1")).announce(&leecher(1));
    // Otherwise it would reach the restarted node as a hint, over a link in the other direction.
    wait_until("the peer is replicated", || {
        ["eu-1", "eu-2"]
            .iter()
            .any(|node| cluster.metric(node, "tidings_replication_delivered_records_total", &[]) > 0.0)
    });
    cluster.signal("eu-2", Signal::KILL);

    let link = cluster.link("eu-1");
    // With pauses, as a full accept queue would hold them up for a second.
    let strangers = move || {
        (0x7000..0x7000 + 300).filter_map(move |from| {
            sleep(Duration::from_micros(500));
            connect(link, from)
        })
    };
    let mut open: Vec<TcpStream> = strangers().collect();
    // They keep coming until the test ends, and hold every connection that the node leaves open.
    let (_running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
            open.retain(|stream| stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [0])).is_err());
            open.extend(strangers());
        }
    });

    cluster.start_node("eu-2");
    let request = format!("GET {}", http::announce_target(&HASH, 2, ""));
    let first = wait_for("eu-2 answers", || {
        http::send(cluster.announce("eu-2"), &request, "").ok().filter(|reply| reply.contains(b"5:peers"))
    });
    // On a busy machine it may have a link, and give up on it for a moment.
    let was_slow = cluster.metric("eu-2", "tidings_link_breaker_opened_total", &[]) > 0.0;
    assert!(!http::compact_peers(&first).is_empty() || was_slow, "it answers with an empty swarm: {:?}", first.text());
    cluster.wait_ready();
}
