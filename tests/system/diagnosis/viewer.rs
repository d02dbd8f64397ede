//! The OpenTelemetry guide with otel-tui, which contains the receivers of the OpenTelemetry Collector.
//!
//! Each test has a network namespace of its own, because the default endpoint has a fixed port.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const PROTOCOL: &str = "OTEL_EXPORTER_OTLP_PROTOCOL";

struct Viewer {
    _process: Process,
    dir: TempDir,
}

impl Viewer {
    fn start(http_port: u16) -> Self {
        let dir = TempDir::new().unwrap();
        // It needs a terminal, and would outlive the program that provides it.
        let line = format!(
            "stty rows 40 cols 200; exec setpriv --pdeathsig KILL otel-tui --host 127.0.0.1 --http {http_port}"
        );
        let mut script = Command::new("script");
        script.args(["--quiet", "--flush", "--command", &line]).arg(dir.path().join("screen"));
        script.env("TERM", "xterm").env("SHELL", "/bin/sh").stdin(Stdio::null());
        let process = Process::spawn(script);
        for port in [4317, http_port] {
            process.wait_until("the viewer listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        }
        Self { _process: process, dir }
    }

    fn shows(&self, text: &str) -> bool {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("screen")).unwrap()).contains(text)
    }
}

/// Starts a node, and has it trace an announce.
fn announce_with(variables: &[(&str, &str)]) -> TrackerProcess {
    let variables = [variables, &[("OTEL_BSP_SCHEDULE_DELAY", "100")]].concat();
    let node = TrackerProcess::start_with(None, &["telemetry.sample_ratio=1".into()], &variables);
    Client::new(node.udp[0]).announce(&leecher(1));
    node
}

#[test]
#[ignore = "needs root, ip, otel-tui, script, setpriv"]
fn standard_variables_reach_the_viewer() {
    for (http_port, variables) in [
        (4318, &[(EXPORTER, "otlp")][..]),
        (8080, &[(EXPORTER, "OTLP"), (PROTOCOL, "GRPC")]),
        (8080, &[(ENDPOINT, "http://127.0.0.1:8080")]),
        (8080, &[(ENDPOINT, "http://127.0.0.1:4317")]),
    ] {
        Namespace::with_loopback().enter(|| {
            let viewer = Viewer::start(http_port);
            let node = announce_with(variables);
            wait_until(&format!("the viewer shows the announce, with {variables:?}"), || viewer.shows("announce"));
            let admin = format!("--admin={}", node.admin);
            let shown = command(None).args(["config", "show", "telemetry.otlp_endpoint", &admin]).succeed();
            assert!(shown.contains(variables[0].0), "{shown}");
        });
    }
}

#[test]
#[ignore = "needs root, ip, otel-tui, script, setpriv"]
fn nothing_is_exported_unless_it_is_asked_for() {
    Namespace::with_loopback().enter(|| {
        let viewer = Viewer::start(4318);
        let endpoint = (ENDPOINT, "http://127.0.0.1:4318");
        for variables in [&[][..], &[(PROTOCOL, "http/protobuf")], &[endpoint, (EXPORTER, "NONE")]] {
            // A node exports its last spans when it stops.
            assert!(announce_with(&[variables, &[("OTEL_SERVICE_NAME", "unwanted")]].concat()).terminate().success());
        }
        let _node = announce_with(&[endpoint, ("OTEL_SERVICE_NAME", "latest")]);
        wait_until("the viewer shows the last node", || viewer.shows("latest"));
        assert!(!viewer.shows("unwanted"));
    });
}

#[test]
#[ignore = "needs root, ip, otel-tui, script, setpriv"]
fn export_with_the_wrong_protocol_names_it() {
    Namespace::with_loopback().enter(|| {
        let _viewer = Viewer::start(8080);
        let node = announce_with(&[(ENDPOINT, "http://127.0.0.1:8080"), (PROTOCOL, "grpc")]);
        let status = || command(None).args(["status", &format!("--admin={}", node.admin)]).outcome().1;
        wait_until("the status names the protocol", || status().contains(":8080 over grpc"));
    });
}

/// otel-tui takes no settings file, but the collector's receiver has the settings and the scraper of Prometheus.
#[test]
#[ignore = "needs root, ip, prometheus"]
fn scrape_job_of_the_guide_reads_the_metrics() {
    let guide = include_str!("../../../docs/guide/tracing.md");
    let (_, rest) = guide.split_once("  prometheus:\n    config:\n").unwrap();
    let (job, _) = rest.split_once("\n\n").unwrap();
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let host = Namespace::with_loopback();
    host.ip(&["address", "add", "10.0.1.2/32", "dev", "lo"]);
    host.enter(|| {
        let token = format!("admin.token_file={}", path("tidings.token"));
        let node = TrackerProcess::start(&["admin.listen=10.0.1.2:7070".into(), token]);
        assert_eq!(node.admin.to_string(), "10.0.1.2:7070");
        fs::write(path("job.yml"), job.replace("/etc/otelcol/", &path(""))).unwrap();
        let mut prometheus = Command::new("prometheus");
        prometheus.current_dir(dir.path()).args(["--config.file=job.yml", "--storage.tsdb.path=data"]);
        prometheus.arg("--web.listen-address=127.0.0.1:9090");
        let prometheus = Process::spawn(prometheus);
        let api = "127.0.0.1:9090".parse().unwrap();
        prometheus.wait_until("Prometheus listens", || TcpStream::connect(api).is_ok());
        let names = || http::get(api, "/api/v1/label/__name__/values").text();
        prometheus.wait_until("it has the metrics", || names().contains("tidings_requests_total"));
    });
}
