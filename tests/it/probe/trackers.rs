//! Probes of real nodes: every transport and address family.

use std::path::Path;

use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{self, Client, SCRAPE};
use tidings_testkit::wait::wait_until;

use super::{ProbeOutput, probe};

fn settings(region: &str) -> Vec<String> {
    vec!["node.id=probed-1".into(), format!("node.region={region}"), "announce.threads=1".into()]
}

/// Asserts that all phases passed and were served by `probed-1`.
fn assert_node(probed: &ProbeOutput, region: &str) {
    probed.assert_success();
    let json = probed.json();
    let target = &json["targets"][0];
    assert_eq!(target["nodes"], serde_json::json!([{"node": "probed-1", "region": region}]), "{json:#}");
    assert_eq!(target["warnings"], serde_json::json!([]), "{json:#}");
    let phases = target["phases"].as_array().unwrap().iter().map(|phase| phase["phase"].as_str().unwrap());
    let phases: Vec<_> = phases.collect();
    assert_eq!(phases, ["connect", "announce", "re-announce", "scrape", "stopped"]);
}

#[test]
fn passes_on_all_transports_and_families() {
    let tracker = TrackerProcess::start(&settings("eu"));
    for addr in &tracker.udp {
        let probed = probe(&format!("--json --target udp://{addr}"));
        assert_node(&probed, "eu");
        assert_eq!(probed.json()["targets"][0]["seen_as"], addr.ip().to_string());
    }
    for addr in &tracker.http {
        assert_node(&probe(&format!("--json --target http://{addr}")), "eu");
        assert_node(&probe(&format!("--json --target http://{addr}/announce?key=1")), "eu");
    }
    // `-4` selects among the addresses of a host name.
    let port = tracker.udp[0].port();
    let probed = probe(&format!("--json -4 --target udp://localhost:{port}"));
    probed.assert_success();
    assert_eq!(probed.json()["targets"][0]["address"], format!("127.0.0.1:{port}"));
    // The gauge lags until the partition owners publish their totals.
    wait_until("all peers have stopped", || tracker.metrics().sum("tidings_peers", &[]) == 0.0);
    assert_eq!(tracker.metrics().sum("tidings_requests_total", &["reason=\"malformed\""]), 0.0);
    assert!(tracker.terminate().success());
}

#[test]
fn discovers_the_listeners_of_a_node() {
    for (setting, summary, note) in [
        ("announce.threads=1", "all 4 targets passed", "re-announce"),
        ("acl.mode=allow", "all 4 targets passed", "allow list"),
        ("announce.trusted_proxies=[\"127.0.0.0/8\"]", "all 3 targets passed", "announce.trusted_proxies"),
    ] {
        let tracker = TrackerProcess::start(&[setting.to_owned()]);
        let ProbeOutput { code, out, err } = probe(&format!("--admin {}", tracker.admin));
        assert!(code == Some(0) && out.contains(summary) && out.contains(note), "{out}{err}");
    }
}

#[test]
fn transports_share_peers_within_family() {
    let tracker = TrackerProcess::start(&settings("eu"));
    let targets: Vec<_> = tracker.udp.iter().map(|addr| format!("--target udp://{addr}")).collect();
    let more: Vec<_> = tracker.http.iter().map(|addr| format!("--target http://{addr}")).collect();
    let probed = probe(&format!("--json {} {}", targets.join(" "), more.join(" ")));
    probed.assert_success();
    let json = probed.json();
    let pairs = json["replication"].as_array().unwrap();
    assert_eq!(pairs.len(), 4, "two families of two targets each: {json:#}");
}

#[test]
fn https_honors_trust_options() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let certificate = |name: &str| {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        std::fs::write(Path::new(&file(name)), pair.cert.pem()).unwrap();
        pair.signing_key.serialize_pem()
    };
    std::fs::write(file("key.pem"), certificate("cert.pem")).unwrap();
    certificate("other.pem");
    let tls = [format!("tls.cert_file={}", file("cert.pem")), format!("tls.key_file={}", file("key.pem"))];
    let tracker = TrackerProcess::start(&[&settings("eu")[..], &tls].concat());
    let port = tracker.http[0].port();
    for host in ["localhost", "127.0.0.1"] {
        let target = format!("--json -4 --target https://{host}:{port}/announce");
        let probed = probe(&format!("{target} --ca {}", file("cert.pem")));
        probed.assert_success();
        assert_eq!(probed.json()["targets"][0]["nodes"][0]["node"], "probed-1");
        probe(&format!("{target} --insecure")).assert_success();
        probe(&format!("{target} --ca {}", file("other.pem"))).assert_failed("connect", "tls");
    }
    // SSL_CERT_FILE replaces the system roots.
    let target = format!("--json --target https://127.0.0.1:{port}");
    let mut command = super::command(&target);
    super::finished(command.env("SSL_CERT_FILE", file("cert.pem")).output().unwrap()).assert_success();
    // Plain HTTP is not TLS.
    let plain = TrackerProcess::start(&settings("eu"));
    probe(&format!("--json --insecure --target https://{}", plain.http[0])).assert_failed("connect", "tls");
}

#[test]
fn node_identifies_itself_only_on_request() {
    let tracker = TrackerProcess::start(&settings("ap-south"));
    assert_node(&probe(&format!("--json --target udp://{}", tracker.udp[0])), "ap-south");
    let head = |lines: &str| http::get_with(tracker.http[0], "/announce?info_hash=x", lines).head;
    let named = head("X-Tidings-Probe: 1\r\n");
    assert!(named.contains("\r\nx-tidings-node: probed-1"), "{named}");
    assert!(named.contains("\r\nx-tidings-region: ap-south"), "{named}");
    for lines in ["", "X-Tidings-Probe: 0\r\n"] {
        assert!(!head(lines).contains("x-tidings-"), "{}", head(lines));
    }

    // Over UDP this requires a valid connection ID, like any scrape.
    let client = Client::new(tracker.udp[0]);
    let question = |id| [&udp_client::head(id, SCRAPE, 0x0102_0304)[..], b"tidings which node 1"].concat();
    let scrape = |id| client.request(&question(id)).unwrap();
    assert_eq!(scrape(client.id), b"\0\0\0\x03\x01\x02\x03\x04node=probed-1 region=ap-south");
    let refused = scrape(0x0101_0101_0101_0101);
    assert!(refused.starts_with(b"\0\0\0\x03\x01\x02\x03\x04connection id"), "{}", refused.escape_ascii());
    assert!(refused.len() <= 36, "amplification toward an unverified address");
}
