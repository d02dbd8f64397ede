//! A failing collector must not delay announces or shutdown.

use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::FAST_EXPORT;
use super::receiver::Receiver;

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
