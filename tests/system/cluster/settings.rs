//! Settings that one command changes on all nodes.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::collector::Receiver;
use tidings_testkit::http;
use tidings_testkit::load::Load;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::{Announce, STOPPED, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::lists::{announce, torrent};
use crate::hosts::{Host, form, wait_for_cluster};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

fn seeder(number: u32) -> Announce {
    Announce { info_hash: torrent(number), left: 0, ..leecher(6881) }
}

pub(super) fn serves(host: &Host<'_>, number: u32) -> bool {
    http::get(host.addr(6969), &seeder(number).target()).is_served()
}

fn wait_for_closure(host: &Host<'_>) {
    wait_until("the closure is stored", || host.run("config show acl.mode").1.contains("was stored by"));
}

#[test]
#[ignore = "slow"]
fn changes_are_in_force_on_all_nodes_within_two_seconds_under_load() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.launch_nodes(&NODES);
    let collector = Receiver::start();
    cluster.try_run("eu-1", &format!("acl add allowed-torrents {}", hex::encode(torrent(0))), "").unwrap();
    let load = Load::background(&cluster, &NODES, 60);
    let set = |node: &str, arguments: &str, is_in_force: &dyn Fn(&str) -> bool| {
        let start = Instant::now();
        let text = cluster.try_run(node, &format!("config {arguments}"), "").unwrap();
        assert!(NODES.into_iter().all(is_in_force), "{arguments}");
        assert!(start.elapsed() < Duration::from_secs(2), "{arguments} took {:?}", start.elapsed());
        assert!(NODES.iter().all(|other| *other == node || text.contains(other)), "{text}");
        text
    };
    let interval = |node: &str| announce(&cluster, node, &seeder(0)).int("interval");
    let serves_unlisted = |node: &str| announce(&cluster, node, &seeder(1)).is_served();
    let is_done = AtomicBool::new(false);
    scope(|scope| {
        scope.spawn(|| {
            let end = Instant::now() + Duration::from_secs(60);
            while !is_done.load(Relaxed) && Instant::now() < end {
                assert!(NODES.iter().all(|node| announce(&cluster, node, &seeder(0)).is_served()));
                sleep(Duration::from_millis(2));
            }
        });
        set("eu-1", "set announce.interval=1h announce.peer_ttl=2h", &|node| interval(node) > 3000);
        set("us-1", "unset announce.interval announce.peer_ttl", &|node| interval(node) < 2000);
        assert!(serves_unlisted("eu-1"));
        assert!(set("eu-2", "set acl.mode=allow", &|node| !serves_unlisted(node)).contains("Closing refuses"));
        set("eu-1", "set acl.mode=off", &serves_unlisted);
        set("us-1", &format!("set {} telemetry.sample_ratio=0.1", collector.setting()), &|_| true);
        is_done.store(true, Relaxed);
    });
    for node in NODES {
        wait_until("it exports", || collector.spans().iter().filter(|span| span.node == node).count() > 200);
        assert!(cluster.is_alive(node) && !cluster.has_condition(node, "config_drift"));
    }
    load.kill();
}

#[test]
#[ignore = "slow"]
fn joiner_and_absent_node_get_the_stored_settings_and_status_names_what_they_override() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("--set announce.interval=20m --set telemetry.otlp_endpoint=http://127.0.0.1:9");
    us.join(&token);
    assert!(us.read("etc/tidings.toml").contains("otlp_endpoint"));
    wait_until("us-1 is up", || eu.members_up() == 2);
    us.kill();
    wait_until("us-1 is down", || eu.members_up() == 1);
    let text = eu.succeed("config set announce.interval=10m acl.mode=allow telemetry.otlp_endpoint=off");
    assert!(text.contains("us-1 is down"), "{text}");

    ap.succeed(&ap.setup(&format!("join --token {token}")));
    eu.kill();
    ap.start();
    assert!(!serves(&ap, 1));
    eu.start();
    us.start();
    wait_for_cluster(&[&eu, &us, &ap]);
    wait_until("us-1 is closed", || !serves(&us, 1));
    let status = wait_for("the overrides", || Some(eu.succeed("status")).filter(|it| it.contains("us-1: announce")));
    assert!(status.contains("us-1: announce.interval = 20m (") && !status.contains("config_drift"), "{status}");
}

#[test]
#[ignore = "slow"]
fn cluster_is_closed_by_the_files_of_all_members_and_not_by_one() {
    let network = Network::loopback();
    let mut hosts = form(&network, ["eu-1", "us-1", "ap-1"], "");
    let edit = |host: &mut Host<'_>, edit: &dyn Fn(String) -> String| {
        fs::write(host.path("etc/tidings.toml"), edit(host.read("etc/tidings.toml"))).unwrap();
        host.kill();
        host.start();
    };
    const CLOSED: &str = "\n[acl]\nmode = \"allow\"\n";
    for host in &mut hosts[..2] {
        edit(host, &|text| text + CLOSED);
    }
    wait_until("status asks for a decision", || {
        let (code, status) = hosts[2].run("status");
        code == 1 && status.contains("tidings config set acl.mode=allow")
    });
    assert!(serves(&hosts[2], 1));
    edit(&mut hosts[2], &|text| text + CLOSED);
    for host in &mut hosts {
        wait_for_closure(host);
        edit(host, &|text| text.replace(CLOSED, ""));
        assert!(!serves(host, 1));
    }
}

#[test]
#[ignore = "slow"]
fn ttl_changes_by_rolling_restart_and_by_command_without_losing_or_reviving_peers() {
    let timing = |ttl: u32| [format!("announce.interval={}s", ttl / 2), format!("announce.peer_ttl={ttl}s")];
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    for node in ["eu-1", "us-1"] {
        cluster.launch(node, &timing(4));
    }
    cluster.wait_ready();
    cluster.relaunch("eu-1", &timing(24));
    cluster.wait_ready();
    let seeders = |cluster: &Cluster, node, number| http::scrape(cluster.announce(node), &[torrent(number)])[0][0];
    sleep(Duration::from_secs(2));
    announce(&cluster, "eu-1", &seeder(1));
    announce(&cluster, "eu-1", &seeder(2));
    let start = Instant::now();
    cluster.try_run("us-1", &format!("config set {}", timing(4).join(" ")), "").unwrap();
    announce(&cluster, "us-1", &Announce { event: STOPPED, ..seeder(2) });
    sleep(Duration::from_secs(14).saturating_sub(start.elapsed()));
    for node in ["eu-1", "us-1"] {
        assert_eq!([1, 2].map(|number| seeders(&cluster, node, number)), [1, 0], "{node}");
    }
    for node in ["eu-1", "us-1"] {
        wait_until("the TTL has fallen", || {
            cluster.json(node, "config show announce.peer_ttl")["settings"][0]["note"].is_null()
        });
    }
    announce(&cluster, "eu-1", &seeder(3));
    sleep(Duration::from_secs(7));
    cluster.try_run("us-1", &format!("config set {}", timing(600).join(" ")), "").unwrap();
    for node in ["eu-1", "us-1"] {
        assert_eq!([1, 2, 3].map(|number| seeders(&cluster, node, number)), [0; 3], "{node}");
    }
}

/// A standalone node with nothing but a data directory and its ports in the settings file.
fn standalone<'a>(network: &'a Network, id: &'static str) -> Host<'a> {
    let host = Host::new(network, id);
    let Host { ip, .. } = &host;
    fs::create_dir(host.path("etc")).unwrap();
    let text = format!(
        "[node]\ndata_dir = {:?}\n[admin]\nlisten = '{ip}:7070'\n[announce]\nthreads = 1\nudp_listen = []\n\
         http_listen = ['{ip}:6969']\n",
        host.path("data")
    );
    fs::write(host.path("etc/tidings.toml"), text).unwrap();
    host
}

#[test]
fn node_that_a_variable_has_closed_stays_closed_without_it_and_in_a_backup() {
    let network = Network::loopback();
    let [mut closed, mut restored] = ["eu-1", "us-1"].map(|id| standalone(&network, id));
    let mut serve = closed.command("serve");
    serve.env("TIDINGS_ACL__MODE", "allow");
    closed.node = Some(tidings_testkit::process::Process::logging_to(serve, &closed.path("log")));
    wait_until("it runs", || http::is_ok(closed.addr(7070), "/readyz"));
    let backup = closed.path("backup");
    let token = closed.path("data/admin-token");
    closed.succeed(&format!(
        "cluster backup {} --admin {} --token-file {}",
        backup.display(),
        closed.addr(7070),
        token.display()
    ));
    closed.kill();
    restored.succeed(&format!("cluster restore {}", backup.display()));
    for host in [&mut closed, &mut restored] {
        host.start();
        assert!(!serves(host, 1));
    }
    let (code, text) = closed.run("config unset acl.mode");
    assert!(code == 2 && text.contains("acl.mode=off"), "{text}");
    closed.succeed("config set acl.mode=off --dry-run");
    assert!(!serves(&closed, 1));
    closed.succeed("config set acl.mode=off announce.public_stats=true");
    assert!(serves(&closed, 1) && http::is_ok(closed.addr(6969), "/stats"));
    assert!(closed.succeed("config set acl.mode=allow").contains("refuses 1 live swarm"));
    assert!(closed.read("log").contains("announce.public_stats is now true"));
    closed.kill();
    fs::remove_dir_all(closed.path("data/tables")).unwrap();
    closed.start();
    assert!(!serves(&closed, 1));
}

#[test]
#[ignore = "slow"]
fn standalone_node_brings_no_settings_into_a_cluster_and_stays_closed() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    let mut us = standalone(&network, "us-1");
    let token = eu.init("");
    us.start();
    us.succeed("config set acl.mode=allow announce.max_numwant=7");
    us.kill();
    wait_until("the issuer has its lists", || eu.run("acl show").0 == 0);
    us.succeed(&us.setup(&format!("join --merge --token {token}")));
    us.start();
    wait_until("us-1 is ready", || http::is_ok(us.addr(7070), "/readyz"));
    wait_until("status asks for a decision", || eu.run("status").1.contains("tidings config set acl.mode=allow"));
    assert!(serves(&eu, 1) && !serves(&us, 1));
    assert!([&eu, &us].iter().all(|host| !host.succeed("config show").contains("was stored")));
}

#[test]
fn check_judges_what_serve_would_run() {
    let network = Network::loopback();
    let host = standalone(&network, "eu-1");
    let check = |variables: &[(&str, &str)]| {
        let mut command = host.command(&format!("config check {}", host.path("etc/tidings.toml").display()));
        command.envs(variables.iter().copied()).outcome()
    };
    assert_eq!(check(&[]).0, 0);
    for (variable, cause) in [
        (("TIDINGS_ANNOUNCE__INTERVAL", "1h"), "announce.peer_ttl"),
        (("TIDINGS_ACL__TORRENTS_FILE", "list"), "restricts nothing without a mode"),
    ] {
        let (code, text) = check(&[variable]);
        assert!(code == 2 && text.contains(cause) && text.contains(variable.0), "{text}");
    }
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn node_that_is_cut_off_after_a_closure_is_not_called_open() {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us"])), &[]);
    cluster.launch_nodes(&["eu-1", "us-1"]);
    // The nodes exchange their facts every two seconds.
    sleep(Duration::from_secs(5));
    cluster.try_run("eu-1", "config set acl.mode=allow", "").unwrap();
    cluster.network.namespaces().iptables("us", &["-A", "INPUT", "-i", "up0", "-j", "DROP"]);
    for _ in 0..15 {
        sleep(Duration::from_secs(1));
        assert!(!cluster.has_condition("eu-1", "config_drift"));
    }
}
