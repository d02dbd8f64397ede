//! Malformed requests alongside a well-behaved client.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_testkit::figures::choose;
use tidings_testkit::{hostile, traffic};

use super::harness::{HASH, Tracker, context, options};

#[test]
#[ignore = "slow"]
fn malformed_requests_do_not_affect_others() {
    const ATTACKERS: u64 = 4;
    let mut options = options();
    options.max_connections = 256;
    let tracker = Tracker::with(context(options));
    let quota = &AtomicU64::new(choose(10_000, 100_000));
    let addr = tracker.addr;
    let mut client = tracker.connect();
    let announce = || assert!(client.get(&format!("/announce?info_hash={HASH}&port=6881&left=0")).int("complete") >= 1);
    traffic::beside(Duration::ZERO, [announce], || {
        traffic::concurrently(0..ATTACKERS, |seed| hostile::http::attack(addr, seed, quota))
    });
    assert_eq!(tracker.get("/").status, 200);
    assert_eq!(tracker.context.metrics.connection_panics.load(Relaxed), 0);
}
