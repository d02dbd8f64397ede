//! Real clients are counted, and counted once.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Process;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::client::{Client, PYTHON};
use super::has_content;
use super::namespace::{Host, IPV4, IPV6};
use super::tracker::{Scheme, Tracker};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients");

#[test]
#[ignore = "needs root, ip, libtorrent"]
fn dual_stack_libtorrent_is_one_seeder() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let host = Host::new();
    host.set_hosts(&[(IPV4.0, "tracker.test"), (IPV6.0, "tracker.test")]);
    let tracker = Tracker::start(&host, Scheme::Http4, directory);
    let torrent = Torrent::new("http://tracker.test:6969/announce", true);
    torrent.write(&directory.join("it.torrent"));
    fs::write(directory.join(torrent::NAME), &torrent.content).unwrap();

    let mut command = host.command(Path::new(PYTHON));
    command.arg(Path::new(SCRIPTS).join("libtorrent_client.py")).arg(directory.join("it.torrent")).arg(directory);
    command.arg(format!("{}:6881,[{}]:6881", IPV4.0, IPV6.0));
    let _seeder = Process::start("libtorrent", command);

    // The observer is a dual-stack leecher.
    let announce = |scheme: Scheme| host.enter(|| http::announce(scheme.address(), &torrent.info_hash, 9, ""));
    for (scheme, one_peer) in [(Scheme::Http4, &b"5:peers6:"[..]), (Scheme::Http6, &b"6:peers618:"[..])] {
        wait_until("the seeder has announced", || announce(scheme).contains(one_peer));
    }
    for scheme in [Scheme::Http4, Scheme::Http6] {
        let reply = announce(scheme);
        assert!(reply.contains(b"8:completei1e") && reply.contains(b"10:incompletei1e"), "{}", reply.text());
    }
    tracker.wait_for(&torrent, "a scrape agrees", 1, 1);
}

#[test]
#[ignore = "needs root, ip, iptables, aria2c, transmission-daemon"]
fn five_clients_with_one_port_behind_one_router_are_five_downloads() {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us"])), &[]);
    cluster.launch_nodes(&["eu-1"]);
    let directory = cluster.dir.path();
    let tracker = cluster.announce("eu-1");
    let torrent = Torrent::new(&format!("http://{tracker}/announce"), false);
    torrent.write(&directory.join("it.torrent"));
    cluster.try_run("eu-1", &format!("acl add allowed-torrents {}", hex::encode(torrent.info_hash)), "").unwrap();
    let [server, router] = ["eu", "us"].map(|region| cluster.network.namespaces().region(region));
    router.sysctl(&["net.ipv4.ip_forward=1"]);
    router.iptables(&["-t", "nat", "-A", "POSTROUTING", "-o", "up0", "-j", "MASQUERADE"]);
    let scrape = || server.enter(|| http::scrape(tracker, &[torrent.info_hash]))[0];

    fs::write(directory.join(torrent::NAME), &torrent.content).unwrap();
    let _seeder = Client::Aria2WithoutDht.start(server, directory, directory, (tracker.ip(), 6881));
    wait_until("the seeder has announced", || scrape()[0] == 1);
    // All five must have started before one finishes.
    let block = ["INPUT", "-p", "tcp", "--dport", "6881", "-j", "DROP"];
    server.iptables(&[&["-A"], &block[..]].concat());
    let pupils = Vec::from_iter((1..=5).map(|number| {
        let host = Namespace::with_loopback();
        let port = format!("lan{number}");
        let gateway = format!("192.168.{number}.1");
        let ip = Ipv4Addr::new(192, 168, number, 2);
        host.ip(&["link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns", router.name()]);
        for (namespace, device, ip) in [(router, &*port, gateway.clone()), (&host, "eth0", ip.to_string())] {
            namespace.ip(&["addr", "add", &format!("{ip}/24"), "dev", device]);
            namespace.ip(&["link", "set", device, "up"]);
        }
        host.ip(&["route", "add", "default", "via", &gateway]);
        let home = directory.join(port);
        fs::create_dir(&home).unwrap();
        torrent.write(&home.join("it.torrent"));
        (Client::Transmission.start(&host, &home, &home, (ip.into(), 51413)), home.join(torrent::NAME), host)
    }));
    let announces = || cluster.metric("eu-1", "tidings_requests_total", &["action=\"announce\""]);
    wait_until("all have started", || announces() >= 6.0);
    server.iptables(&[&["-D"], &block[..]].concat());
    for (_, file, _) in &pupils {
        wait_until("it has the file", || has_content(file, &torrent.content));
    }
    assert_converges("seeders, downloads and leechers", [2, 5, 0], scrape);
}

#[test]
#[ignore = "acceptance"]
fn academictorrents_reads_peers_and_completes() {
    let tracker = TrackerProcess::start(&[]);
    let address = tracker.http[0];
    let info_hash = [0xab; 20];
    http::announce(address, &info_hash, 5000, "&left=0");

    let mut client = Command::new("academictorrents_python");
    client.arg(Path::new(SCRIPTS).join("academictorrents_client.py"));
    let output =
        client.arg(format!("http://{address}/announce?compact=0")).arg(hex::encode(info_hash)).output().unwrap();
    assert_eq!(output.stdout, b"127.0.0.1:5000\n", "{output:?}");
    assert_eq!(http::scrape(address, &[info_hash]), [[2, 1, 0]]);
}
