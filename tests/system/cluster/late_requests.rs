//! A paused or starting node answers the announces that have waited for it, but they do not override newer ones.

use std::io::Write;
use std::net::{IpAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::http;
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{Announce, COMPLETED, CONNECT, CONNECT_MAGIC, Client, Reply, STOPPED, head, leecher};
use tidings_testkit::wait::assert_converges;

/// Long enough for a client to time out.
const PAUSE_DURATION: Duration = Duration::from_millis(2_000);
/// Enough swarms that each node owns some.
const SWARMS: u8 = 12;

/// Returns a client whose address is the same towards both nodes, because it identifies the peers.
fn client(cluster: &Cluster, node: &str) -> Client {
    Client::from_address(cluster.announce(node), format!("{}9.9", cluster.network.prefix()).parse::<IpAddr>().unwrap())
}

fn send(client: &Client, announce: &Announce) {
    client.socket.send(&announce.bytes(client.id, 7)).unwrap();
}

/// Waits for the reply to an announce that was [sent](send).
fn assert_answered(client: &Client) {
    let mut reply = [0; 1500];
    client.socket.recv(&mut reply).expect("a late announce is not answered");
    assert_eq!(reply[..8], [0, 0, 0, 1, 0, 0, 0, 7]);
}

#[test]
#[ignore = "slow"]
fn late_udp_announce_cannot_override_newer() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    let [paused, other] = ["eu-1", "eu-2"].map(|node| client(&cluster, node));
    let peer = |swarm: u8| Announce { info_hash: [swarm; 20], ..leecher(1_000) };
    for swarm in 0..SWARMS {
        paused.announce(&peer(swarm));
    }

    cluster.pause("eu-1");
    for swarm in 0..SWARMS {
        send(&paused, &peer(swarm));
    }
    sleep(PAUSE_DURATION);
    for swarm in 0..SWARMS {
        let event = if swarm % 2 == 0 { COMPLETED } else { STOPPED };
        other.announce(&Announce { event, left: 0, ..peer(swarm) });
    }
    cluster.resume("eu-1");
    for _ in 0..SWARMS {
        assert_answered(&paused);
    }
    cluster.wait_ready();

    for (swarm, client) in (0..SWARMS).flat_map(|swarm| [(swarm, &paused), (swarm, &other)]) {
        // The observer is a leecher, so that seeders are returned too.
        assert_converges(&format!("swarm {swarm}"), if swarm % 2 == 0 { (1, true) } else { (0, false) }, || {
            let Reply { seeders, peers, .. } = client.announce(&Announce { port: 2_000, ..peer(swarm) });
            (seeders, peers.iter().any(|peer| peer.port() == 1_000))
        });
    }
}

/// Restarts a node, and pauses it while its sockets are bound but not read yet.
fn pause_during_restart(cluster: &mut Cluster, node: &str) {
    cluster.stop(node);
    // The admin port is bound last, and well before the node has joined.
    cluster.start_node(node);
    let admin = cluster.admin(node);
    while TcpStream::connect(admin).is_err() {
        assert!(cluster.is_alive(node), "{}", cluster.log(node));
        sleep(Duration::from_millis(1));
    }
    cluster.pause(node);
}

#[test]
#[ignore = "slow"]
fn udp_announce_queued_during_startup_cannot_override_newer() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    let [starting, other] = ["eu-1", "eu-2"].map(|node| client(&cluster, node));
    pause_during_restart(&mut cluster, "eu-1");
    send(&starting, &leecher(1_000));
    sleep(PAUSE_DURATION);
    other.announce(&Announce { event: STOPPED, ..leecher(1_000) });
    cluster.resume("eu-1");
    assert_answered(&starting);
    cluster.wait_ready();

    for client in [starting, other] {
        assert_eq!(client.announce(&leecher(2_000)).peers, []);
    }
}

/// With several regions, a node often reads its sockets before it has measured its links.
#[test]
#[ignore = "slow"]
fn stop_queued_during_startup_cannot_remove_a_later_start() {
    let mut cluster = Cluster::start(&SIX_NODES, &[]);
    let [starting, other] = ["eu-1", "eu-2"].map(|node| client(&cluster, node));
    let peer = |swarm: u8| Announce { info_hash: [swarm; 20], ..leecher(1_000) };
    pause_during_restart(&mut cluster, "eu-1");
    for swarm in 0..SWARMS {
        send(&starting, &Announce { event: STOPPED, ..peer(swarm) });
    }
    sleep(PAUSE_DURATION);
    for swarm in 0..SWARMS {
        other.announce(&peer(swarm));
    }
    cluster.resume("eu-1");
    for _ in 0..SWARMS {
        assert_answered(&starting);
    }
    cluster.wait_ready();

    for swarm in 0..SWARMS {
        assert_eq!(other.announce(&Announce { port: 2_000, ..peer(swarm) }).peers.len(), 1, "swarm {swarm}");
    }
}

#[test]
#[ignore = "needs root"]
fn wait_does_not_count_against_the_rate_limit() {
    // A long backlog shrinks the default burst to a few seconds.
    let mut cluster = Cluster::start(&["eu-1"], &["rate_limit.exempt_networks=[]", "rate_limit.burst=1s"]);
    let target = cluster.announce("eu-1");
    let host = Client::from_address(target, [127, 8, 0, 1]);
    let other = Client::from_address(target, [127, 9, 0, 1]);
    cluster.pause("eu-1");
    // Behind these, the datagram is read after the HTTP request. Only root is sure to get a buffer that holds them.
    for transaction in 0..2_000 {
        other.socket.send(&head(CONNECT_MAGIC, CONNECT, transaction)).unwrap();
    }
    send(&host, &leecher(1001));
    let mut stream = Route::to(target).source([127, 8, 0, 1]).tcp().unwrap();
    stream.write_all(http::request(&leecher(1001).target(), "").as_bytes()).unwrap();
    sleep(PAUSE_DURATION);
    cluster.resume("eu-1");
    assert_answered(&host);
}
