//! Rate limits and access lists, tested against a running node.

mod allow_list;
mod compaction;
mod downloads;
mod import;
mod input;
mod listing;
mod memory;
mod torrents;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rustix::process::Signal;
use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::http;
use tidings_testkit::route::Route;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, Client, be32, head, leecher};
use tidings_testkit::wait::wait_until;

/// Time to wait for replies that must not arrive.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a client with the source address `127.0.7.{host}`.
fn client(tracker: SocketAddr, host: u8) -> Client {
    Client { socket: Route::to(tracker).source([127, 0, 7, host]).udp().unwrap(), id: 0 }
}

/// Sends a burst of connects or announces, waits until all are counted, and returns the number of replies.
fn replies(
    tracker: &TrackerProcess,
    client: &Client,
    action: u32,
    requests: usize,
    request: impl Fn(usize) -> Vec<u8>,
) -> usize {
    let label = if action == CONNECT { "\"connect\"" } else { "\"announce\"" };
    let sum = |labels: &[&str]| tracker.metrics().sum("tidings_requests_total", labels) as usize;
    // Requests from blocked networks are counted without an action.
    let counted = || sum(&["\"udp\"", label]) + sum(&["\"udp\"", "\"blocked\""]);
    let served = || sum(&["\"udp\"", label, "\"ok\""]);
    let counted_before = counted();
    let served_before = served();
    for number in 0..requests {
        client.socket.send(&request(number)).unwrap();
    }
    wait_until("all are counted", || counted() >= counted_before + requests);

    let replies = served() - served_before;
    let mut buffer = [0; 2048];
    for _ in 0..replies {
        client.socket.recv(&mut buffer).expect("a reply");
        assert_eq!(be32(&buffer), action);
    }
    client.socket.set_read_timeout(Some(QUIET_PERIOD)).unwrap();
    assert!(client.socket.recv(&mut buffer).is_err(), "received a reply to a rejected request");
    client.socket.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
    replies
}

/// Sends an HTTP request from `127.0.7.{host}` and returns the raw response.
fn get(tracker: SocketAddr, host: u8, target: &str) -> String {
    let reply = http::get_from(Ipv4Addr::new(127, 0, 7, host).into(), tracker, target);
    format!("{}\r\n\r\n{}", reply.head, reply.text())
}

#[test]
fn rate_limit_affects_only_the_offender() {
    let settings = ["rate_limit.exempt_networks=[]", "rate_limit.requests_per_second=1", "rate_limit.burst=10s"];
    let tracker = TrackerProcess::start(&settings.map(str::to_owned));
    let udp = tracker.udp[0];
    let http = tracker.http[0];
    // The bucket holds ten tokens and gains one per second.
    let start = SystemClock::start();
    let max_admitted = || 10 + start.uptime().as_secs() as usize + 1;
    let mut greedy = client(udp, 1);
    greedy.connect();
    let announce = |client: &Client, number: usize| leecher(1000 + number as u16).bytes(client.id, 1);
    let announced = replies(&tracker, &greedy, ANNOUNCE, 60, |number| announce(&greedy, number));
    assert!((10..=max_admitted().min(39)).contains(&announced), "{announced} of 60");
    // Anyone could send connects in its name, so only a backlog limits them.
    let connected = replies(&tracker, &greedy, CONNECT, 60, |_| head(CONNECT_MAGIC, CONNECT, 1));
    assert_eq!(connected, 60);

    // UDP and HTTP share the limit, and the HTTP failure includes a retry time.
    let target = http::announce_target(&[7; 20], 7000, "");
    // The bucket may have refilled slightly.
    let rejected = (0..100).map(|_| get(http, 1, &target)).find(|reply| reply.contains("failure")).unwrap();
    assert!(rejected.contains("too many requests from your address") && rejected.contains("8:retry in"), "{rejected}");
    assert!(get(http, 2, &target).contains("8:complete"));
    let mut other = client(udp, 3);
    other.connect();
    assert_eq!(replies(&tracker, &other, ANNOUNCE, 5, |number| announce(&other, number)), 5);

    let limited = |transport: &str, action: &str| {
        let labels = [transport, action, "client_rate_limit"].map(|label| format!("\"{label}\""));
        tracker.metrics().sum("tidings_requests_total", &labels.each_ref().map(String::as_str))
    };
    assert_eq!(limited("http", "announce"), 1.0);
    assert_eq!(limited("udp", "announce"), 60.0 - announced as f64);
}

#[test]
fn blocklist_applies_and_reloads() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "# scrapers\n127.0.7.4/31\nSomeone:127.0.7.9-127.0.7.12\n").unwrap();
    let settings =
        ["rate_limit.exempt_networks=[]".to_owned(), format!("acl.blocked_networks_file={}", file.path().display())];
    let tracker = TrackerProcess::start(&settings);
    let connects = |host: u8| {
        let client = client(tracker.udp[0], host);
        replies(&tracker, &client, CONNECT, 1, |_| head(CONNECT_MAGIC, CONNECT, 1)) == 1
    };
    assert_eq!([3, 4, 5, 6, 9, 12, 13].map(connects), [true, false, false, true, false, false, true]);
    let target = http::announce_target(&[7; 20], 7000, "");
    assert!(get(tracker.http[0], 4, &target).contains("does not serve your network"));

    fs::write(file.path(), "127.0.7.3\n").unwrap();
    tracker.signal(Signal::HUP);
    wait_until("the new list is in effect", || connects(4));
    assert!(!connects(3));
    // An invalid file leaves the previous list in effect.
    fs::write(file.path(), "127.0.7.4\nexample.org\n").unwrap();
    tracker.signal(Signal::HUP);
    wait_until("the error is logged", || tracker.log().contains(":2: expected a network"));
    assert!(connects(4) && !connects(3));
}

/// Blocklists contain whole data centres, perhaps the node's own.
#[test]
fn ready_despite_blocking_own_network() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "127.0.0.0/8\n").unwrap();
    let settings =
        ["rate_limit.exempt_networks=[]".to_owned(), format!("acl.blocked_networks_file={}", file.path().display())];
    let tracker = TrackerProcess::start(&settings);
    wait_until("the node is ready", || http::get(tracker.admin, "/readyz").status == 200);
    let client = client(tracker.udp[0], 4);
    assert_eq!(replies(&tracker, &client, CONNECT, 1, |_| head(CONNECT_MAGIC, CONNECT, 1)), 0);
}
