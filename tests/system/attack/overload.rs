//! An overloaded node answers promptly or not at all.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{Announce, Client, STOPPED, leecher};
use tidings_testkit::wait::wait_until;

use super::throttle::{serving_cpu_time, throttle};

/// Announces per second that the node is throttled to. Its receive buffer holds many seconds of them.
const CAPACITY: u32 = 1_500;
const OVERLOAD_FACTOR: u32 = 3;

/// Only root is sure to get the whole receive buffer.
#[test]
#[ignore = "needs root"]
fn burst_is_served_and_standing_queue_is_shed() {
    let tracker = TrackerProcess::start(&["announce.threads=1".to_owned()]);
    let crowd = Client::new(tracker.udp[0]);
    let observer = Client::new(tracker.udp[0]);
    let count = |reason| tracker.metrics().sum("tidings_requests_total", &[reason]) as u32;
    let cpu_time = serving_cpu_time(tracker.pid());
    let before = cpu_time();
    crowd.announce_all(64, (0..10 * CAPACITY).map(|_| leecher(1)));
    let _throttle = throttle(tracker.pid(), (cpu_time() - before).as_secs_f64() / 10.0);

    let served = count("served");
    for _ in 0..3 * CAPACITY {
        crowd.send(&leecher(1));
    }
    wait_until("the whole burst is served", || count("served") >= served + 3 * CAPACITY);

    let start = Instant::now();
    let mut sent = 0;
    let overload = || {
        while sent < (start.elapsed() * OVERLOAD_FACTOR * CAPACITY).as_secs() {
            crowd.send(&leecher(1));
            sent += 1;
        }
    };
    traffic::beside(Duration::from_millis(2), [overload], || {
        wait_until("the node drops requests", || count("receive_queue_full") > 0);
        sleep(Duration::from_secs(8));
        // Stops are never shed, so each shows the length of the queue.
        let mut delays = [(); 9].map(|()| {
            let sent = Instant::now();
            observer.announce(&Announce { event: STOPPED, ..leecher(2) });
            sent.elapsed()
        });
        delays.sort();
        assert!(delays[delays.len() / 2] < Duration::from_secs(1), "{delays:?}");
    });
}
