//! A node keeps its id and changes its address, while it owns swarms or has their sockets.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::announce;

use super::{ENABLED, connect, meet, seed, torrents, wait_for_seeders};

/// Waits until `eu-1` knows that `us-1` has this RPC address, and both are ready.
fn wait_for_address(cluster: &Cluster, addr: &str) {
    wait_until("eu-1 lists the address", || cluster.get("eu-1", "/api/v1/cluster").is_some_and(|it| it.contains(addr)));
    cluster.wait_ready();
}

#[test]
#[ignore = "slow"]
fn peers_meet_across_a_node_that_restarts_at_another_address() {
    let mut cluster = Cluster::start(&["eu-1", "us-1"], &[ENABLED]);
    let mut seeder = seed(&cluster, "eu-1");
    wait_for_seeders(&cluster, "us-1");

    cluster.signal("us-1", Signal::KILL);
    let [gossip, rpc] = [7071, 7072].map(|port| SocketAddr::from((cluster.network.ip("us-3"), port)));
    let settings = [
        format!("cluster.gossip_listen={gossip}"),
        format!("cluster.rpc_listen={rpc}"),
        format!("cluster.seeds=['{}']", cluster.gossip("eu-1")),
    ];
    cluster.start_node_with("us-1", &settings);
    wait_for_address(&cluster, &rpc.to_string());
    wait_for_seeders(&cluster, "us-1");
    meet(connect(&cluster, "us-1"), "newcomer", &mut seeder);
}

/// A running node follows `cluster.advertise_host` once no other reaches it. Its incarnation stays the same.
fn meet_after_renumbering(seeder_node: &str, newcomer_node: &str) {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us"])), &[ENABLED]);
    cluster.network.namespaces().region("us").set_hosts(&[("10.77.2.2", "us-1.example.org")]);
    let settings = [
        "cluster.gossip_listen=0.0.0.0:7071",
        "cluster.rpc_listen=0.0.0.0:7072",
        "cluster.advertise_host=us-1.example.org",
        "cluster.seeds=['10.77.1.1:7071']",
    ];
    cluster.start_node("eu-1");
    cluster.start_node_with("us-1", &settings.map(str::to_owned));
    wait_for_address(&cluster, "10.77.2.2:7072");
    let mut seeder = seed(&cluster, seeder_node);
    wait_for_seeders(&cluster, newcomer_node);

    // Clients use a third address, so their sockets stay open.
    let host = cluster.network.namespaces().region("us");
    host.set_hosts(&[("10.77.2.3", "us-1.example.org")]);
    host.ip(&["addr", "del", "10.77.2.2/16", "dev", "up0"]);
    // If the kernel cannot destroy sockets, the node takes a minute longer to find that nobody reaches it.
    host.command(Path::new("ss")).args(["-K", "src", "10.77.2.2"]).output().unwrap();
    wait_until("us-1 advertises the new address", || {
        // Reading answers pings.
        assert_eq!(seeder.receive_within(Duration::from_millis(10)), None);
        cluster.count_log_lines("us-1", "advertised_address_changed") == 1
    });
    wait_for_address(&cluster, "10.77.2.3:7072");

    // An announce that finds nobody fails if a former owner does, so the link to the old address must not pass for one.
    let mut pioneer = connect(&cluster, "eu-1");
    for torrent in torrents() {
        let reply = pioneer.request(&announce(&format!("new {torrent}"), "pioneer", 1, 5));
        assert_eq!(reply["incomplete"], 1, "{reply}");
    }
    wait_for_seeders(&cluster, newcomer_node);
    meet(connect(&cluster, newcomer_node), "newcomer", &mut seeder);
}

#[test]
#[ignore = "needs root, ip, ss"]
fn newcomer_at_a_renumbered_node_meets_a_seeder_elsewhere() {
    meet_after_renumbering("eu-1", "us-1");
}

#[test]
#[ignore = "needs root, ip, ss"]
fn seeder_at_a_renumbered_node_meets_a_newcomer_elsewhere() {
    meet_after_renumbering("us-1", "eu-1");
}
