//! OTLP export as hosted backends need it, and its failures.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tidings_testkit::canary::Canary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;

use super::observer::{self, Seen};
use super::{Fault, run};
use crate::private::{passkey, target};

type Environment = Vec<(&'static str, &'static str)>;

/// A running `otlp_receiver.py`.
struct Receiver {
    _process: Process,
    dir: TempDir,
    grpc_port: String,
    http_port: String,
}

impl Receiver {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        for (certificate, key) in [("cert.pem", "key.pem"), ("other.pem", "other.key")] {
            let pair = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
            fs::write(dir.path().join(certificate), pair.cert.pem()).unwrap();
            fs::write(dir.path().join(key), pair.signing_key.serialize_pem()).unwrap();
        }
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/diagnosis/otlp_receiver.py");
        let mut child = Command::new("otlp_python").arg(script).arg(dir.path()).stdout(Stdio::piped()).spawn().unwrap();
        let ports = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (grpc_port, http_port) = ports.split_once(' ').unwrap();
        let process = Process::adopt("the receiver", child, tempfile::tempfile().unwrap());
        Self { grpc_port: grpc_port.into(), http_port: http_port.into(), _process: process, dir }
    }

    /// Returns the variables that a hosted backend would tell its users to set. `ca` is a file of the receiver.
    fn environment(&self, protocol: &'static str, ca: &str) -> Environment {
        let port = if protocol == "grpc" { &self.grpc_port } else { &self.http_port };
        vec![
            ("OTEL_EXPORTER_OTLP_ENDPOINT", format!("https://127.0.0.1:{port}").leak()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20s3cret"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", self.dir.path().join(ca).display().to_string().leak()),
            ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ]
    }

    fn spans(&self) -> String {
        fs::read_to_string(self.dir.path().join("spans")).unwrap_or_default()
    }
}

#[test]
#[ignore = "needs otlp_python"]
fn one_trace_crosses_two_nodes_without_secrets() {
    for (protocol, name) in [("grpc", "grpc"), ("http/protobuf", "http")] {
        let receiver = Receiver::start();
        let mut cluster = Cluster::private(Network::loopback(), &[], &["telemetry.sample_ratio=1"]);
        cluster.environment = receiver.environment(protocol, "cert.pem");
        cluster.launch("eu-1", &[]);
        cluster.launch("eu-2", &[]);
        cluster.wait_ready();
        cluster.populate("eu-1", 1, 1);
        cluster.wait_for_access("eu-2", &passkey(1), 1);

        let canary = Canary { address: Ipv4Addr::new(127, 91, 173, 219).into(), peer_id: *b"-qB5000-0123456789ab" };
        let passkeys = [passkey(1), "c4n4ry".repeat(6)[..32].to_owned()];
        for node in ["eu-1", "eu-2"] {
            for passkey in &passkeys {
                let in_query = format!("/announce?passkey={passkey}&ip={}", canary.address);
                for target in
                    [target(passkey, 1, ""), format!("/{passkey}/announce"), in_query, format!("/scrape/{passkey}")]
                {
                    http::get_from(canary.address, cluster.announce(node), &target);
                }
            }
        }
        // A node exports its last spans when it stops.
        for node in ["eu-1", "eu-2"] {
            cluster.stop(node);
        }
        let spans = receiver.spans();
        let traces = |node: &str, span: &str| -> BTreeSet<&str> {
            let prefix = format!("{name} {node} ");
            spans.lines().filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix(span)).collect()
        };
        let crosses = |from, to| !traces(from, " announce").is_disjoint(&traces(to, " partition.announce"));
        assert!(crosses("eu-1", "eu-2") || crosses("eu-2", "eu-1"), "{spans}");
        let raw = fs::read(receiver.dir.path().join("raw")).unwrap();
        assert_eq!(canary.find_in(&raw), [""; 0]);
        let text = String::from_utf8_lossy(&raw);
        assert!(text.contains("user.hash") && text.contains("wrong_credential"));
        assert!(!passkeys.iter().any(|passkey| text.contains(passkey)) && !text.contains("user1"));
    }
}

#[test]
#[ignore = "needs otlp_python"]
fn failing_export_is_only_a_warning() {
    let receiver = Receiver::start();
    let dead = Receiver::start();
    let with = |protocol, variable| [receiver.environment(protocol, "cert.pem"), vec![variable]].concat();
    let cases: [(&str, Environment, &str); 8] = [
        ("wrong certificate, gRPC", receiver.environment("grpc", "other.pem"), "certificate"),
        ("wrong certificate, HTTP", receiver.environment("http/protobuf", "other.pem"), "certificate"),
        ("wrong token, gRPC", with("grpc", ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=x")), "Unauthenticated"),
        ("wrong token, HTTP", with("http/protobuf", ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=x")), "401"),
        ("dead receiver, gRPC", with("grpc", dead.environment("grpc", "")[0]), "refused"),
        ("dead receiver, HTTP", with("http/protobuf", dead.environment("http/protobuf", "")[0]), "refused"),
        ("missing CA file", receiver.environment("grpc", "missing.pem"), "missing.pem"),
        ("invalid endpoint", with("grpc", ("OTEL_EXPORTER_OTLP_ENDPOINT", "ftp://collector")), "invalid OTLP endpoint"),
    ];
    drop(dead);
    for (name, environment, cause) in cases {
        let mut cluster = Cluster::new(Network::loopback(), &["telemetry.sample_ratio=1", "cluster.seeds=[]"]);
        cluster.environment = environment;
        cluster.launch("eu-1", &[]);
        cluster.wait_ready();
        let mut fault = Fault::planted(name);
        assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 20), [Seen::Served; 20]);
        fault.is_named(&cluster, "eu-1", "status", &["warning: trace_export (eu-1)", cause]);
        assert_eq!(run(&cluster, "eu-1", "status").0, 0);
        assert!(!cluster.log("eu-1").contains("s3cret"));
        fault.blames_only(&cluster, "eu-1", &["eu-1"]);
    }
    assert_eq!(receiver.spans(), "");
}
