//! A node whose ports Docker publishes, where clients can lose their addresses.

use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tidings_testkit::namespace::{self, Namespace};
use tidings_testkit::process::Run;
use tidings_testkit::route::{Route, free_udp_addr};
use tidings_testkit::udp_client::{Announce, Client, HASH, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::engine::{self, docker};
use crate::diagnosis::addresses::{STATUS_DELAY, crowd};

/// A node with default settings on Docker's default network, and a host on the internet.
struct Host {
    container: String,
    port: u16,
    internet: Namespace,
    /// The address of Docker's host on the internet.
    public_ip: Ipv4Addr,
}

impl Host {
    fn start() -> Self {
        let port = free_udp_addr().port();
        let id = u32::from(port);
        let [public_ip, remote] = [1, 2].map(|last| Ipv4Addr::from_bits(0xC613_0000 + id % 0x4000 * 4 + last));
        let internet = Namespace::with_loopback();
        let link = format!("tidings{id}");
        let ip = |line: &str| engine::output(engine::command(10, "ip").args(line.split(' ')));
        ip(&format!("link add {link} up type veth peer name eth0 netns {}", internet.name()));
        ip(&format!("address add {public_ip}/30 dev {link}"));
        internet.ip(&["address", "add", &format!("{remote}/30"), "dev", "eth0"]);
        internet.ip(&["link", "set", "eth0", "up"]);

        let container = run_node(&["--publish", &format!("{port}:6969/udp")]);
        let host = Self { container, port, internet, public_ip };
        wait_until("the node is healthy", || host.status().contains("No health condition"));
        host
    }

    fn status(&self) -> String {
        std::thread::sleep(STATUS_DELAY);
        engine::command(60, "docker").args(["exec", &self.container, "tidings", "status"]).outcome().1
    }

    /// Returns the address of Docker's host on its bridge.
    fn gateway(&self) -> String {
        docker(&["inspect", "--format", "{{.NetworkSettings.Networks.bridge.Gateway}}", &self.container])
    }

    /// Connects to the published port from a network namespace.
    fn client(&self, network: &File, ip: Ipv4Addr) -> Client {
        let route = Route::to(SocketAddr::new(ip.into(), self.port));
        namespace::enter(network, || wait_for("the node replies", || Client::over(route)))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        engine::remove(&engine::project());
    }
}

/// Starts a container, and returns its ID.
fn run_node(options: &[&str]) -> String {
    let label = format!("{}={}", engine::LABEL, engine::project());
    docker(&[&["run", "--detach", "--label", &label], options, &[&engine::image()]].concat())
}

#[test]
#[ignore = "needs docker, root, ip"]
fn docker_proxy_that_gives_ipv6_clients_one_address_is_named() {
    let host = Host::start();
    host.client(&host.internet.file(), host.public_ip).announce(&leecher(6881));
    assert!(!host.status().contains("shared_address"));

    Client::new((Ipv6Addr::LOCALHOST, host.port).into()).announce_all(1, crowd());
    let status = host.status();
    assert!(status.contains("shared_address") && status.contains(&host.gateway()), "{status}");
}

#[test]
#[ignore = "needs docker, root, ip"]
fn seeder_in_a_container_beside_the_tracker_is_named() {
    let host = Host::start();
    let process = docker(&["inspect", "--format", "{{.State.Pid}}", &run_node(&[])]);
    let neighbour = File::open(format!("/proc/{process}/ns/net")).unwrap();
    host.client(&neighbour, host.gateway().parse().unwrap()).announce(&Announce { left: 0, ..leecher(6881) });
    assert!(!host.status().contains("hidden_seeder"), "nobody misses it yet");

    assert_eq!(host.client(&host.internet.file(), host.public_ip).announce(&leecher(6882)).peers, []);
    let status = host.status();
    assert!(status.contains(&hex::encode(HASH)) && status.contains("announce.external_ipv4"), "{status}");
}
