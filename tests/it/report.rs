//! `tidings report` and the timeline on one node.

use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::Value;
use tidings_testkit::clock::now_millis;
use tidings_testkit::cluster::elements;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::wait::{assert_converges, wait_until};

use crate::operator::Operator;

fn report(operator: &Operator) -> Value {
    serde_json::from_str(&operator.succeed("report --json")).unwrap()
}

fn lines(report: &Value, kind: &str, fields: &[&str]) -> Vec<String> {
    let line =
        |entry: &Value| fields.iter().map(|field| entry[field].as_str().unwrap_or("-")).collect::<Vec<_>>().join("|");
    elements(&report["timeline"]).filter(|entry| entry["kind"] == kind).map(line).collect()
}

#[test]
fn each_command_is_one_entry_that_outlasts_a_stop_and_a_crash() {
    let operator = Operator::new();
    let node = operator.start(&[]);
    let hashes: String = (0..70_000).map(|number| format!("{number:040x}\n")).collect();
    std::fs::write(operator.path("list"), hashes).unwrap();
    operator.succeed("acl import denied-torrents list --by ann --reason notice");
    operator.succeed("acl add blocked-networks 198.51.100.0/24 --reason flood");
    operator.succeed("acl add blocked-networks 203.0.113.0/24 --reason trial --dry-run");
    operator.succeed("config set announce.interval=20m rate_limit.exempt_networks=[\"198.51.100.7/32\"]");
    operator.succeed("cluster emergency start --for 10m --reason flood");
    assert!(node.terminate().success());
    let stopped_at = now_millis();
    let node = operator.start(&[]);
    // The log shows a row before its write is complete. The node puts the time into this file only afterwards.
    let alive = operator.path("tidings/timeline/alive");
    let alive_at = || u64::from_le_bytes(std::fs::read(&alive).unwrap().try_into().unwrap());
    wait_until("the start is stored", || alive_at() > stopped_at);
    node.kill();
    let node = operator.start(&[]);

    let events = ["node_started", "member_stopped", "node_started", "node_crashed", "node_started"].map(String::from);
    assert_converges("events", events.to_vec(), || lines(&report(&operator), "event", &["name"]));
    let found = report(&operator);
    let changes = lines(&found, "change", &["name", "subject", "author", "reason"]);
    let commands: Vec<_> = changes.iter().filter(|line| !line.starts_with("setup_changed")).collect();
    assert_eq!(commands.len(), 4, "{changes:#?}");
    assert_eq!(commands[0], "acl import|the list denied-torrents|ann|notice");
    assert_eq!(commands[1], "acl add|the list blocked-networks|operator|flood");
    assert!(
        commands[2].starts_with("config set|announce.interval, rate_limit.exempt_networks|operator"),
        "{commands:?}"
    );
    assert_eq!(commands[3], "cluster emergency start|emergency mode|operator|flood");
    let text = found.to_string();
    assert!(text.contains("70000 added") && text.contains("30m to 20m") && !text.contains("198.51.100"), "{text}");
    assert!(found["availability"][0]["ratio"].is_null(), "nothing has probed it: {text}");
    assert!(operator.succeed("status").contains("the list denied-torrents: 70000 added"));

    for path in ["/api/v1/report", "/api/v1/events", "/api/v1/nodes", "/console/events"] {
        let text = http::get(node.admin, path).text();
        assert!(
            text.contains("70000 added") && !text.contains("notice") && !text.contains("\"ann\""),
            "{path}: {text}"
        );
    }
    assert_eq!(http::get(node.admin, "/console/events?authors").status, 401);
}

#[test]
fn reason_stays_text_and_a_wrong_period_is_explained() {
    let operator = Operator::new();
    let _node = operator.start(&[]);
    operator.command("acl add blocked-clients agent:Bad --reason").arg("a|b <img> [x](y) _z_ node_down").succeed();
    let text = operator.succeed("report --since 1h");
    assert!(text.contains(r"operator: a\|b \<img\> \[x\](y) \_z\_ node_down |"), "{text}");
    assert!(!operator.succeed("report --since 2020-01-01 --until 2020-02-01").contains("acl add"));
    let (code, text) = operator.command("report --since yesterday").outcome();
    assert!(code == 2 && text.contains("expected an age"), "{text}");
    let (code, text) = operator.command("report --since 1h --until 2h").outcome();
    assert!(code != 0 && text.contains("ends before it begins"), "{text}");
}

#[test]
fn listed_urls_are_measured_without_becoming_clients() {
    for mode in ["acl.mode=off", "acl.mode=allow", "private.enabled=true"] {
        let operator = Operator::new();
        let node = operator.start(&[mode, "telemetry.sample_ratio=1"]);
        operator.succeed(&format!("config set slo.probe_urls=udp://{},http://{}/announce", node.udp[0], node.http[0]));
        let ratios =
            || elements(&report(&operator)["availability"]).map(|row| row["ratio"].as_f64()).collect::<Vec<_>>();
        assert_converges(mode, vec![Some(1.0); 3], ratios);
        wait_until("loss is sampled", || http::get(node.admin, "/metrics").text().contains("tidings_url_loss_ratio{"));
        let metrics = node.metrics();
        assert_eq!(metrics.sum("tidings_availability_ratio", &["url=\"any\"", "window=\"30d\""]), 1.0);
        assert_eq!(
            metrics.sum("tidings_requests_total", &[]),
            metrics.sum("tidings_requests_total", &["action=\"other\""])
        );
        assert_eq!(metrics.swarm_totals(), [0.0; 3], "{mode}");
        let traces = operator.succeed("trace --json");
        assert!(!traces.contains("\"announce\"") && !traces.contains("\"scrape\""), "{mode}: {traces}");
        assert_eq!(operator.succeed("status --clients --json").trim(), "[]", "{mode}");
    }
}

#[test]
fn stranger_is_reported_and_left_alone() {
    let other = Operator::new();
    let tracker = other.start(&["node.id=other"]);
    let website = TcpListener::bind("127.0.0.1:0").unwrap();
    let site = website.local_addr().unwrap();
    let visits = Arc::new(AtomicUsize::new(0));
    let counter = visits.clone();
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in website.incoming().flatten() {
            counter.fetch_add(1, Relaxed);
            let _ = std::io::Read::read(&mut stream, &mut [0; 2048]);
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
            open.push(stream);
        }
    });
    let operator = Operator::new();
    let _node = operator.start(&[]);
    operator.succeed(&format!("config set slo.probe_urls=udp://{},http://{site}", tracker.udp[0]));
    assert_converges("warnings", 2, || {
        let status: Value = serde_json::from_str(&operator.succeed("status --json")).unwrap();
        elements(&status["conditions"]).filter(|it| it["name"] == "url_unverified").count()
    });
    // A URL that is measured gets a request every second, and a failing one every other.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!((tracker.metrics().sum("tidings_requests_total", &[]), visits.load(Relaxed)), (2.0, 1));
    assert!(elements(&report(&operator)["availability"]).all(|row| row["ratio"].is_null()));
}
