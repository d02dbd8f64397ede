//! Requests that do not wait for their replies, and clients that do not either.

use std::ops::RangeInclusive;
use std::time::Duration;

use socket2::SockRef;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_testkit::http::Connection;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::harness::{HASH, Tracker, context, options};

fn target(number: u16) -> String {
    let port = 1000 + number;
    format!("/announce?info_hash={HASH}&port={port}&left=1")
}

/// `rest` ends the query.
fn announces(numbers: RangeInclusive<u16>, rest: &str) -> String {
    numbers.map(|number| format!("GET {}{rest} HTTP/1.1\r\nhost: a\r\n\r\n", target(number))).collect()
}

fn reset(client: Connection) {
    SockRef::from(&client.stream).set_linger(Some(Duration::ZERO)).unwrap();
}

#[track_caller]
fn assert_peers(tracker: &Tracker, expected: i64) {
    let stop = format!("{}&event=stopped", target(60_000));
    assert_converges("the peers", expected, || tracker.get(&stop).int("incomplete"));
}

/// libtorrent 2.2 pipelines every `stopped` at shutdown, and closes its connections without waiting
/// (<https://github.com/arvidn/libtorrent/pull/8538>).
#[test]
fn trap_39_pipelined_announces_take_effect_in_order() {
    let mut proxied = options();
    proxied.proxies.trusted = vec!["127.0.0.1/32".parse().unwrap()];
    for options in [options(), proxied] {
        let tracker = Tracker::with(context(options));
        let mut client = tracker.connect();
        let run = announces(1..=1, "&event=started") + &announces(1..=1, "&event=stopped");
        client.send(run.replace("host: a", "x-forwarded-for: 198.51.100.1").repeat(100));
        for _ in 0..100 {
            assert_eq!([client.reply().int("incomplete"), client.reply().int("incomplete")], [1, 0]);
        }
    }
}

#[test]
fn other_requests_keep_their_place_among_announces() {
    let tracker = Tracker::new();
    let mut client = tracker.connect();
    client.send(announces(1..=20, "") + "GET /missing HTTP/1.1\r\n\r\n" + &announces(21..=40, "&raw=^"));
    assert!((1..=20).all(|peers| client.reply().int("incomplete") == peers));
    assert_eq!(client.reply().status, 404);
    assert!((21..=40).all(|peers| client.reply().int("incomplete") == peers));
}

#[test]
fn trap_39_announces_outlive_a_reset() {
    // After a page, hyper serves the connection.
    for first in ["", "GET / HTTP/1.1\r\n\r\n"] {
        let tracker = Tracker::new();
        let mut client = tracker.connect();
        // They fit into the first flight, so all have arrived before the reset.
        client.send(format!("{first}{}", announces(1..=80, "")));
        reset(client);
        assert_peers(&tracker, 80);
    }
}

#[test]
fn trap_39_http_2_announces_outlive_their_connection() {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for port in 1..=50 {
        let path = target(port.into());
        let length = u8::try_from(path.len()).unwrap();
        // A HEADERS frame that ends its stream, with GET, http and a literal path (RFC 7541).
        bytes.extend([0, 0, length + 4, 1, 5, 0, 0, 0, 2 * port - 1, 0x82, 0x86, 0x04, length]);
        bytes.extend(path.as_bytes());
    }
    for leave in [reset, drop] {
        let tracker = Tracker::new();
        let mut client = tracker.connect();
        client.send(&bytes);
        leave(client);
        assert_peers(&tracker, 50);
    }
}

#[test]
fn shutdown_serves_pipelined_announces() {
    let mut tracker = Tracker::new();
    let mut client = tracker.connect();
    client.send(announces(1..=2, ""));
    assert_eq!([client.reply().status, client.reply().status], [200; 2]);
    client.send(announces(1..=1, "&event=stopped").repeat(200));
    tracker.stop();
    assert_eq!(tracker.counted(Action::Announce, Reason::Served), 202);
}

#[test]
fn unread_replies_are_charged() {
    let mut options = options();
    options.max_connection_memory_per_prefix = 512 << 10;
    let tracker = Tracker::with(context(options));
    let mut client = tracker.connect();
    let hashes: String = (0..100).map(|it| format!("info_hash={it:020}&")).collect();
    let scrape = format!("GET /scrape?{hashes} HTTP/1.1\r\n\r\n");
    client.stream.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
    while std::io::Write::write_all(&mut client.stream, scrape.as_bytes()).is_ok() {}
    wait_until("it is evicted", || tracker.counted(Action::Other, Reason::Evicted) == 1);
}
