//! `tidings doctor` against real nodes with injected faults.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::binary::{binary, command};
use tidings_testkit::cluster::{Cluster, NO_HEDGING, SIX_NODES};
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use super::responds;

/// Returns the exit code and the JSON report.
fn run(mut command: Command, args: &[&str]) -> (Option<i32>, Value) {
    // Most test machines have no NTP.
    let output = command.args(args).args(["--json", "--skip", "clock"]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {errors}"));
    (output.status.code(), report)
}

/// Returns the names of the checks with findings.
fn found(report: &Value) -> Vec<&str> {
    let mut checks: Vec<_> =
        report["findings"].as_array().unwrap().iter().map(|finding| finding["check"].as_str().unwrap()).collect();
    checks.dedup();
    checks
}

fn skips(report: &Value, check: &str) -> bool {
    report["skipped"].as_array().unwrap().iter().any(|skipped| skipped["check"] == check)
}

/// Copies a settings file, replacing `from` with `to`.
fn changed(config: &Path, name: &str, from: &str, to: &str) -> PathBuf {
    let text = fs::read_to_string(config).unwrap();
    assert!(text.contains(from), "{from} is not in {text}");
    let path = config.with_file_name(name);
    fs::write(&path, text.replacen(from, to, 1)).unwrap();
    path
}

/// Runs the command of the report's first finding.
fn apply_advice(network: &Network, report: &Value) {
    let advice = report["findings"][0]["command"].as_str().unwrap();
    assert!(network.command("eu", Path::new("sh")).args(["-c", advice]).status().unwrap().success(), "{advice}");
}

/// Number of clients, each with its own source port.
const CLIENTS: u64 = 200;

/// Returns the growth of `eu-1`'s conntrack table after serving remote clients.
fn new_entries(network: &Network) -> u64 {
    let count = || fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").unwrap().trim().parse().unwrap();
    let before: u64 = network.enter("eu", count);
    let node = (network.ip("eu-1"), 6969).into();
    network.enter("us", || {
        for _ in 0..CLIENTS {
            wait_until("a response", || responds(node));
        }
    });
    network.enter("eu", count).saturating_sub(before)
}

#[test]
#[ignore = "needs root, ip, iptables, nft"]
fn finds_exactly_the_injected_faults() {
    // On a busy machine, doctor would rightly find slow links.
    let settings = ["node.snapshot_interval=1s", NO_HEDGING];
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us", "ap"])), &settings);
    let data = cluster.dir.path().join("eu-1");
    for node in SIX_NODES {
        cluster.start_node_with(node, &[format!("node.data_dir={}", cluster.dir.path().join(node).display())]);
    }
    cluster.wait_ready();
    wait_until("a snapshot", || cluster.get("eu-1", "/api/v1/node").unwrap().contains("age_seconds"));
    let data_dir = format!("[node]\ndata_dir = {data:?}");
    let config = changed(&cluster.config("eu-1"), "doctor.toml", "[node]", &data_dir);
    let doctor = |config: &Path, args: &[&str]| {
        let mut command = cluster.network.command("eu", &binary());
        command.arg("doctor").arg("--config").arg(config);
        run(command, args)
    };

    let other = format!("{}:7070", cluster.network.ip("eu-2"));
    let (code, report) = doctor(&config, &["--admin", &other]);
    assert_eq!((code, found(&report)), (Some(0), vec![]), "{report:#}");
    assert!(!skips(&report, "ports") && !skips(&report, "health"), "{report:#}");

    // A configured port with no listener.
    let ip = cluster.network.ip("eu-1");
    let http = format!("http_listen = [\"{ip}:6969\"");
    let closed = changed(&config, "closed.toml", &http, &format!("{http}, \"{ip}:6999\""));
    let (code, report) = doctor(&closed, &[]);
    assert_eq!((code, found(&report)), (Some(1), vec!["ports"]), "{report:#}");

    // A world-readable key.
    let keys = cluster.dir.path().join("keys/eu-1");
    let exposed = cluster.dir.path().join("exposed");
    fs::create_dir(&exposed).unwrap();
    for entry in fs::read_dir(&keys).unwrap() {
        let path = entry.unwrap().path();
        fs::copy(&path, exposed.join(path.file_name().unwrap())).unwrap();
    }
    fs::set_permissions(exposed.join("node.key"), Permissions::from_mode(0o644)).unwrap();
    let replaced = |name: &str, dir: &Path| changed(&config, name, keys.to_str().unwrap(), dir.to_str().unwrap());
    let (code, report) = doctor(&replaced("exposed.toml", &exposed), &[]);
    assert_eq!((code, found(&report)), (Some(1), vec!["keys"]), "{report:#}");
    apply_advice(&cluster.network, &report);
    assert_eq!(found(&doctor(&replaced("exposed.toml", &exposed), &[]).1), [""; 0]);

    // A node certificate that expires soon.
    let short = cluster.dir.path().join("short");
    let init = ["cluster", "keys", "init", short.to_str().unwrap(), "--node", "eu-1", "--days", "3"];
    assert!(command(None).args(init).output().unwrap().status.success());
    let (code, report) = doctor(&replaced("short.toml", &short.join("eu-1")), &[]);
    assert_eq!((code, found(&report)), (Some(1), vec!["certificates"]), "{report:#}");

    let Network::Namespaces(namespaces) = &cluster.network else { unreachable!() };
    let finds_and_fixes = |code, check: &str| {
        let (actual, report) = doctor(&config, &[]);
        assert_eq!((actual, found(&report)), (Some(code), vec![check]), "{report:#}");
        apply_advice(&cluster.network, &report);
        wait_until("the advice has helped", || found(&doctor(&config, &[]).1).is_empty());
    };
    // The regions share a bridge, where larger packets would vanish: a second fault, which the nodes report.
    for region in ["eu", "us", "ap"] {
        namespaces.region(region).ip(&["route", "replace", "10.77.0.0/16", "dev", "up0", "mtu", "1200"]);
    }
    let eu = namespaces.region("eu");
    eu.ip(&["link", "set", "up0", "mtu", "1200"]);
    finds_and_fixes(1, "mtu");
    eu.ip(&["link", "set", "up0", "mtu", "1500"]);

    eu.ip(&["link", "add", "second", "up", "type", "veth", "peer", "name", "third"]);
    eu.ip(&["link", "set", "third", "up"]);
    eu.sysctl(&["net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.up0.rp_filter=1", "net.ipv4.conf.second.rp_filter=1"]);
    wait_until("the interfaces are up", || !found(&doctor(&config, &[]).1).is_empty());
    finds_and_fixes(0, "reverse-path");

    namespaces.iptables("eu", &["-A", "INPUT", "-m", "conntrack", "--ctstate", "ESTABLISHED", "-j", "ACCEPT"]);
    assert!(new_entries(&cluster.network) >= CLIENTS / 2);
    finds_and_fixes(0, "conntrack");
    assert!(new_entries(&cluster.network) < CLIENTS / 2);

    // A DNAT rule needs the tracking that was just turned off.
    let dnat = format!("-t nat -A PREROUTING -p udp --dport 80 -j DNAT --to-destination {ip}:6969");
    namespaces.iptables("eu", &dnat.split(' ').collect::<Vec<_>>());
    let is_translated = || cluster.network.enter("us", || responds((ip, 80).into()));
    assert!(!is_translated());
    finds_and_fixes(1, "conntrack");
    wait_until("translated requests are answered", is_translated);

    // A stopped node is an error. Checks that need it are skipped, and the others still run.
    cluster.signal("eu-1", Signal::TERM);
    cluster.wait_for_exit("eu-1");
    let mut command = cluster.network.command("eu", &binary());
    command.arg("doctor").arg("--config").arg(&config);
    let (code, report) = run(command, &[]);
    assert_eq!((code, found(&report)), (Some(1), vec!["readiness"]), "{report:#}");
    assert!(["ports", "health"].iter().all(|check| skips(&report, check)), "{report:#}");
}

/// Writes a settings file for a standalone node that is not running.
fn single(dir: &Path, more: &str) -> PathBuf {
    let path = dir.join("tidings.toml");
    fs::write(&path, format!("[admin]\nlisten = \"off\"\n{more}")).unwrap();
    path
}

#[test]
#[ignore = "slow"]
fn expiry_warning_does_not_mask_missing_key() {
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("keys");
    let init = ["cluster", "keys", "init", keys.to_str().unwrap(), "--node", "eu-1", "--days", "25"];
    assert!(command(None).args(init).output().unwrap().status.success());
    let keys = keys.join("eu-1");
    let tls = format!("[tls]\ncert_file = {:?}\nkey_file = {:?}\n", keys.join("node.pem"), keys.join("missing.key"));
    let mut doctor = command(None);
    doctor.arg("doctor").arg("--config").arg(single(dir.path(), &tls));
    let (code, report) = run(doctor, &[]);
    let found = found(&report);
    assert!(code == Some(1) && found.contains(&"keys") && found.contains(&"certificates"), "{code:?} {report:#}");
}

#[test]
#[ignore = "slow"]
fn accepts_proxy_protocol_listener() {
    let mut settings =
        vec!["announce.trusted_proxies=[\"127.0.0.1/32\"]".into(), "announce.proxy_protocol=true".into()];
    let tracker = TrackerProcess::start(&settings);
    settings.push(format!("admin.listen=\"{}\"", tracker.admin));
    settings.push(format!("announce.udp_listen=[\"{}\"]", tracker.udp[0]));
    settings.push(format!("announce.http_listen=[\"{}\"]", tracker.http[0]));
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("tidings.toml");
    fs::write(&config, settings.join("\n")).unwrap();
    let mut doctor = command(None);
    doctor.arg("doctor").arg("--config").arg(config);
    let (_, report) = run(doctor, &[]);
    assert!(!found(&report).contains(&"ports") && !skips(&report, "ports"), "{report:#}");
}

#[test]
#[ignore = "needs root, setpriv"]
fn receive_buffer_finding_matches_rmem_max() {
    let rmem_max: u64 = fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap().trim().parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let config = single(dir.path(), "");
    // CAP_NET_ADMIN would bypass rmem_max.
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", "-net_admin", "--inh-caps", "-net_admin"]).arg(binary());
    command.arg("doctor").arg("--config").arg(config);
    let (_, report) = run(command, &[]);
    assert_eq!(found(&report).contains(&"receive-buffer"), rmem_max < 8 << 20, "{report:#}");
}

#[test]
#[ignore = "needs prlimit"]
fn finds_low_descriptor_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("prlimit");
    command.arg("--nofile=256").arg(binary()).arg("doctor").arg("--config").arg(single(dir.path(), ""));
    let (_, report) = run(command, &[]);
    assert!(found(&report).contains(&"descriptors"), "{report:#}");
}

#[test]
#[ignore = "needs root, unshare, mount"]
fn finds_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).unwrap();
    let config = single(dir.path(), &format!("[node]\ndata_dir = {disk:?}\n"));
    // The mount disappears with the process.
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", "mount -t tmpfs -o size=64k none \"$1\" && shift && exec \"$@\"", "sh"]);
    command.arg(&disk).arg(binary()).arg("doctor").arg("--config").arg(config);
    let (code, report) = run(command, &[]);
    assert!(code == Some(1) && found(&report).contains(&"data-directory"), "{code:?} {report:#}");
    assert!(report.to_string().contains("df -h"), "{report:#}");
}

#[test]
#[ignore = "slow"]
fn invalid_usage_exits_with_2() {
    for args in [&["--config", "/nonexistent.toml"][..], &["--skip", "everything"]] {
        let output = command(None).arg("doctor").args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{args:?}");
    }
}
