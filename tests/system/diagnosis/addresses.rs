//! Clients that lose their addresses on their way to a node.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;
use tidings_testkit::route::{Route, free_udp_addr};
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_for;

use super::{assert_line, public, run};

/// Longer than a node keeps the answer to `tidings status`.
pub const STATUS_DELAY: Duration = Duration::from_secs(2);
const ALONE: &str = "cluster.seeds=[]";

/// Returns the announces of 30 different clients.
pub fn crowd() -> impl Iterator<Item = Announce> {
    (0..30).map(|number| Announce { peer_id: [b'A' + number; 20], ..leecher(7000 + u16::from(number)) })
}

#[test]
#[ignore = "needs traefik"]
fn udp_through_traefik_is_named() {
    let cluster = public(Network::loopback(), &["eu-1"], &[ALONE]);
    let proxy = free_udp_addr();
    let routes = cluster.dir.path().join("routes.toml");
    let text =
        "[udp.routers.tracker]\nservice = \"tracker\"\n[[udp.services.tracker.loadBalancer.servers]]\naddress = ";
    std::fs::write(&routes, format!("{text}\"{}\"\n", cluster.announce("eu-1"))).unwrap();
    let mut traefik = Command::new("traefik");
    traefik.arg(format!("--entryPoints.udp.address={proxy}/udp")).arg("--global.checkNewVersion=false");
    traefik.arg(format!("--providers.file.filename={}", routes.display()));
    let _traefik = Process::logging_to(traefik, &cluster.dir.path().join("traefik.log"));

    for (announce, host) in crowd().zip(1..) {
        let route = Route::to(proxy).source([127, 77, host, 1]).timeout(Duration::from_secs(2));
        wait_for("Traefik forwards", || Client::over(route)).announce(&announce);
    }
    sleep(STATUS_DELAY);
    assert_line(&run(&cluster, "eu-1", "status").1, &["shared_address", "private address 127.0.0.1"]);
}

#[test]
fn only_a_private_address_that_the_operator_has_not_named_is_reported() {
    let settings = [ALONE, "announce.trusted_proxies=['127.0.0.0/8']", "announce.local_networks=['100.64.0.0/10']"];
    let cluster = public(Network::loopback(), &["eu-1"], &settings);
    let announce = |client, announce| http::announce_for(client, cluster.announce("eu-1"), &announce);
    let status_after_crowd_at = |client, info_hash| {
        for (member, left) in crowd().zip(0..) {
            announce(client, Announce { info_hash, left, ..member });
        }
        announce("203.0.113.9", Announce { info_hash, ..leecher(6881) });
        sleep(STATUS_DELAY);
        run(&cluster, "eu-1", "status").1
    };
    // A school, and a carrier with its own tracker.
    for (client, info_hash) in [("198.51.100.1", [1; 20]), ("100.64.0.1", [2; 20])] {
        let status = status_after_crowd_at(client, info_hash);
        assert!(!status.contains("shared_address") && !status.contains("hidden_seeder"), "{status}");
    }
    // A tunnel. Its seeder is hidden too, but an external address would make that worse.
    let status = status_after_crowd_at("10.0.0.1", [3; 20]);
    assert_line(&status, &["shared_address", "10.0.0.1"]);
    assert!(!status.contains("external_ipv4"), "{status}");
}
