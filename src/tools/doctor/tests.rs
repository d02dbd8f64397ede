//! Runs each check on synthetic facts.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use tidings_api::Condition;
use tidings_common::format;
use tidings_config::Settings;
use tidings_pki as pki;
use tidings_telemetry::trace::Transport;

use super::cluster::{ClusterFacts, NodeFacts};
use super::conntrack::Conntrack;
use super::files::{Certificate, CertificateKind, DataDirFacts, FileFacts, PrivateFile};
use super::host::HostFacts;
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
        conntrack: Some(Conntrack { entries: 10, max: 1000, rules: Some(String::new()) }),
        synchronised: Some(true),
    }
}

fn host(change: impl FnOnce(&mut HostFacts)) -> Vec<(Check, Severity)> {
    let mut facts = healthy_host();
    change(&mut facts);
    found(|report| {
        facts.check(&Settings::default(), report);
        facts.check_descriptors(&Settings::default(), report);
    })
}

#[test]
fn reports_host_resource_problems() {
    use Severity::{Error, Warning};
    assert_eq!(host(|_| ()), []);
    assert_eq!(host(|it| it.receive_buffer = Some(4 << 20)), [(Check::ReceiveBuffer, Warning)]);
    assert_eq!(host(|it| it.receive_buffer = Some(212_992)), [(Check::ReceiveBuffer, Error)]);
    assert_eq!(host(|it| it.descriptors = Some(1024)), [(Check::Descriptors, Warning)]);
    assert_eq!(host(|it| it.synchronised = Some(false)), [(Check::Clock, Warning)]);
    let conntrack = |entries, rules: Option<&[&str]>| {
        host(|it| it.conntrack = Some(Conntrack { entries, max: 1000, rules: rules.map(|rules| rules.join("\n")) }))
    };
    let stateful = "-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT";
    let dnat = "-A PREROUTING -p udp --dport 80 -j REDIRECT --to-ports 6969";
    let requests = "-A PREROUTING -p udp --dport 6969 -j NOTRACK";
    let replies = "-A OUTPUT -p udp --sport 6969 -j NOTRACK";
    assert_eq!(conntrack(10, Some(&[stateful])), [(Check::Conntrack, Warning)]);
    assert_eq!(conntrack(10, Some(&[stateful, requests, replies])), []);
    assert_eq!(conntrack(700, Some(&[stateful, requests, replies])), [(Check::Conntrack, Warning)]);
    assert_eq!(conntrack(950, None), [(Check::Conntrack, Error)]);
    assert_eq!(conntrack(10, Some(&[stateful, dnat])), [], "an exemption would break the translation");
    assert_eq!(conntrack(10, Some(&[dnat, replies])), [(Check::Conntrack, Error)]);
    // Unknown values produce no findings.
    assert_eq!(found(|report| HostFacts::default().check(&Settings::default(), report)), []);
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
            newer: Vec::new(),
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
    let dir = |change: &dyn Fn(&mut DataDirFacts)| {
        files(&|it| {
            for dir in it.data_dir.iter_mut() {
                change(dir);
            }
        })
    };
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

#[test]
fn reports_directories_of_a_newer_release() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::default();
    let authority = tempfile::tempdir().unwrap();
    settings.node.data_dir = Some(dir.path().to_owned());
    settings.cluster.authority_dir = Some(authority.path().to_owned());
    let findings_at = |version: u16| {
        for dir in [&dir, &authority] {
            fs::write(dir.path().join(format!("format-version.{version}")), "").unwrap();
        }
        let mut facts = FileFacts::gather(&settings);
        // The test must also pass on a nearly full disk.
        facts.data_dir.as_mut().unwrap().disk = None;
        found(|report| facts.check(&settings, report))
    };
    assert_eq!(findings_at(format::VERSION), []);
    assert_eq!(findings_at(format::VERSION + 1), [(Check::DataDirectory, Severity::Error); 2]);
}

#[test]
fn presents_each_condition_once() {
    let node = |id: &str| {
        let condition = Condition {
            name: "store_full".into(),
            severity: Severity::Error,
            subject: "eu-3".into(),
            cause: "it is full".into(),
            runbook: "https://example.org/#store_full".into(),
            reported_by: "eu-3".into(),
            unready: false,
            caused_by: None,
        };
        NodeFacts { id: id.into(), conditions: vec![condition], readiness: Default::default() }
    };
    let text = |facts: ClusterFacts| {
        let mut report = Report::default();
        facts.check(&mut report);
        report.text()
    };
    assert_eq!(
        text(ClusterFacts { local: Some(node("eu-1")), others: vec![node("eu-2")], ..ClusterFacts::default() }),
        "error    health: store_full (eu-3): it is full.\n         action: see https://example.org/#store_full\n"
    );
    let unreachable = text(ClusterFacts { local_error: "connection refused".into(), ..ClusterFacts::default() });
    assert!(unreachable.contains("health     connection refused"), "{unreachable}");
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
