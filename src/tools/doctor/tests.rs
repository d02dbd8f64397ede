//! Runs each check on synthetic facts.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use tidings_config::Settings;
use tidings_pki as pki;
use tidings_telemetry::trace::Transport;

use super::cluster::{ClusterFacts, NodeFacts};
use super::files::{Certificate, CertificateKind, DataDirFacts, FileFacts, PrivateFile};
use super::host::{Conntrack, HostFacts, is_exempt, uses_conntrack};
use super::network::{Interface, NetworkFacts};
use super::ports::{self, Attempt};
use super::report::{Check, Report, Severity};

/// Returns the check and severity of each finding.
fn found(check: impl FnOnce(&mut Report)) -> Vec<(Check, Severity)> {
    let mut report = Report::default();
    check(&mut report);
    report.finish(&[]);
    let text = report.text();
    for finding in &report.findings {
        assert!(!finding.action.is_empty() && text.contains(&finding.action), "{text}");
    }
    report.findings.iter().map(|finding| (finding.check, finding.severity)).collect()
}

fn healthy_host() -> HostFacts {
    HostFacts {
        receive_buffer: Some(8 << 20),
        rmem_max: Some(8 << 20),
        descriptors: Some(1 << 20),
        conntrack: Some(Conntrack { entries: 10, max: 1000, in_use: Some(false), exempt: false }),
        synchronised: Some(true),
    }
}

fn host(change: impl FnOnce(&mut HostFacts)) -> Vec<(Check, Severity)> {
    let mut facts = healthy_host();
    change(&mut facts);
    found(|report| facts.check(&Settings::default(), report))
}

#[test]
fn reports_host_resource_problems() {
    use Severity::{Error, Warning};
    assert_eq!(host(|_| ()), []);
    assert_eq!(host(|it| it.receive_buffer = Some(4 << 20)), [(Check::ReceiveBuffer, Warning)]);
    assert_eq!(host(|it| it.receive_buffer = Some(212_992)), [(Check::ReceiveBuffer, Error)]);
    assert_eq!(host(|it| it.descriptors = Some(1024)), [(Check::Descriptors, Warning)]);
    assert_eq!(host(|it| it.synchronised = Some(false)), [(Check::Clock, Warning)]);
    let conntrack =
        |entries, in_use, exempt| host(|it| it.conntrack = Some(Conntrack { entries, max: 1000, in_use, exempt }));
    assert_eq!(conntrack(10, Some(true), false), [(Check::Conntrack, Warning)]);
    assert_eq!(conntrack(10, Some(true), true), []);
    assert_eq!(conntrack(700, Some(true), true), [(Check::Conntrack, Warning)]);
    assert_eq!(conntrack(950, None, false), [(Check::Conntrack, Error)]);
    // Unknown values produce no findings.
    assert_eq!(found(|report| HostFacts::default().check(&Settings::default(), report)), []);
}

#[test]
fn parses_nft_and_iptables_rules() {
    for tracking in [
        "chain input { ct state established,related accept }",
        "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        "-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE",
    ] {
        assert!(uses_conntrack(tracking), "{tracking}");
    }
    for plain in ["", "# conntrack is not used", "-A INPUT -p udp --dport 6969 -j ACCEPT", "udp dport 6969 accept"] {
        assert!(!uses_conntrack(plain), "{plain}");
    }
    let nft = |arriving: &str, leaving: &str| {
        let chain = |hook: &str, rule: &str| format!("type filter hook {hook} priority raw; policy accept;\n{rule}\n");
        is_exempt(&(chain("prerouting", arriving) + &chain("output", leaving)), 6969)
    };
    assert!(nft("udp dport 6969 notrack", "udp sport { 6969, 6970 } notrack"));
    assert!(nft("notrack", "notrack"));
    let replies = "udp sport 6969 notrack";
    for other in ["", "udp dport 53 notrack", "tcp dport 6969 notrack", "udp dport 6969 accept", replies] {
        assert!(!nft(other, replies), "{other}");
    }
    // Replies are tracked, too.
    assert!(!nft("udp dport 6969 notrack", "") && !nft("udp dport 6969 notrack", "udp dport 6969 notrack"));
    let arriving = "-A PREROUTING -p udp -m udp --dport 6969 -j CT --notrack\n";
    assert!(!is_exempt(arriving, 6969));
    assert!(is_exempt(&format!("{arriving}-A OUTPUT -p udp -m udp --sport 6969 -j NOTRACK"), 6969));
}

#[test]
fn reports_network_problems() {
    use Severity::{Error, Warning};
    let interface = |name: &str, mtu, reverse_path| Interface {
        name: name.into(),
        mtu: Some(mtu),
        reverse_path: Some(reverse_path),
    };
    let network = |change: &dyn Fn(&mut NetworkFacts, &mut Settings)| {
        let mut settings = Settings::default();
        let mut facts = NetworkFacts {
            interfaces: vec![interface("eth0", 1500, 2), interface("eth1", 1400, 0)],
            has_ipv6: true,
            ipv6_addresses: vec!["2001:db8::7".parse().unwrap()],
            ipv6_route: true,
        };
        change(&mut facts, &mut settings);
        found(|report| facts.check(&settings, report))
    };
    let only = |addr: &str| vec![addr.parse::<SocketAddr>().unwrap()];
    assert_eq!(network(&|_, _| ()), []);
    assert_eq!(network(&|facts, _| facts.interfaces[0].mtu = Some(1279)), [(Check::Mtu, Error)]);
    assert_eq!(network(&|_, settings| settings.limits.max_udp_reply_size = 1400), [(Check::Mtu, Warning)]);
    assert_eq!(network(&|facts, _| facts.interfaces[1].reverse_path = Some(1)), [(Check::ReversePath, Warning)]);
    let single = |facts: &mut NetworkFacts| facts.interfaces = vec![interface("eth0", 1500, 1)];
    assert_eq!(network(&|facts, _| single(facts)), []);
    let only_v4 = |settings: &mut Settings| {
        (settings.announce.udp_listen, settings.announce.http_listen) = (only("0.0.0.0:6969"), only("0.0.0.0:6969"));
    };
    assert_eq!(network(&|_, settings| only_v4(settings)), [(Check::Ipv6, Warning)]);
    let off = |facts: &mut NetworkFacts| (facts.ipv6_route, facts.ipv6_addresses) = (false, Vec::new());
    assert_eq!(network(&|facts, settings| (off(facts), only_v4(settings)).0), []);
    let wanted = |facts: &mut NetworkFacts, settings: &mut Settings| {
        (facts.has_ipv6, settings.announce.udp_listen) = (false, only("[::]:6969"));
    };
    assert_eq!(network(&wanted), [(Check::Ipv6, Error)]);
    // The default listeners tolerate a missing address family.
    assert_eq!(network(&|facts, _| facts.has_ipv6 = false), []);
}

#[test]
fn reports_key_certificate_and_disk_problems() {
    use Severity::{Error, Warning};
    const DAY: i64 = 24 * 3600;
    const GIB: u64 = 1 << 30;
    let files = |change: &dyn Fn(&mut FileFacts)| {
        let certificate = |kind| Certificate { path: "c.pem".into(), remaining_seconds: 300 * DAY, kind };
        let mut facts = FileFacts {
            private: vec![PrivateFile { path: "node.key".into(), mode: 0o640, enforced: true }],
            certificates: vec![certificate(CertificateKind::Node), certificate(CertificateKind::Https)],
            broken: Vec::new(),
            data_dir: Some(DataDirFacts {
                path: "/data".into(),
                unwritable: None,
                disk: Some((50 * GIB, 100 * GIB)),
                snapshots: GIB,
            }),
        };
        change(&mut facts);
        found(|report| facts.check(&Settings::default(), report))
    };
    assert_eq!(files(&|_| ()), []);
    assert_eq!(files(&|it| it.private[0].mode = 0o644), [(Check::Keys, Error)]);
    let https_key =
        |it: &mut FileFacts| it.private[0] = PrivateFile { mode: 0o604, enforced: false, path: "key.pem".into() };
    assert_eq!(files(&https_key), [(Check::Keys, Warning)]);
    for (days, severity) in [(29, Warning), (6, Error), (-1, Error)] {
        assert_eq!(
            files(&|it| it.certificates[0].remaining_seconds = days * DAY),
            [(Check::Certificates, severity)],
            "{days}"
        );
        assert_eq!(
            files(&|it| it.certificates[1].remaining_seconds = days * DAY),
            [(Check::Certificates, severity)],
            "{days}"
        );
    }
    assert_eq!(files(&|it| it.broken.push("cannot read x".into())), [(Check::Keys, Error)]);
    // A warning must not mask an error.
    let both = |it: &mut FileFacts| {
        it.certificates[1].remaining_seconds = 25 * DAY;
        it.broken.push("cannot read tls.key_file".into());
    };
    assert_eq!(files(&both), [(Check::Keys, Error), (Check::Certificates, Warning)]);
    let dir = |change: &dyn Fn(&mut DataDirFacts)| files(&|it| it.data_dir.iter_mut().for_each(change));
    assert_eq!(dir(&|it| it.unwritable = Some("read-only".into())), [(Check::DataDirectory, Error)]);
    assert_eq!(dir(&|it| it.disk = Some((GIB, 100 * GIB))), [(Check::DataDirectory, Error)], "no room for one more");
    assert_eq!(dir(&|it| it.disk = Some((3 * GIB, 10 * GIB))), [(Check::DataDirectory, Warning)], "room for two more");
    assert_eq!(dir(&|it| it.disk = Some((4 * GIB, 100 * GIB))), [(Check::DataDirectory, Warning)], "4 % free");
}

#[test]
fn reports_unusable_key_directory_once() {
    let dir = tempfile::tempdir().unwrap();
    pki::ensure(dir.path(), &["eu-1".into()]).unwrap();
    let mut settings = Settings::default();
    settings.cluster.keys_dir = Some(dir.path().join("eu-1"));
    let mut files = |node: &str| {
        settings.node.id = node.into();
        found(|report| FileFacts::gather(&settings).check(&settings, report))
    };
    assert_eq!(files("eu-1"), []);
    assert_eq!(files("eu-2"), [(Check::Keys, Severity::Error)], "the directory of another node");
    fs::set_permissions(dir.path().join("eu-1/node.key"), Permissions::from_mode(0o644)).unwrap();
    assert_eq!(files("eu-1"), [(Check::Keys, Severity::Error)], "an exposed key");
}

fn node(name: &str, version: &str, change: impl FnOnce(&mut serde_json::Value)) -> NodeFacts {
    let mut all = json!({
        "info": { "version": version, "snapshots": { "last": { "age_seconds": 40 }, "errors": 0 } },
        "status": {
            "node": name, "region": "eu", "conflict": null, "limits_reached": [],
            "clocks": [{ "node": "eu-9", "skew_seconds": 0.1, "rejected": false }],
        },
    });
    change(&mut all);
    let [info, status] = ["info", "status"].map(|part| all[part].clone());
    NodeFacts {
        readiness: Default::default(),
        info: serde_json::from_value(info).unwrap(),
        status: serde_json::from_value(status).unwrap(),
    }
}

#[test]
fn reports_cluster_problems() {
    use Severity::{Error, Warning};
    let cluster = |local: NodeFacts, others: Vec<NodeFacts>| {
        let facts = ClusterFacts { local: Some(local), others, ..ClusterFacts::default() };
        found(|report| facts.check(30, report))
    };
    let plain = |name: &str| node(name, "1.0.0", |_| ());
    assert_eq!(cluster(plain("eu-1"), vec![plain("eu-2")]), []);
    assert_eq!(cluster(plain("eu-1"), vec![node("eu-2", "1.1.0", |_| ())]), [(Check::Versions, Warning)]);
    let conflict = node("eu-2", "1.0.0", |it| it["status"]["conflict"] = json!("eu-1 has other settings"));
    assert_eq!(cluster(plain("eu-1"), vec![conflict]), [(Check::Settings, Error)]);
    for (skew, severity) in [(-1.5, Warning), (45.0, Error)] {
        let off = node("eu-1", "1.0.0", |it| it["status"]["clocks"][0]["skew_seconds"] = json!(skew));
        assert_eq!(cluster(off, vec![plain("eu-2")]), [(Check::Clock, severity)], "{skew}");
    }
    let old = node("eu-1", "1.0.0", |it| it["info"]["snapshots"]["last"]["age_seconds"] = json!(151));
    assert_eq!(cluster(old, Vec::new()), [(Check::Snapshot, Error)]);
    let none =
        |errors: u64| node("eu-1", "1.0.0", |it| it["info"]["snapshots"] = json!({ "last": null, "errors": errors }));
    assert_eq!(cluster(none(0), Vec::new()), []);
    assert_eq!(cluster(none(3), Vec::new()), [(Check::Snapshot, Error)]);

    let mut report = Report::default();
    let unreachable = ClusterFacts { local_error: "connection refused".into(), ..ClusterFacts::default() };
    unreachable.check(30, &mut report);
    assert!(
        report.findings.is_empty() && report.text().contains("snapshot    connection refused"),
        "{}",
        report.text()
    );
}

#[test]
fn reports_unreachable_ports() {
    let attempt = |external, error: Option<&str>| Attempt {
        transport: Transport::Udp,
        addr: "192.0.2.1:6969".parse().unwrap(),
        external,
        error: error.map(Into::into),
    };
    assert_eq!(found(|report| ports::check(&[attempt(false, None)], report)), []);
    let severity = |external| found(|report| ports::check(&[attempt(external, Some("refused"))], report));
    assert_eq!(severity(false), [(Check::Ports, Severity::Error)]);
    assert_eq!(severity(true), [(Check::Ports, Severity::Warning)]);
}

#[test]
fn excluded_checks_are_listed_as_skipped() {
    let mut report = Report::default();
    report.warning(Check::Clock, "it drifts".into(), "bad", "fix it".into());
    report.error(Check::Mtu, "it is small".into(), "bad", "fix it".into());
    report.finish(&[Check::Mtu]);
    assert_eq!((report.errors(), report.findings.len()), (0, 1));
    assert_eq!(
        report.text(),
        "warning  clock: it drifts.\n         effect: bad\n         action: fix it\n\n\
         Not checked:\n  mtu  excluded by --skip\n"
    );
}
