//! A command that succeeds is in force on every member that is up.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::{info_hash, passkey};
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::leecher;
use tidings_testkit::wait::wait_until;

use super::lists::announce;
use crate::hosts::form;
use crate::private::target;

const UNCONFIRMED: &str = "the change is stored, but not yet in force on us-1";

fn two_regions() -> Network {
    Network::Namespaces(Namespaces::new(&["eu", "us"]))
}

/// Appends (`-A`) or deletes (`-D`) rules that drop the traffic of us-1 to a port.
fn firewall(network: &Network, action: &str, chains: &[&str], protocol: &str, port: &str) {
    for chain in chains {
        network.namespaces().iptables("us", &[action, chain, "-p", protocol, "--dport", port, "-j", "DROP"]);
    }
}

/// Runs commands on eu-1 at the same time, because each may wait for seconds.
fn run_all(cluster: &Cluster, commands: &[&str]) -> Vec<(i32, String)> {
    let commands = commands.iter().map(|arguments| cluster.command("eu-1", arguments));
    thread::scope(|scope| {
        let running: Vec<_> = commands.map(|mut command| scope.spawn(move || command.outcome())).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn every_change_exits_with_3_while_a_member_cannot_get_it() {
    let mut cluster = Cluster::private(two_regions(), &["eu-1", "eu-2", "us-1"], &[]);
    cluster.populate("eu-1", 6, 3);
    cluster.wait_for_user(6, 3);
    cluster.signal("eu-2", Signal::KILL);
    wait_until("eu-2 is down", || cluster.member("eu-1", "eu-2")["state"] == "down");
    firewall(&cluster.network, "-A", &["INPUT", "OUTPUT"], "tcp", "7072");

    let hash = |torrent| hex::encode(info_hash(torrent));
    let repeatable = [
        "private user rotate 1",
        "private user set 2 --access disabled",
        "private token revoke --user 4",
        "private token revoke leaked",
        "private token rotate",
        "private factors --download-factor 0",
        &format!("private torrent add {}", hash(4)),
        &format!("torrents {} --set-downloads 7", hash(1)),
        "cluster emergency start --for 10m",
        "cluster remove eu-2",
        "acl add blocked-networks 203.0.113.0/24",
        "config set announce.max_numwant=70",
    ];
    let others = ["private user add ann", "private user remove 3", &format!("private torrent remove {}", hash(2))];
    let changes = [&repeatable[..], &others].concat();
    for (command, (code, text)) in changes.iter().zip(run_all(&cluster, &changes)) {
        assert!(code == 3 && text.contains(UNCONFIRMED), "{command} exits with {code}: {text}");
        assert!(!command.contains("user rotate") || text.contains("Passkey:"), "{text}");
    }
    let accepts_old_passkey = || cluster.failure("us-1", &target(&passkey(1), 1, "")).is_none();
    assert!(accepts_old_passkey());

    // What changes nothing waits for nobody, and neither does a website's request.
    let reads = [
        "private factors",
        "private token create 5",
        "cluster emergency show",
        "acl add blocked-networks 198.51.100.0/24 --dry-run",
        "config set announce.max_numwant=80 --dry-run",
    ];
    for (command, (code, text)) in reads.iter().zip(run_all(&cluster, &reads)) {
        assert_eq!(code, 0, "{command}: {text}");
    }
    let token = http::authorization(&cluster.data_dir("eu-1"));
    let ban = r#"{"users": [{"id": 6, "access": "disabled"}]}"#;
    let saved = cluster.at("eu-1", |_| http::submit(cluster.admin("eu-1"), "POST /api/v1/private/users", &token, ban));
    let copies = format!("/api/v1/copies?change={}", saved.header("tidings-change").unwrap());
    let state = || cluster.report("eu-1", &copies)["copies"][0]["state"].clone();
    assert_eq!((saved.status, state()), (200, "behind".into()));

    firewall(&cluster.network, "-D", &["INPUT", "OUTPUT"], "tcp", "7072");
    wait_until("us-1 has the site's change", || state() == "confirmed");
    // A command reads the user first, which needs the announce that us-1 has served meanwhile.
    let has_announce = || cluster.try_run("eu-1", "private user show 1", "").is_ok_and(|it| it.contains(&hash(1)));
    wait_until("eu-1 has all totals", has_announce);
    for (command, (code, text)) in repeatable.iter().zip(run_all(&cluster, &repeatable)) {
        assert_eq!(code, 0, "{command}: {text}");
    }
    assert!(!accepts_old_passkey());
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn takedown_reaches_a_running_host_that_begins_to_drop_inbound_packets() {
    let mut cluster = Cluster::new(two_regions(), &[]);
    cluster.launch_nodes(&["eu-1", "us-1"]);
    firewall(&cluster.network, "-A", &["INPUT"], "tcp", "7072");
    let cut = Instant::now();
    let takedown = format!("acl add denied-torrents {}", hex::encode(leecher(6881).info_hash));
    cluster.try_run("eu-1", &takedown, "").unwrap();
    assert!(!announce(&cluster, "us-1", &leecher(6881)).is_served());
    assert!(cut.elapsed() < Duration::from_secs(10), "{:?}", cut.elapsed());
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn revocation_of_a_node_waits_for_the_other_members() {
    let network = two_regions();
    let [mut issuer, _revoked, us] = form(&network, ["eu-1", "eu-2", "us-1"], "");
    // Revocations travel by gossip, and with the keys that a node fetches from the issuer.
    let block = |action| {
        firewall(&network, action, &["INPUT", "OUTPUT"], "udp", "7071");
        firewall(&network, action, &["OUTPUT"], "tcp", "7073");
    };
    block("-A");
    let (code, text) = issuer.run("cluster revoke eu-2");
    assert!(code == 3 && text.contains(UNCONFIRMED), "{code}: {text}");

    block("-D");
    issuer.succeed("cluster revoke eu-2 --force");
    assert!(us.read("log").contains("certificates_revoked"));
    // The revoked node still runs, and must not be waited for.
    issuer.succeed("acl add blocked-networks 203.0.113.0/24");

    issuer.kill();
    let (code, text) = issuer.run("cluster revoke us-1");
    assert!(code == 3 && text.contains("stored, but not confirmed"), "{code}: {text}");
}
