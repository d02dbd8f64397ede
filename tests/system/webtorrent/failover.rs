//! Owners fail and partitions move, while the sockets at other nodes stay open.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::clock::clock_offset;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::{Client, announce};

use super::{ENABLED, connect, meet, seed, torrents, wait_for_seeders};

const BOUND: Duration = Duration::from_secs(5);
/// Longer than nodes use the former owners from the start of the cluster. They do not report when that ends.
const STARTUP_OVERLAP: Duration = Duration::from_secs(21);

/// Connects from another host than [`connect`], whose peer ids it therefore may not use.
fn connect_stranger(cluster: &Cluster, node: &str) -> Client {
    Client::connect_from(Ipv4Addr::new(127, 0, 0, 2).into(), cluster.announce(node))
}

#[test]
#[ignore = "needs root"]
fn newcomer_meets_a_seeder_that_has_not_announced_again() {
    let mut cluster = Cluster::start_on(
        Network::wan(&[("eu", "us", Wan::round_trip_millis(160))]),
        &["eu-1", "eu-2", "us-1", "us-2"],
        &[ENABLED],
    );
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "us-1");
    let mut figures = Figures::default();
    // Each newcomer announces once, at the moment of the fault, which is the worst time.
    let mut check = |cluster: &Cluster, node: &str, name: &str, fault: &str| {
        let began = Instant::now();
        meet(connect(cluster, node), name, &mut seeder);
        figures.within(&format!("all torrents connected after {fault}"), began.elapsed(), BOUND);
    };
    check(&cluster, "us-1", "a", "no fault");
    cluster.signal("eu-2", Signal::KILL);
    check(&cluster, "us-1", "b", "a kill");
    cluster.signal("us-2", Signal::STOP);
    check(&cluster, "us-1", "c", "a pause");
    cluster.signal("us-2", Signal::CONT);
    check(&cluster, "us-1", "d", "its end");
    cluster.start_node("eu-3");
    let has_joined = |cluster: &Cluster| cluster.try_status("eu-3").is_some_and(|it| it["held"].as_u64() > Some(0));
    wait_until("the new node holds partitions", || has_joined(&cluster));
    // The nodes learn of it at different times.
    for name in ["e", "f", "g"] {
        check(&cluster, "us-1", name, "a join");
    }
    check(&cluster, "eu-3", "h", "a join, at the new node");
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn peers_go_with_their_node_and_keep_their_ids_until_then() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2", "us-1"], &[ENABLED]);
    let _seeder = seed(&cluster, "eu-2");
    wait_for_seeders(&cluster, "us-1");
    let mut other = connect_stranger(&cluster, "us-1");
    for torrent in torrents() {
        let reply = other.request(&announce(&torrent, "seeder", 1, 1));
        assert_eq!([&reply["complete"], &reply["incomplete"]], [1, 0], "{reply}");
    }
    // Otherwise, it would take over.
    drop(other);
    let mut other = connect(&cluster, "us-1");

    let mut figures = Figures::default();
    let mut is_empty = || torrents().iter().all(|torrent| other.scrape(torrent) == [0, 0]);
    cluster.signal("eu-2", Signal::STOP);
    let began = Instant::now();
    wait_until("the peers of the paused node are gone", &mut is_empty);
    figures.within("peers of a paused node are gone after", began.elapsed(), BOUND);
    cluster.signal("eu-2", Signal::CONT);
    wait_for_seeders(&cluster, "us-1");
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn newcomer_at_a_resumed_owner_waits_for_the_peers_of_other_nodes() {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[ENABLED]);
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "eu-2");
    // Unit tests cover a pause both during and after an overlap, on virtual time.
    sleep(choose(Duration::ZERO, STARTUP_OVERLAP));
    let newcomer = connect(&cluster, "eu-2");
    cluster.signal("eu-2", Signal::STOP);
    // Longer than a lease lasts.
    sleep(Duration::from_secs(5));
    cluster.signal("eu-2", Signal::CONT);
    meet(newcomer, "newcomer", &mut seeder);
}

#[test]
#[ignore = "needs libfaketime"]
fn node_whose_clock_is_behind_takes_no_peer_id_over() {
    let mut cluster = Cluster::start(&["eu-1", "us-1"], &[ENABLED]);
    cluster.environment = clock_offset("-20").into();
    cluster.start_node("eu-2");
    cluster.wait_ready();
    let _seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "eu-2");
    let mut impostor = connect_stranger(&cluster, "eu-2");
    let copy_ids = |impostor: &mut Client| {
        for torrent in torrents() {
            impostor.send(&announce(&torrent, "seeder", 1, 0));
        }
    };
    // It claims to leech, so the counts show whose claim is active.
    let assert_stands_by = |impostor: &mut Client| {
        for _ in torrents() {
            let reply = impostor.receive();
            assert_eq!([&reply["complete"], &reply["incomplete"]], [1, 0], "{reply}");
        }
    };
    copy_ids(&mut impostor);
    assert_stands_by(&mut impostor);

    // Until then, a former owner knows the seeder, and keeps it whatever the clocks say.
    sleep(STARTUP_OVERLAP);
    // The impostor reaches the new owners before the seeder's node does.
    cluster.signal("eu-1", Signal::STOP);
    cluster.signal("us-1", Signal::KILL);
    copy_ids(&mut impostor);
    sleep(Duration::from_millis(700));
    cluster.signal("eu-1", Signal::CONT);
    assert_stands_by(&mut impostor);
}
