//! Trace propagation in a six-node cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind::{Client as ClientSpan, Internal, Server};
use rustix::process::Signal;
use tidings_testkit::cluster::private::info_hash;
use tidings_testkit::cluster::{Cluster, NO_HEDGING, SIX_NODES};
use tidings_testkit::collector::{ExportedSpan, Receiver};
use tidings_testkit::network::Network;
use tidings_testkit::promtool;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::probe::{self, Caller};
use super::{FAST_EXPORT, tree};

const ANNOUNCES: &str = "tidings.Rpc/Announces";
const DELTAS: &str = "tidings.Rpc/Deltas";
/// The spans of an announce that another node owns, by name.
const FORWARDED: [&str; 7] = ["admit", "announce", "partition.announce", "reply", "route", ANNOUNCES, ANNOUNCES];

/// Announces with a trace context until another node of the region owns the info hash, and returns that trace.
fn forwarded(receiver: &Receiver, mut announce: impl FnMut([u8; 20], &Caller)) -> (u32, Caller, Vec<ExportedSpan>) {
    for number in 0..50 {
        let caller = Caller::new();
        announce(info_hash(number), &caller);
        let spans = wait_for("the trace of an announce", || {
            let spans = receiver.trace(&caller.trace);
            spans.iter().any(|seen| seen.span.name == "announce").then_some(spans)
        });
        if spans.iter().any(|seen| seen.span.name == ANNOUNCES) {
            // The other node exports its spans itself.
            return (number, caller, receiver.wait_for_trace(&caller.trace, FORWARDED.len()));
        }
    }
    panic!("no announce was forwarded");
}

/// Checks the trace of an announce that eu-1 has received and eu-2 owns.
fn check_announce(spans: &[ExportedSpan], caller: &Caller, transport: &str) {
    tree::check(spans, &caller.span);
    assert_eq!(tree::names(spans), FORWARDED);
    let root = tree::find(spans, "announce", Server);
    let calls = tree::find(spans, ANNOUNCES, ClientSpan);
    let serves = tree::find(spans, ANNOUNCES, Server);
    assert_eq!((root.node.as_str(), calls.node.as_str(), serves.node.as_str()), ("eu-1", "eu-1", "eu-2"));
    assert_eq!(calls.span.parent_span_id, root.span.span_id);
    assert_eq!(serves.span.parent_span_id, calls.span.span_id);
    assert_eq!(tree::find(spans, "partition.announce", Internal).span.parent_span_id, serves.span.span_id);
    assert_eq!(root.attribute("network.transport").unwrap(), transport);
    assert_eq!(root.attribute("tidings.source").unwrap(), "remote");
    assert_eq!(root.attribute("tidings.event").unwrap(), if transport == "udp" { "started" } else { "none" });
    assert_eq!(calls.attribute("server.address").unwrap(), "eu-2");
    assert_eq!(calls.attribute("rpc.system.name").unwrap(), "tidings");
    assert_eq!(calls.attribute("rpc.status_code").unwrap(), "OK");
    assert_eq!(root.attribute("tidings.info_hash.prefix").unwrap().len(), 8);
    let client = root.attribute("client.address").unwrap();
    assert!(client.starts_with("keyed-"), "{client}");
    assert!(spans.iter().all(|seen| seen.attribute("error.type").is_none()), "{}", tree::waterfall(spans));
}

/// Waits until an announce has replicated to both other regions and returns the traces of its batches.
fn replication(receiver: &Receiver, of: &[ExportedSpan]) -> Vec<Vec<ExportedSpan>> {
    let cause = tree::find(of, "partition.announce", Internal);
    let linked = || {
        let links = |seen: &ExportedSpan| {
            let linked = |link: &opentelemetry_proto::tonic::trace::v1::span::Link| {
                link.trace_id == cause.span.trace_id && link.span_id == cause.span.span_id
            };
            seen.span.links.iter().any(linked)
        };
        let roots = receiver.spans().into_iter().filter(|seen| seen.span.name == "replicate" && links(seen));
        let traces: Vec<_> = roots.map(|root| receiver.trace(&root.span.trace_id)).collect();
        let merged = |trace: &Vec<ExportedSpan>| {
            trace.iter().any(|seen| seen.span.name == DELTAS && seen.span.kind == Server as i32)
        };
        let nodes: BTreeSet<_> =
            traces.iter().flatten().map(|seen| seen.node.split('-').next().unwrap().to_owned()).collect();
        (traces.iter().all(merged) && nodes.len() == 3).then_some(traces)
    };
    wait_for("replication to both other regions", linked)
}

#[test]
fn trace_crosses_two_nodes_over_otlp() {
    let receiver = Receiver::start();
    let settings = [
        "cluster.replicas_per_region=1",
        "cluster.request_timeout=2s",
        NO_HEDGING,
        &receiver.setting(),
        "telemetry.trusted_probes=[\"127.0.0.0/8\"]",
    ];
    let mut cluster = Cluster::new(Network::loopback(), &settings);
    cluster.environment = FAST_EXPORT.to_vec();
    cluster.start_nodes(&["eu-1", "eu-2"]);

    let client = Client::new(cluster.announce("eu-1"));
    let (_, caller, spans) = forwarded(&receiver, |info_hash, caller| {
        probe::udp(&client, &Announce { info_hash, ..leecher(4001) }, caller);
    });
    check_announce(&spans, &caller, "udp");
}

#[test]
#[ignore = "needs promtool"]
fn a_forwarded_announce_is_one_trace() {
    let receiver = Receiver::start();
    let endpoint = receiver.setting();
    // With one replica per region, eu-1 has to forward announces that eu-2 owns.
    let settings = [
        "cluster.replicas_per_region=1",
        NO_HEDGING,
        &endpoint,
        "telemetry.sample_ratio=0",
        "telemetry.slow_threshold=100ms",
        "telemetry.trusted_probes=[\"127.0.0.0/8\"]",
    ];
    let mut cluster = Cluster::new(Network::loopback(), &settings);
    cluster.environment = FAST_EXPORT.to_vec();
    cluster.start_nodes(&SIX_NODES);

    let client = Client::new(cluster.announce("eu-1"));
    let (number, caller, spans) = forwarded(&receiver, |info_hash, caller| {
        let announce = Announce { info_hash, ..leecher(4001) };
        assert!(probe::udp(&client, &announce, caller).leechers > 0);
    });
    println!("{}", tree::waterfall(&spans));
    promtool::check(&cluster.get("eu-1", "/metrics").unwrap());
    check_announce(&spans, &caller, "udp");
    let prefix = hex::encode(&info_hash(number)[..4]);
    assert_eq!(tree::find(&spans, "announce", Server).attribute("tidings.info_hash.prefix").unwrap(), prefix);

    let batches = replication(&receiver, &spans);
    let mut nodes: BTreeSet<String> = spans.iter().map(|seen| seen.node.clone()).collect();
    for batch in &batches {
        println!("{}", tree::waterfall(batch));
        tree::check(batch, &[]);
        assert_eq!(tree::names(batch), ["partition.merge", "replicate", DELTAS, DELTAS]);
        assert_ne!(batch[0].span.trace_id, caller.trace, "a batch has a trace of its own");
        assert_eq!(tree::find(batch, "replicate", Internal).attribute("tidings.cross_region").unwrap(), "true");
        nodes.extend(batch.iter().map(|seen| seen.node.clone()));
    }
    assert!(nodes.len() >= 3, "{nodes:?}");

    let (number, caller, spans) = forwarded(&receiver, |info_hash, caller| {
        let body = probe::http(cluster.announce("eu-1"), &Announce { info_hash, ..leecher(4002) }, caller);
        assert!(body.windows(8).any(|window| window == b"8:interv"), "{}", body.escape_ascii());
    });
    check_announce(&spans, &caller, "tcp");
    assert!(!replication(&receiver, &spans).is_empty());

    // Pausing the owner makes an attempt of an unsampled announce fail, which triggers tail sampling.
    let prefix = hex::encode(&info_hash(number)[..4]);
    let is_slow = |seen: &ExportedSpan| {
        (seen.node.as_str(), seen.span.name.as_str()) == ("eu-1", "announce")
            && seen.attribute("tidings.sampling.reason").as_deref() == Some("failed")
            && seen.attribute("tidings.info_hash.prefix").as_ref() == Some(&prefix)
    };
    let announce = Announce { info_hash: info_hash(number), ..leecher(4003) };
    let slow = wait_for("the trace of a slow announce", || {
        cluster.signal("eu-2", Signal::STOP);
        client.announce(&announce);
        cluster.signal("eu-2", Signal::CONT);
        // The signal may land after eu-2 has replied. Spans are exported in order, so a later trace acts as a barrier.
        let later = Caller::new();
        probe::udp(&client, &announce, &later);
        wait_until("a later trace", || receiver.trace(&later.trace).iter().any(|seen| seen.span.name == "announce"));
        receiver.spans().into_iter().find(is_slow)
    });
    assert!(slow.duration() >= Duration::from_millis(100), "{slow:?}");
    let spans =
        wait_for("its other spans", || Some(receiver.trace(&slow.span.trace_id)).filter(|spans| spans.len() >= 3));
    tree::check(&spans, &[]);

    // The start of the cluster is traced as well.
    for name in ["cluster.membership", "cluster.placement"] {
        wait_until(&format!("{name} of all six nodes"), || {
            let spans = receiver.spans().into_iter().filter(|seen| seen.span.name == name);
            spans.map(|seen| seen.node).collect::<BTreeSet<_>>().len() == 6
        });
    }
    for span in receiver.spans().iter() {
        tree::check_private(span);
    }
}
