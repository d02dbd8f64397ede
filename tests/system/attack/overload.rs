//! An overloaded node answers promptly or not at all.

use std::time::{Duration, Instant};

use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, be32, head, leecher};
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
    crowd.announce_all(64, (0..10 * CAPACITY).map(|_| leecher(1001)));
    let _throttle = throttle(tracker.pid(), (cpu_time() - before).as_secs_f64() / 10.0);

    let served = count("served");
    for _ in 0..3 * CAPACITY {
        crowd.send(&leecher(1001));
    }
    wait_until("the whole burst is served", || count("served") >= served + 3 * CAPACITY);

    let start = Instant::now();
    let mut sent = 0;
    let overload = || {
        while sent < (start.elapsed() * OVERLOAD_FACTOR * CAPACITY).as_secs() {
            crowd.send(&leecher(1001));
            sent += 1;
        }
    };
    traffic::beside(Duration::from_millis(2), [overload], || {
        wait_until("the node drops requests", || count("receive_queue_full") > 0);
        // Most announces are dropped, so each carries the time at which it was sent as its transaction ID.
        observer.socket.set_nonblocking(true).unwrap();
        let millis = || start.elapsed().as_millis() as u32;
        let mut prompt_in_a_row = 0;
        wait_until("replies are prompt", || {
            observer.socket.send(&leecher(2).bytes(observer.id, millis())).unwrap();
            let mut reply = [0; 8];
            while observer.socket.recv(&mut reply).is_ok() {
                prompt_in_a_row = if millis() - be32(&reply[4..]) < 1_000 { prompt_in_a_row + 1 } else { 0 };
            }
            prompt_in_a_row >= 20
        });

        // A connect has the same chance as the announces that fill the queue.
        let mut answered = [0; 2];
        for transaction in 0..2_000 {
            let mut pair = [head(CONNECT_MAGIC, CONNECT, transaction), leecher(2).bytes(observer.id, transaction)];
            pair.rotate_left(transaction as usize % 2);
            for request in pair {
                observer.socket.send(&request).unwrap();
            }
            std::thread::sleep(Duration::from_millis(2));
            let mut reply = [0; 8];
            while observer.socket.recv(&mut reply).is_ok() {
                answered[usize::from(be32(&reply) != CONNECT)] += 1;
            }
        }
        let [connects, announces] = answered;
        assert!(announces > 0 && 4 * connects > 3 * announces, "{connects} connects and {announces} announces");
    });
}
