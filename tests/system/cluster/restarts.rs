//! A restarting node answers its clients while it waits for other nodes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::choose;
use tidings_testkit::network::Network;
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{ANNOUNCE, Announce, be32, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use crate::private::info_hash;

const NODES: [&str; 2] = ["eu-1", "eu-2"];

/// Announces a new torrent to eu-1 again and again during `operation`, and asserts that no long gap separates the
/// replies. Returns the torrents that were acknowledged.
fn assert_served_during(cluster: &mut Cluster, operation: impl FnOnce(&mut Cluster)) -> Vec<[u8; 20]> {
    let client = cluster.client("eu-1");
    client.socket.set_nonblocking(true).unwrap();
    let mut times = vec![Instant::now()];
    let mut acknowledged = Vec::new();
    let mut torrent = 0;
    let announce = || {
        torrent += 1;
        // The port is closed between the two processes.
        let _ =
            client.socket.send(&Announce { info_hash: info_hash(torrent), ..leecher(1001) }.bytes(client.id, torrent));
        let mut reply = [0; 8];
        while client.socket.recv(&mut reply).is_ok() {
            assert_eq!(be32(&reply), ANNOUNCE);
            times.push(Instant::now());
            acknowledged.push(info_hash(be32(&reply[4..])));
        }
    };
    traffic::beside(Duration::from_millis(20), [announce], || operation(cluster));
    times.push(Instant::now());
    let gap = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    // The quick form shares its machine with other tests.
    assert!(gap < Duration::from_secs(choose(6, 2)), "no reply for {gap:?}");
    acknowledged
}

fn assert_stored(cluster: &Cluster, node: &str, torrents: &[[u8; 20]]) {
    let client = cluster.client(node);
    let counts = || torrents.chunks(70).flat_map(|chunk| client.scrape(chunk));
    assert_converges("lost peers", 0, || counts().filter(|[_, _, leechers]| *leechers == 0).count());
}

#[test]
#[ignore = "slow"]
fn node_with_a_snapshot_does_not_wait_for_a_dead_host() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.launch_nodes(&NODES);
    cluster.pause("eu-2");
    wait_until("eu-2 is down", || cluster.member("eu-1", "eu-2")["state"] == "down");
    let torrents = assert_served_during(&mut cluster, |cluster| {
        let start = Instant::now();
        cluster.relaunch("eu-1", &[]);
        assert!(start.elapsed() < Duration::from_secs(15), "the stop took {:?}", start.elapsed());
        cluster.wait_for_readyz("eu-1");
    });
    assert_stored(&cluster, "eu-1", &torrents);
}

#[test]
#[ignore = "slow"]
fn node_without_a_disk_serves_while_it_waits_and_loses_nothing() {
    let mut cluster = Cluster::start(&NODES, &[]);
    cluster.pause("eu-2");
    let torrents = assert_served_during(&mut cluster, |cluster| {
        cluster.signal("eu-1", Signal::TERM);
        sleep(Duration::from_secs(9));
        cluster.resume("eu-2");
        assert!(cluster.wait_for_exit("eu-1").success());
    });
    assert_stored(&cluster, "eu-2", &torrents);
}
