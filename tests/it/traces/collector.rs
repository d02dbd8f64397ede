//! A failing collector must not delay announces or shutdown, nor affect the traces in memory.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use std::{io, thread};

use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::binary::command;
use tidings_testkit::collector::Receiver;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::FAST_EXPORT;

/// An hour, so that an announce or a shutdown that waits for an export hangs.
const EXPORT_TIMEOUT: (&str, &str) = ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000");

fn start(endpoint: &str) -> TrackerProcess {
    let settings = ["announce.threads=1".to_owned(), "telemetry.sample_ratio=1".into(), endpoint.to_owned()];
    let variables =
        [FAST_EXPORT[0], EXPORT_TIMEOUT, ("OTEL_BSP_MAX_QUEUE_SIZE", "256"), ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "64")];
    TrackerProcess::start_with(None, &settings, &variables)
}

fn announce_all(client: &Client, count: u16) {
    for port in 1..=count {
        client.announce(&leecher(port));
    }
}

fn dropped(tracker: &TrackerProcess) -> f64 {
    let metrics = tracker.metrics();
    ["queue_full", "failed"].map(|why| metrics.sum("tidings_trace_spans_total", &[why])).iter().sum()
}

#[test]
fn absent_collector_drops_spans_without_blocking() {
    let unused = free_tcp_addr();
    let tracker = start(&format!("telemetry.otlp_endpoint=\"http://{unused}\""));
    let client = Client::new(tracker.udp[0]);
    announce_all(&client, 300);
    wait_until("drops to be counted", || dropped(&tracker) > 0.0);
    assert_eq!(tracker.metrics().sum("tidings_trace_spans_total", &["exported"]), 0.0);
    assert!(tracker.terminate().success());
}

#[test]
fn hung_collector_blocks_neither_announces_nor_shutdown() {
    let receiver = Receiver::silent();
    let tracker = start(&receiver.setting());
    let client = Client::new(tracker.udp[0]);
    announce_all(&client, 300);
    // More spans than the queue has room for.
    wait_until("drops to be counted", || tracker.metrics().sum("tidings_trace_spans_total", &["queue_full"]) > 0.0);
    assert!(tracker.terminate().success());
}

#[test]
fn killed_collector_does_not_block_announces() {
    let mut receiver = Receiver::start();
    let tracker = start(&receiver.setting());
    let client = Client::new(tracker.udp[0]);
    announce_all(&client, 20);
    wait_until("spans to arrive", || !receiver.spans().is_empty());
    receiver.kill();
    announce_all(&client, 300);
    wait_until("drops to be counted", || dropped(&tracker) > 0.0);
    assert!(tracker.metrics().sum("tidings_trace_spans_total", &["exported"]) > 0.0);
    assert!(tracker.terminate().success());
}

/// Runs `tidings trace announce`, which fails unless the node has the trace.
fn trace_announce(tracker: &TrackerProcess) {
    command(None).args(["trace", "announce", &"5a".repeat(20), &format!("--admin={}", tracker.admin)]).succeed();
}

#[test]
fn hung_collector_is_reported_and_leaves_local_traces_alone() {
    let receiver = Receiver::silent();
    let tracker = start(&receiver.setting());
    announce_all(&Client::new(tracker.udp[0]), 300);
    wait_until("the condition is raised", || http::get(tracker.admin, "/metrics").text().contains("\"trace_export\""));
    trace_announce(&tracker);
}

#[test]
fn no_sampler_keeps_a_probe_from_being_traced() {
    for sampler in ["traceidratio", "always_off"] {
        let variables = [("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", "0")];
        trace_announce(&TrackerProcess::start_with(None, &[], &variables));
    }
}

/// Returns the address of a relay to `collector` whose first connection stays open, but carries nothing.
fn relay_with_dead_connection(collector: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        let _dead = listener.accept();
        for node in listener.incoming().flatten() {
            let upstream = TcpStream::connect(collector).unwrap();
            for (from, to) in [(&node, &upstream), (&upstream, &node)] {
                let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    addr
}

#[test]
fn export_replaces_a_connection_that_has_gone_silent() {
    let receiver = Receiver::start();
    let endpoint = format!("telemetry.otlp_endpoint=\"http://{}\"", relay_with_dead_connection(receiver.addr));
    let variables = [FAST_EXPORT[0], ("OTEL_EXPORTER_OTLP_TIMEOUT", "1000")];
    let tracker = TrackerProcess::start_with(None, &[endpoint, "telemetry.sample_ratio=1".into()], &variables);
    let client = Client::new(tracker.udp[0]);
    wait_until("spans arrive", || {
        announce_all(&client, 1);
        !receiver.spans().is_empty()
    });
    assert!(!receiver.spans()[0].node.is_empty(), "the new connection lacks the resource");
}

#[test]
fn rejected_spans_count_as_failed() {
    let receiver = Receiver::rejecting();
    let tracker = start(&receiver.setting());
    announce_all(&Client::new(tracker.udp[0]), 5);
    wait_until("drops to be counted", || dropped(&tracker) > 0.0);
    assert_eq!(tracker.metrics().sum("tidings_trace_spans_total", &["exported"]), 0.0);
}

/// Answers one request over OTLP/HTTP, and returns its body.
fn answer(listener: &TcpListener, head: &str) -> Vec<u8> {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let lines: Vec<_> = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let mut body =
        vec![0; lines.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap().parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    write!(stream.get_mut(), "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").unwrap();
    body
}

#[test]
fn batch_waits_for_as_long_as_the_collector_asks() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("telemetry.otlp_endpoint=\"http://{}/v1/traces\"", listener.local_addr().unwrap());
    // The pause outlasts the timeout.
    let variables =
        [FAST_EXPORT[0], ("OTEL_EXPORTER_OTLP_TIMEOUT", "3000"), ("OTEL_RESOURCE_ATTRIBUTES", "team=a%20b")];
    let tracker = TrackerProcess::start_with(None, &[endpoint, "telemetry.sample_ratio=1".into()], &variables);
    let client = Client::new(tracker.udp[0]);
    announce_all(&client, 5);
    let began = SystemClock::start();
    let refused = answer(&listener, "429 Too Many Requests\r\nretry-after: 4");
    announce_all(&client, 5);
    assert_eq!(answer(&listener, "200 OK"), refused);
    assert!(began.uptime().since_start() >= Duration::from_secs(4));
    assert!(String::from_utf8_lossy(&refused).contains("a b"));
    assert_eq!(dropped(&tracker), 0.0);
}
