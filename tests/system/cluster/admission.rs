//! Cluster admission: a node needs the shared secret, and floods cannot lock out members.

use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::traffic::Background;
use tidings_testkit::udp_client::{Client, HASH, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::under_attack::connect;

#[test]
#[ignore = "slow"]
fn startup_requires_shared_secret() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.keys_dir=off"]);
    cluster.start_node("eu-1");
    wait_until("eu-1 exits", || {
        assert!(cluster.try_status("eu-1").is_none(), "eu-1 serves without the shared placement key");
        !cluster.is_alive("eu-1")
    });
    assert_eq!(cluster.wait_for_exit("eu-1").code(), Some(2));
    assert!(cluster.log("eu-1").contains("a cluster needs a shared secret"), "{}", cluster.log("eu-1"));
}

#[test]
#[ignore = "slow"]
fn member_rejoins_during_rpc_connection_flood() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    Client::new(cluster.announce("eu-1")).announce(&leecher(1001));
    // Otherwise it would reach the restarted node as a hint, over a link in the other direction.
    wait_until("the peer is replicated", || {
        ["eu-1", "eu-2"]
            .iter()
            .any(|node| cluster.metric(node, "tidings_replication_delivered_records_total", &[]) > 0.0)
    });
    cluster.signal("eu-2", Signal::KILL);

    let rpc = cluster.rpc("eu-1");
    // Paced, because overflowing the accept queue costs a one-second SYN retransmission.
    let flood = move || {
        (0x7000..0x7000 + 300).filter_map(move |from| {
            sleep(Duration::from_micros(500));
            connect(rpc, from)
        })
    };
    let mut open: Vec<TcpStream> = flood().collect();
    assert!(!open.is_empty(), "the flood opened no connection");
    // The flood lasts until the test ends, and holds every connection that the node leaves open.
    let _flood = Background::repeat(Duration::from_millis(500), move || {
        open.retain(|stream| stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [0])).is_err());
        open.extend(flood());
    });

    cluster.start_node("eu-2");
    let request = format!("GET {}", http::announce_target(&HASH, 2, ""));
    let first = wait_for("eu-2 responds", || {
        http::send(cluster.announce("eu-2"), &request, "").ok().filter(|reply| reply.contains(b"5:peers"))
    });
    assert!(!http::compact_peers(&first).is_empty(), "empty swarm in the first reply: {:?}", first.text());
    cluster.wait_ready();
}
