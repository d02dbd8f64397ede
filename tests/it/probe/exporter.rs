//! The Prometheus exporter, `tidings probe --listen`.

use std::net::SocketAddr;

use tidings_testkit::metrics::Metrics;
use tidings_testkit::process::Process;
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, promtool, tls};

use super::command;
use super::udp_responder::UdpResponder;

/// A running prober; killed when dropped.
struct Prober {
    _process: Process,
    addr: SocketAddr,
}

impl Prober {
    fn start(args: &str) -> Self {
        let addr = free_tcp_addr();
        let process = Process::spawn(command(&format!("--listen {addr} --vantage here {args}")));
        process.wait_until("the prober listens", || http::is_ok(addr, "/healthz"));
        Self { _process: process, addr }
    }

    /// Requests `/probe` and returns the metrics.
    fn probe(&self, module: &str, target: &str) -> String {
        let reply = http::get(self.addr, &format!("/probe?module={module}&target={target}"));
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.text()
    }
}

fn settings() -> Vec<String> {
    ["node.id=eu-1", "node.region=eu", "announce.threads=1"].map(str::to_owned).into()
}

/// The value of a metric of the only target.
fn value(text: &str, name: &str, labels: &[&str]) -> f64 {
    Metrics::parse(text).sum(name, labels)
}

#[test]
fn modules_run_their_phases() {
    let tracker = TrackerProcess::start(&settings());
    let udp = format!("udp://{}", tracker.udp[0]);
    let http = format!("http://{}/announce", tracker.http[0]);
    let prober = Prober::start("");
    let phases = |text: &str| {
        let phases = text.lines().filter(|line| line.starts_with("tidings_probe_phase_duration_seconds{"));
        phases
            .map(|line| line.split("phase=\"").nth(1).unwrap().split('"').next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };

    let text = prober.probe("udp_announce", &udp);
    assert_eq!(value(&text, "tidings_probe_success", &["vantage=\"here\"", "module=\"udp_announce\""]), 1.0, "{text}");
    assert_eq!(value(&text, "tidings_probe_node_info", &["node=\"eu-1\"", "region=\"eu\""]), 1.0, "{text}");
    assert_eq!(phases(&text), ["announce", "connect", "re-announce", "scrape", "stopped"]);
    assert!(!text.contains("tidings_probe_failure"), "{text}");

    let text = prober.probe("http_announce", &http);
    assert_eq!(value(&text, "tidings_probe_success", &["module=\"http_announce\""]), 1.0, "{text}");
    for target in [&udp, &http] {
        let text = prober.probe("scrape", target);
        assert_eq!(value(&text, "tidings_probe_success", &["module=\"scrape\""]), 1.0, "{text}");
        assert_eq!(phases(&text), ["announce", "connect", "scrape", "stopped"]);
    }
    let text = prober.probe("replication", &format!("{udp},{http}"));
    assert_eq!(value(&text, "tidings_probe_success", &["module=\"replication\""]), 1.0, "{text}");
    assert!(phases(&text).contains(&"replication".to_owned()), "{text}");

    // localhost resolves to one or two addresses, and each is probed separately.
    let text = prober.probe("dns", &format!("udp://localhost:{}", tracker.udp[0].port()));
    let addresses = value(&text, "tidings_probe_addresses", &[]);
    assert!(addresses >= 1.0, "{text}");
    assert_eq!(value(&text, "tidings_probe_address_success", &["address=\"127.0.0.1\""]), 1.0, "{text}");
    assert_eq!(text.matches("tidings_probe_address_success{").count() as f64, addresses, "{text}");
}

#[test]
fn exports_failures_and_rejects_invalid_queries() {
    let prober = Prober::start("");
    let unused = free_tcp_addr();
    let text = prober.probe("http_announce", &format!("http://{unused}/announce"));
    assert_eq!(value(&text, "tidings_probe_success", &[]), 0.0, "{text}");
    assert_eq!(value(&text, "tidings_probe_failure", &["reason=\"unreachable\""]), 1.0, "{text}");

    for (query, message) in [
        ("", "missing target parameter"),
        ("?target=udp://h:1&module=icmp", "unknown module \"icmp\"; expected one of udp_announce"),
        ("?target=http://h&module=udp_announce", "requires one udp:// target"),
        ("?target=udp://h:1&module=replication", "requires two comma-separated targets"),
        ("?target=udp%3A%2F%2Fh&module=scrape", "the port is missing"),
    ] {
        let reply = http::get(prober.addr, &format!("/probe{query}"));
        assert_eq!(reply.status, 400, "{query}");
        assert!(reply.text().contains(message), "{query}: {}", reply.text());
    }
    assert_eq!(http::get(prober.addr, "/").status, 404);
    assert_eq!(http::send(prober.addr, "POST /probe", "content-length: 0\r\n").unwrap().status, 405);
}

#[test]
fn closed_trackers_pass() {
    let prober = Prober::start("");
    let dir = tempfile::tempdir().unwrap();
    let private = vec!["private.enabled=true".to_owned(), format!("node.data_dir={:?}", dir.path())];
    for closed in [vec!["acl.mode=allow".to_owned()], private] {
        let tracker = TrackerProcess::start(&[settings(), closed].concat());
        let udp = format!("udp://{}", tracker.udp[0]);
        let http = format!("http://{}/announce", tracker.http[0]);
        for (module, target) in [("udp_announce", &udp), ("http_announce", &http)] {
            let text = prober.probe(module, target);
            assert_eq!(value(&text, "tidings_probe_success", &[]), 1.0, "{text}");
        }
        let text = prober.probe("replication", &format!("{udp},{http}"));
        assert_eq!(value(&text, "tidings_probe_success", &[]), 0.0, "{text}");
    }
}

#[test]
fn exports_loss() {
    let responder = UdpResponder::losing(4);
    let text = Prober::start("--slow 2s").probe("udp_announce", &responder.url());
    assert_eq!(value(&text, "tidings_probe_loss_ratio", &[]), 0.25, "{text}");
    assert!(value(&text, "tidings_probe_retransmissions", &[]) >= 1.0, "{text}");
    assert_eq!(value(&text, "tidings_probe_failure", &["reason=\"loss\""]), 1.0, "{text}");
    assert_eq!(value(&text, "tidings_probe_success", &[]), 0.0, "{text}");
}

#[test]
fn probes_configured_targets_periodically() {
    let tracker = TrackerProcess::start(&settings());
    let target = format!("udp://{}", tracker.udp[0]);
    let prober = Prober::start(&format!("--interval 1s --target {target}"));
    let metrics = || Metrics::parse(&http::get(prober.addr, "/metrics").text());
    wait_until("two rounds pass", || metrics().sum("tidings_probe_rounds_total", &["outcome=\"passed\""]) >= 2.0);
    assert_eq!(metrics().sum("tidings_probe_success", &[]), 1.0);
}

#[test]
fn exports_certificate_expiry() {
    let dir = tempfile::tempdir().unwrap();
    tls::write_certificate(dir.path(), "127.0.0.1", 2100);
    let tracker = TrackerProcess::start(&[&settings()[..], &tls::settings(dir.path())].concat());
    let prober = Prober::start(&format!("--ca {}", dir.path().join("cert.pem").display()));
    for module in ["certificate", "https_announce"] {
        let text = prober.probe(module, &format!("https://{}", tracker.http[0]));
        assert_eq!(value(&text, "tidings_probe_success", &[]), 1.0, "{text}");
        assert_eq!(value(&text, "tidings_probe_certificate_expiry_timestamp_seconds", &[]), 4_102_531_200.0, "{text}");
    }

    // An expired certificate fails the handshake, but its expiry is still exported.
    tls::write_certificate(dir.path(), "127.0.0.1", 2020);
    wait_until("the expired certificate is served", || {
        let text = prober.probe("certificate", &format!("https://{}", tracker.http[0]));
        value(&text, "tidings_probe_certificate_expiry_timestamp_seconds", &[]) == 1_577_923_200.0
            && value(&text, "tidings_probe_success", &[]) == 0.0
            && value(&text, "tidings_probe_failure", &["reason=\"tls\""]) == 1.0
    });
}

#[test]
#[ignore = "needs promtool"]
fn metrics_pass_promtool() {
    let tracker = TrackerProcess::start(&settings());
    let target = format!("udp://{}", tracker.udp[0]);
    let prober = Prober::start(&format!("--target {target}"));
    promtool::check(&prober.probe("udp_announce", &target));
    let metrics = || http::get(prober.addr, "/metrics").text();
    wait_until("a round completes", || metrics().contains("tidings_probe_rounds_total{"));
    promtool::check(&metrics());
}
