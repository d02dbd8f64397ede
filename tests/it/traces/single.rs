//! Head sampling, tail sampling and trusted probes on a single node.

use std::net::UdpSocket;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind::Server;
use rustix::process::Signal;
use tidings_testkit::collector::Receiver;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::udp_proxy::{PROXY_IP, forwarder};
use tidings_testkit::wait::wait_for;

use super::probe::{self, Caller};
use super::{FAST_EXPORT, tree};

/// The spans of an announce, by name.
const NAMES: [&str; 5] = ["admit", "announce", "partition.announce", "reply", "route"];

fn start(receiver: &Receiver, settings: &[&str]) -> TrackerProcess {
    let more = ["announce.threads=1".to_owned(), receiver.setting()];
    let settings: Vec<String> = settings.iter().map(|setting| (*setting).to_owned()).chain(more).collect();
    TrackerProcess::start_with(None, &settings, &FAST_EXPORT)
}

#[test]
fn only_trusted_probes_can_force_tracing() {
    let receiver = Receiver::start();
    let probes = "telemetry.trusted_probes=[\"::1/128\", \"192.0.2.0/24\"]";
    let tracker = start(&receiver, &["telemetry.sample_ratio=0", "telemetry.slow_threshold=60s", probes]);
    let foreign = Client::new(tracker.udp[0]);
    let trusted = Client::new(tracker.udp[1]);
    for _ in 0..20 {
        probe::udp(&foreign, &leecher(1001), &Caller::new());
        probe::http(tracker.http[0], &leecher(2), &Caller::new());
        trusted.announce(&leecher(3));
    }
    let [by_udp, by_http] = [Caller::new(), Caller::new()];
    probe::udp(&trusted, &leecher(3), &by_udp);
    probe::http(tracker.http[1], &leecher(4), &by_http);
    for (caller, transport) in [(by_udp, "udp"), (by_http, "tcp")] {
        let spans = receiver.wait_for_trace(&caller.trace, NAMES.len());
        tree::check(&spans, &caller.span);
        assert_eq!(tree::find(&spans, "announce", Server).attribute("network.transport").unwrap(), transport);
        assert_eq!(tree::find(&spans, "announce", Server).attribute("network.type").unwrap(), "ipv6");
        assert!(tree::names(&spans) == NAMES, "{}", tree::waterfall(&spans));
    }
    assert_eq!(receiver.spans().iter().filter(|seen| seen.span.name == "announce").count(), 2);
    assert!(tracker.terminate().success());
}

#[test]
fn first_announce_is_traced_by_default_and_names_its_owner() {
    let receiver = Receiver::start();
    let tracker = start(&receiver, &["node.id=eu-1"]);
    Client::new(tracker.udp[0]).announce(&leecher(1001));
    let root = receiver.wait_for_span("announce");
    assert_eq!(root.attribute("tidings.owner").unwrap(), "eu-1");
}

#[test]
fn full_sampling_traces_every_announce() {
    let receiver = Receiver::start();
    let tracker = start(&receiver, &["telemetry.sample_ratio=1"]);
    let clients = [Client::new(tracker.udp[0]), Client::new(tracker.udp[1])];
    for port in 1001..=1050 {
        for client in clients.iter() {
            client.announce(&leecher(port));
        }
    }
    let roots = wait_for("a hundred traces", || {
        let spans = receiver.spans();
        let roots: Vec<_> = spans.into_iter().filter(|seen| seen.span.name == "announce").collect();
        (roots.len() == 100).then_some(roots)
    });
    for root in roots {
        let spans = receiver.wait_for_trace(&root.span.trace_id, NAMES.len());
        tree::check(&spans, &[]);
        assert_eq!(tree::names(&spans), NAMES);
    }
    assert!(tracker.terminate().success());
}

/// Datagrams that wait at a paused node arrive as one batch, which exceeds the owner's limit.
#[test]
fn shed_announces_are_tail_sampled() {
    let receiver = Receiver::start();
    let tracker = start(&receiver, &["telemetry.sample_ratio=0", "limits.max_in_flight=16"]);
    let client = Client::new(tracker.udp[0]);
    tracker.signal(Signal::STOP);
    for port in 1001..=1060 {
        client.socket.send(&leecher(port).bytes(client.id, 1)).unwrap();
    }
    tracker.signal(Signal::CONT);
    let seen = receiver.wait_for_span("announce");
    assert_eq!(seen.attribute("tidings.sampling.reason").unwrap(), "failed");
    assert_eq!(seen.attribute("error.type").unwrap(), "overloaded");
    assert!(tracker.is_alive());
    assert!(tracker.terminate().success());
}

#[test]
fn proxied_announces_are_traced() {
    // No other test binds this IP address, so the port stays free.
    let addr = UdpSocket::bind("127.0.41.1:0").unwrap().local_addr().unwrap();
    let receiver = Receiver::start();
    let listen = format!("announce.udp_proxy_listen=[\"{addr}\"]");
    let proxies = format!("announce.trusted_proxies=[\"{PROXY_IP}/32\"]");
    // Trusts the client's address but not the proxy's.
    let probes = "telemetry.trusted_probes=[\"127.3.0.1/32\"]";
    let tracker = start(&receiver, &[&listen, &proxies, probes, "telemetry.sample_ratio=1"]);
    let client = Client::from_address(forwarder(addr), [127, 3, 0, 1]);

    client.announce(&leecher(1001));
    let sampled = receiver.wait_for_span("announce");
    let caller = Caller::new();
    probe::udp(&client, &leecher(2), &caller);

    for (trace, parent) in [(&sampled.span.trace_id[..], &[][..]), (&caller.trace[..], &caller.span[..])] {
        let spans = receiver.wait_for_trace(trace, NAMES.len());
        tree::check(&spans, parent);
        assert_eq!(tree::names(&spans), NAMES);
        assert_eq!(tree::find(&spans, "announce", Server).attribute("network.transport").unwrap(), "udp");
    }
    assert!(tracker.terminate().success());
}
