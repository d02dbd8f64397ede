//! Clients that lose their addresses on their way to a node.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::binary::binary;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Process;
use tidings_testkit::route::{Route, free_udp_addr};
use tidings_testkit::udp_client::{Announce, CONNECT, CONNECT_MAGIC, Client, head, leecher};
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
fn crowd_at_one_address_is_an_error_unless_the_tracker_has_other_clients() {
    let settings = [ALONE, "announce.trusted_proxies=['127.0.0.0/8']", "announce.local_networks=['100.64.0.0/10']"];
    let cluster = public(Network::loopback(), &["eu-1"], &settings);
    let announce = |client, announce| http::announce_for(client, cluster.announce("eu-1"), &announce);
    let status = || {
        sleep(STATUS_DELAY);
        run(&cluster, "eu-1", "status")
    };
    // A carrier with its own tracker.
    for member in crowd() {
        announce("100.64.0.1", Announce { info_hash: [2; 20], ..member });
    }
    assert_eq!(status().0, 0);

    // A tunnel. Its seeder is hidden too, but an external address would make that worse.
    for (member, left) in crowd().take(10).zip(0..) {
        announce("10.0.0.1", Announce { left, ..member });
    }
    announce("203.0.113.9", leecher(6881));
    let (code, text) = status();
    assert_line(&text, &["error: shared_address", "HTTP clients over IPv4", "10.0.0.1"]);
    assert!(code == 1 && !text.contains("external_ipv4"), "{text}");

    announce("198.51.100.1", leecher(6881));
    assert!(!status().1.contains("shared_address"));
}

#[test]
fn untrusted_proxy_and_udp_tunnel_are_errors_after_three_clients() {
    let cluster = public(Network::loopback(), &["eu-1"], &[ALONE]);
    let tunnel = Client::new(cluster.announce("eu-1"));
    for (member, host) in crowd().take(3).zip(1..) {
        http::announce_for(&format!("198.51.100.{host}"), cluster.announce("eu-1"), &member);
        // A PROXY protocol v2 header for UDP over IPv4, as frp 0.70.1 sends it.
        let header = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x12\0\x0c"[..], &[198, 51, 100, host, 127, 0, 0, 1, 26, 225, 27, 57]];
        tunnel.socket.send(&[header.concat(), head(CONNECT_MAGIC, CONNECT, 1)].concat()).unwrap();
    }
    sleep(STATUS_DELAY);
    let (code, text) = run(&cluster, "eu-1", "status");
    assert_line(&text, &["error: shared_address", "publish only an HTTP URL", "announce.trusted_proxies"]);
    assert_eq!(code, 1);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn health_probe_fails_if_the_tracker_sees_another_address() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let cluster = public(network, &["eu-1"], &[ALONE, "acl.mode=allow"]);
    let namespaces = cluster.network.namespaces();
    namespaces.add_address("us", [198, 51, 100, 7].into());
    namespaces.region("eu").ip(&["route", "add", "198.51.100.7", "dev", "up0"]);
    namespaces.region("us").ip(&["route", "add", "10.77.1.1", "dev", "up0", "src", "198.51.100.7"]);
    let probe = |scheme: &str| {
        let target = format!("{scheme}://10.77.1.1:6969/announce");
        let output =
            cluster.network.command("us", &binary()).args(["probe", "--health", "--target", &target]).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).contains("wrong address"))
    };
    assert_eq!(["udp", "http"].map(probe), [(true, false); 2]);
    namespaces.iptables("us", &["-t", "nat", "-A", "POSTROUTING", "-j", "SNAT", "--to-source", "10.77.2.1"]);
    assert_eq!(["udp", "http"].map(probe), [(false, true); 2]);
}
