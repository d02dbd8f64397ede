//! Fallback to other regions and to the stale cache.

use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, NO_HEDGING, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use tidings_testkit::load::Load;

#[test]
#[ignore = "slow"]
fn peers_survive_region_loss() {
    let mut cluster = Cluster::start(&SIX_NODES, &[]);
    let (peers, swarms) = choose((5000, 200), (100_000, 2000));
    let population = format!("--peers {peers} --swarms {swarms} --sources 60 --distribution uniform");
    let filled =
        Load::start(&cluster, "eu", &["eu-1", "eu-2"], &["eu-1"], &format!("{population} --fill --duration 0s"));
    let mut figures = Figures::default();
    figures.zero("peers missing in their own region", filled.finish().recall().missing);
    // The stops of the verifier's observer peers must replicate before the region is killed.
    wait_until("other regions have the same peers", || {
        let peers = |node| cluster.metric(node, "tidings_peers", &[]);
        ["us-1", "us-2", "ap-1", "ap-2"].map(peers).iter().all(|count| *count == peers("eu-1"))
    });
    for node in ["eu-1", "eu-2"] {
        cluster.signal(node, Signal::KILL);
    }
    // Without `--fill` or `--duration`, the load only verifies the same population.
    let verify = Load::start(&cluster, "us", &["us-1"], &["us-1", "us-2", "ap-1", "ap-2"], &population);
    let recall = verify.finish().recall();
    figures.zero("peers missing in other regions", recall.missing + recall.uncounted);
    figures.zero("surplus peers", recall.extra);
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn counts_replies_from_remote_regions() {
    let mut cluster = Cluster::start(&["eu-1", "us-1", "us-2"], &["cluster.replicas_per_region=1", NO_HEDGING]);
    let frontend = cluster.announce("us-1");
    let client = Client::new(frontend);
    let announce = |port: u16| {
        for number in 0..40u8 {
            let info_hash = [number.wrapping_mul(37); 20];
            client.announce(&Announce { info_hash, ..leecher(1111) });
            http::announce(frontend, &info_hash, port, "");
        }
    };
    // These counts include the announces of readiness checks.
    let replies =
        |cluster: &Cluster| ["owner", "replica", "remote_region", "stale"].map(|by| cluster.replies_from("us-1", by));
    announce(2222);
    let [owner, others @ ..] = replies(&cluster);
    assert!(owner >= 80.0 && others == [0.0; 3], "{owner} {others:?}");
    cluster.signal("us-2", Signal::STOP);
    wait_until("us-1 detects the failure", || cluster.member("us-1", "us-2")["state"] != "up");
    announce(3333);
    let [.., replica, remote, stale] = replies(&cluster);
    assert!(remote >= 20.0 && replica + stale == 0.0, "{remote} of 80, {replica}, {stale}");
    cluster.signal("us-2", Signal::CONT);
}

#[test]
#[ignore = "slow"]
fn unreachable_owner_yields_marked_stale_replies() {
    // With a single copy, a partition is unavailable when its owner is.
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &["cluster.replicas_per_region=1"]);
    let frontend = cluster.announce("eu-1");
    let other = cluster.announce("eu-2");
    let swarms: Vec<[u8; 20]> = (0..60u8).map(|number| [number.wrapping_mul(37); 20]).collect();
    let peer = [&cluster.network.ip("eu-2").octets()[..], &1111u16.to_be_bytes()].concat();
    let [client, other_client] = [frontend, other].map(Client::new);
    for swarm in &swarms {
        other_client.announce(&Announce { info_hash: *swarm, ..leecher(1111) });
        // Fills the stale cache of eu-1.
        let reply = http::announce(frontend, swarm, 2222, "");
        let is_stale = reply.head.contains("x-tidings-stale") || reply.contains(b"tracker stale");
        assert!(!is_stale && reply.contains(&peer), "{}", reply.body.escape_ascii());
    }
    cluster.signal("eu-2", Signal::STOP);
    wait_until("eu-1 detects the failure", || cluster.member("eu-1", "eu-2")["state"] != "up");
    let mut stale = 0;
    for swarm in &swarms {
        let reply = http::announce(frontend, swarm, 2223, "");
        assert!(!reply.contains(b"failure reason"), "{}", reply.body.escape_ascii());
        assert!(reply.contains(&peer), "the peer is gone: {}", reply.body.escape_ascii());
        let marks = [reply.head.contains("x-tidings-stale: true"), reply.contains(b"13:tracker stalei1e")];
        assert_eq!(marks[0], marks[1], "header and key: {} {}", reply.head, reply.body.escape_ascii());
        stale += usize::from(marks[0]);
        // A UDP reply cannot be marked, but it has the same peers.
        let reply = client.announce(&Announce { info_hash: *swarm, ..leecher(2223) });
        assert!(reply.peers.iter().any(|peer| peer.port() == 1111), "by UDP: {reply:?}");
    }
    assert!((10..50).contains(&stale), "{stale} of {} replies were stale, expected about half", swarms.len());
    assert!(cluster.metric("eu-1", "tidings_stale_replies_total", &[]) >= stale as f64);
    assert!(cluster.replies_from("eu-1", "stale") >= 2.0 * stale as f64, "both HTTP and UDP must be counted");

    // The owner resumes and receives the announces that eu-1 accepted meanwhile.
    cluster.resume("eu-2");
    cluster.wait_ready();
    wait_until("no reply is stale", || {
        swarms.iter().all(|swarm| !http::announce(frontend, swarm, 3333, "").head.contains("x-tidings-stale"))
    });
    for swarm in &swarms {
        assert_converges("eu-2 returns the peer announced at eu-1", true, || {
            let reply = other_client.announce(&Announce { info_hash: *swarm, ..leecher(1111) });
            reply.peers.iter().any(|peer| peer.port() == 2223)
        });
    }
}
