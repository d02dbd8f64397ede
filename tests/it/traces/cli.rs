//! `tidings trace`, which reads the nodes' trace buffers without a collector.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Output};

use opentelemetry_proto::tonic::trace::v1::TracesData;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, NO_HEDGING};
use tidings_testkit::collector::{ExportedSpan, Receiver, text};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::FAST_EXPORT;
use super::tree::{self, check_private_text};

const PROBES: &str = "telemetry.trusted_probes=[\"127.0.0.0/8\"]";

/// Builds a `tidings trace` command against a node's admin API.
fn command(cluster: &Cluster, node: &str, args: &[&str]) -> Command {
    let mut command = cluster.network.command("eu", &binary());
    command.arg("trace").args(args).args(["--admin", &cluster.admin(node).to_string()]);
    command
}

fn output(cluster: &Cluster, node: &str, args: &[&str]) -> (Output, String) {
    let output = command(cluster, node, args).output().unwrap();
    let text = String::from_utf8(output.stdout.clone()).unwrap() + &String::from_utf8_lossy(&output.stderr);
    (output, text)
}

fn stdout(cluster: &Cluster, node: &str, args: &[&str]) -> String {
    let (output, text) = output(cluster, node, args);
    assert!(output.status.success(), "{args:?}: {text}");
    text
}

/// Whether a waterfall has a row for this span on this node.
fn has_row(waterfall: &str, span: &str, node: &str) -> bool {
    waterfall.lines().any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some(span) && words.next() == Some(node)
    })
}

/// Announces at eu-1 until eu-2 owns a swarm, and returns the trace id and the waterfall.
fn forwarded(cluster: &Cluster, node: &str, more: &[&str]) -> (String, String) {
    let at = format!("udp://{}", cluster.announce("eu-1"));
    for number in 0..50u8 {
        let hash = hex::encode([number; 20]);
        let args = [&["announce", &hash, "--at", &at, "--wait", "30s"], more].concat();
        let text = stdout(cluster, node, &args);
        if has_row(&text, "partition.announce", "eu-2") {
            let id = text.lines().find_map(|line| line.strip_prefix("Trace ")?.split(',').next()).unwrap().to_owned();
            return (id, text);
        }
    }
    panic!("eu-1 owns all partitions");
}

#[test]
#[ignore = "slow"]
fn waterfall_combines_spans_from_three_nodes() {
    // With one replica per region and these weights, eu-1 forwards nearly everything to eu-2.
    let mut cluster = Cluster::new(
        Network::loopback(),
        &["cluster.replicas_per_region=1", "telemetry.slow_threshold=100ms", NO_HEDGING, PROBES],
    );
    cluster.start_node("eu-1");
    cluster.start_node_with("eu-2", &["cluster.weight=100".to_owned()]);
    cluster.start_node("us-1");
    cluster.wait_ready();

    let file = cluster.dir.path().join("trace.json");
    // Any node collects the spans of all nodes.
    let (id, waterfall) = forwarded(&cluster, "us-1", &["--linked", "--export", file.to_str().unwrap()]);
    println!("{waterfall}");
    for (span, node) in [
        ("announce", "eu-1"),
        ("tidings.Rpc/Announces", "eu-1"),
        ("tidings.Rpc/Announces", "eu-2"),
        ("partition.announce", "eu-2"),
        ("replicate", "eu-2"),
        ("partition.merge", "us-1"),
    ] {
        assert!(has_row(&waterfall, span, node), "no {span} of {node} in\n{waterfall}");
    }
    assert!(waterfall.contains(" replicate, with a link to partition.announce of eu-2"), "{waterfall}");
    assert!(!waterfall.contains("No response from"), "{waterfall}");
    check_export(&fs::read_to_string(&file).unwrap(), &id);
    check_api(&cluster, &id);

    // The same trace later, as JSON.
    wait_until("spans of all nodes", || {
        let (_, text) = output(&cluster, "eu-2", &[&id, "--json"]);
        let Ok(json) = serde_json::from_str::<Value>(&text) else { return false };
        let spans = json["spans"].as_array().unwrap().iter();
        let names: BTreeSet<_> = spans.map(|span| span["node"].to_string()).collect();
        names.len() == 3
    });
    let line = wait_for("the trace is listed under the receiving node", || {
        let listed = stdout(&cluster, "us-1", &["--limit", "1000"]);
        listed.lines().find(|line| line.contains(&id) && line.contains("eu-1")).map(str::to_owned)
    });
    assert!(line.contains("probe"), "{line}");
    let (missing, text) = output(&cluster, "us-1", &["00000000000000000000000000000001"]);
    assert!(missing.status.code() == Some(1) && text.contains("trace not found"), "{text}");

    check_slow(&mut cluster);

    // A partial trace is still shown when a node is down.
    cluster.signal("us-1", Signal::KILL);
    let rest = stdout(&cluster, "eu-1", &[&id]);
    assert!(has_row(&rest, "partition.announce", "eu-2") && rest.contains("No response from us-1"), "{rest}");
    let (none, text) = output(&cluster, "us-1", &[]);
    assert!(none.status.code() == Some(1) && text.contains("cannot reach the node"), "{text}");
}

/// Pauses the owner and checks that the resulting slow announce is listed.
fn check_slow(cluster: &mut Cluster) {
    let mut follow = command(cluster, "eu-1", &["--slow", "--failed", "--follow", "--json"]);
    let output = cluster.dir.path().join("followed");
    let mut follow = follow.stdout(File::create(&output).unwrap()).spawn().unwrap();
    let client = Client::new(cluster.announce("eu-1"));
    cluster.signal("eu-2", Signal::STOP);
    // eu-2 owns most swarms, but may still answer for a moment after the signal.
    let mut number = 0u8;
    wait_until("a slow announce", || {
        number = number.wrapping_add(1);
        client.announce(&Announce { info_hash: [number; 20], ..leecher(4001) });
        cluster.get("eu-1", "/api/v1/traces?slow&failed").unwrap().contains("\"announce\"")
    });
    cluster.signal("eu-2", Signal::CONT);
    let line: Value = wait_for("the line of a slow announce", || {
        let text = fs::read_to_string(&output).unwrap();
        serde_json::from_str(text.split_once('\n')?.0).ok()
    });
    follow.kill().unwrap();
    follow.wait().unwrap();
    assert!(line["root"] == "announce" && (line["reason"] == "slow" || line["reason"] == "failed"), "{line}");
    wait_until("eu-2 is back", || cluster.is_ready("eu-1") && cluster.is_ready("eu-2"));
    wait_until("all nodes list it", || {
        stdout(cluster, "us-1", &["--slow", "--failed"]).contains(line["id"].as_str().unwrap())
    });
}

/// Checks that the export is valid OTLP JSON and contains the whole trace.
fn check_export(file: &str, id: &str) {
    check_private_text(file);
    let data: TracesData = serde_json::from_str(file).unwrap();
    let mut spans = Vec::new();
    for of_resource in data.resource_spans {
        let resource = of_resource.resource.unwrap();
        assert_eq!(text(&resource.attributes, "service.name").unwrap(), "tidings");
        let node = text(&resource.attributes, "service.instance.id").unwrap();
        for span in of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            spans.push(ExportedSpan { node: node.clone(), resource: resource.clone(), span });
        }
    }
    let trace: Vec<_> = spans.iter().filter(|seen| hex::encode(&seen.span.trace_id) == id).cloned().collect();
    let root = tree::find(&trace, "announce", SpanKind::Server);
    tree::check(&trace, &[]);
    assert_eq!(root.node, "eu-1");
    assert_eq!(root.attribute("tidings.source").unwrap(), "remote");
    assert_eq!(root.attribute("tidings.num_want").unwrap(), "50");
    let cause = tree::find(&trace, "partition.announce", SpanKind::Internal);
    let batch = tree::find(&spans, "replicate", SpanKind::Internal);
    assert!(batch.span.links.iter().any(|link| link.span_id == cause.span.span_id), "{batch:?}");
    let nodes: BTreeSet<_> = spans.iter().map(|seen| seen.node.as_str()).collect();
    assert_eq!(nodes, BTreeSet::from(["eu-1", "eu-2", "us-1"]));
}

fn check_api(cluster: &Cluster, id: &str) {
    let addr = cluster.admin("eu-1");
    for path in ["/api/v1/traces?limit=1000", &format!("/api/v1/traces/{id}")] {
        let reply = http::get(addr, path);
        assert_eq!(reply.status, 200, "{}", reply.text());
        check_private_text(&reply.text());
        assert!(reply.text().contains(id), "{}", reply.text());
    }
    let one = http::get(addr, "/api/v1/traces?limit=1").json();
    assert_eq!(one["traces"].as_array().unwrap().len(), 1, "{one}");
    for (path, status) in [
        ("/api/v1/traces?limit=0", 400),
        ("/api/v1/traces?fast", 400),
        ("/api/v1/traces/xyz", 400),
        ("/api/v1/traces/00000000000000000000000000000001", 404),
        ("/api/v1/tracesx", 404),
    ] {
        assert_eq!(http::get(addr, path).status, status, "{path}");
    }
}

#[test]
fn collector_receives_the_displayed_trace() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::new(Network::loopback(), &[&receiver.setting(), "telemetry.sample_ratio=0", PROBES]);
    cluster.environment = FAST_EXPORT.to_vec();
    cluster.start_node("eu-1");
    cluster.wait_ready();
    // First over HTTP, then at the node's default announce address.
    let at = format!("http://{}/announce", cluster.announce("eu-1"));
    let hash = "ab".repeat(20);
    for args in [&["--at", &at][..], &[]] {
        let args = [&["announce", hash.as_str()], args].concat();
        let waterfall = stdout(&cluster, "eu-1", &args);
        assert!(has_row(&waterfall, "partition.announce", "eu-1"), "{waterfall}");
        let id = waterfall.lines().find_map(|line| line.strip_prefix("Trace ")?.split(',').next()).unwrap();
        let arrived = || receiver.trace(&hex::decode(id).unwrap());
        let spans = wait_for("the collector's copy", || Some(arrived()).filter(|spans| spans.len() >= 5));
        tree::check(&spans, &[]);
        assert_eq!(spans.iter().filter(|seen| seen.span.name == "announce").count(), 1, "{waterfall}");
        // The latency histogram has the trace as an exemplar.
        let admin = cluster.admin("eu-1");
        let metrics = http::get_with(admin, "/metrics", "accept: application/openmetrics-text\r\n").text();
        assert!(metrics.contains(&format!("# {{trace_id=\"{id}\"}} ")), "{id}: {metrics}");
    }
}

#[test]
fn errors_name_the_relevant_setting() {
    let mut cluster = Cluster::new(Network::loopback(), &["telemetry.trusted_probes=[]"]);
    cluster.start_node("eu-1");
    cluster.start_node_with("eu-2", &["telemetry.trace_buffer_size=0B".to_owned()]);
    cluster.wait_ready();
    let hash = "ab".repeat(20);
    let (failed, text) = output(&cluster, "eu-1", &["announce", &hash, "--wait", "200ms"]);
    assert!(failed.status.code() == Some(1) && text.contains("telemetry.trusted_probes"), "{text}");
    let listed = stdout(&cluster, "eu-1", &[]);
    assert!(listed.contains("Trace retention is disabled on eu-2: telemetry.trace_buffer_size is 0"), "{listed}");
    for wrong in [&["xyz"][..], &["announce", "xyz"], &["--export", "file"], &["announce", &hash, "--slow"]] {
        let (failed, text) = output(&cluster, "eu-1", wrong);
        assert_eq!(failed.status.code(), Some(2), "{wrong:?}: {text}");
    }
}
