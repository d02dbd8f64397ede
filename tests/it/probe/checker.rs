//! The edge agents' health checker against a real node.

use std::time::Duration;

use serde_json::Value;
use tidings_common::clock::SystemClock;
use tidings_probe::{CheckError, Checker};
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

/// Starts a node with id `a` and returns its UDP and HTTP URLs.
fn start(max_peers: usize) -> (TrackerProcess, [String; 2]) {
    let settings = ["node.id=a".into(), "announce.threads=1".into(), format!("limits.max_peers={max_peers}")];
    let tracker = TrackerProcess::start(&settings);
    let urls = [format!("udp://{}", tracker.udp[0]), format!("http://{}/announce", tracker.http[0])];
    (tracker, urls)
}

async fn check(node: &str, urls: &[&str]) -> Result<(), CheckError> {
    let targets = urls.iter().map(|url| url.parse().unwrap()).collect();
    Checker::new(targets, Duration::from_secs(5), rand::make_rng()).unwrap().check(node, &SystemClock::start()).await
}

#[tokio::test]
async fn full_tracker_is_healthy() {
    let (_tracker, [udp, http]) = start(1);
    // The first check leaves a tombstone, which fills the tracker.
    for url in [&udp, &udp, &http] {
        assert_eq!(check("a", &[url]).await, Ok(()));
    }
}

#[tokio::test]
async fn response_from_other_node_fails() {
    let (_tracker, urls) = start(0);
    for url in &urls {
        assert_eq!(check("b", &[url]).await, Err(CheckError::WrongNode { actual: "a".into(), expected: "b".into() }));
    }
}

#[tokio::test]
async fn stops_peers_when_another_url_fails() {
    let (tracker, [udp, _]) = start(0);
    // Nothing listens on port 1.
    let error = check("a", &[&udp, "http://127.0.0.1:1/announce"]).await.unwrap_err();
    assert!(error.to_string().contains("unreachable"), "{error}");
    wait_until("the peer is stopped", || {
        let node: Value = serde_json::from_str(&http::get(tracker.admin, "/api/v1/node").text()).unwrap();
        node["peers"]["ipv4"]["stopped"] == 1
    });
}
