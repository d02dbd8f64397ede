//! `tidings-host` leaves alone what is the operator's, and its flood rules harm no honest sender.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Run;

const HOST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/host");
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
const SEEDBOX: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 2);
const FLOODER: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 3);

/// A host with its own network and `/run`, whose rules apply to loopback and begin at a thousandth of the shipped rates.
struct Host {
    namespace: Namespace,
    dir: TempDir,
}

impl Host {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let read = |name: &str| fs::read_to_string(Path::new(HOST).join(name)).unwrap();
        let scale =
            |text: String| text.replace("burst 10000", "burst 300").replace("0000", "0").replace("iif lo accept", "");
        // Only a setting that belongs to the namespace may change.
        let script = read("tidings-host").replace("adjust net.core", ": ").replace("adjust net.netfilter", ": ");
        let node = format!("#!/bin/sh\nprintf '  \"value\": [\\n    \"{PROXY}/32\",\\n    \"fc00::/7\"\\n  ]\\n'");
        for (name, text) in [
            ("nftables.conf", scale(read("nftables.conf"))),
            ("tidings-host", scale(script.replace("/run/", &format!("{}/", dir.path().display())))),
            ("tidings", node),
            ("modprobe", "#!/bin/sh".into()),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { namespace: Namespace::with_loopback(), dir }
    }

    fn run(&self, script: &str) -> String {
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap());
        self.namespace.enter(|| Command::new("sh").args(["-ec", script]).env("PATH", &path).succeed())
    }

    /// Sends datagrams to the announce port, and returns the number that arrive.
    fn send(&self, source: Ipv4Addr, count: usize) -> usize {
        self.namespace.enter(|| {
            let tracker = UdpSocket::bind("127.0.0.1:6969").unwrap();
            let sender = UdpSocket::bind((source, 0)).unwrap();
            tracker.set_nonblocking(true).unwrap();
            let arrives = |_: &usize| sender.send_to(b"x", "127.0.0.1:6969").is_ok() && tracker.recv(&mut [0]).is_ok();
            (0..count).filter(arrives).count()
        })
    }
}

#[test]
#[ignore = "needs root, ip, nft"]
fn operators_table_and_settings_stay() {
    let host = Host::new();
    let probing = "/proc/sys/net/ipv4/tcp_mtu_probing";
    host.run(&format!("echo 0 >{probing}; nft 'add table inet tidings; add chain inet tidings mine'"));
    assert_eq!(host.run(&format!("tidings-host start; cat {probing}; tidings-host stop; cat {probing}")), "1\n0\n");
    assert_eq!(host.run(&format!("tidings-host start; echo 2 >{probing}; tidings-host stop; cat {probing}")), "2\n");
    assert_eq!(host.run("nft list tables"), "table inet tidings\n");
    assert!(host.run("nft list table inet tidings").contains("mine"));
}

#[test]
#[ignore = "needs root, ip, nft"]
fn flood_that_the_firewall_drops_costs_nobody_anything() {
    let host = Host::new();
    host.run("tidings-host start");
    host.run(&format!(
        "nft 'add table inet own; add chain inet own input {{ type filter hook input priority filter; }}; \
         add rule inet own input ip saddr {FLOODER} drop'"
    ));
    assert_eq!([host.send(FLOODER, 5000), host.send(SEEDBOX, 250)], [0, 250]);
}

#[test]
#[ignore = "needs root, ip, nft"]
fn flood_is_shed_but_never_a_proxy_nor_anybody_afterwards() {
    let host = Host::new();
    host.run("tidings-host start");
    assert!(host.send(FLOODER, 20_000) < 2000);
    assert_eq!(host.send(PROXY, 5000), 5000);
    host.send(SEEDBOX, 5000);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(host.send(SEEDBOX, 50), 50);
}
