//! Limits on clients, and lists of networks and info hashes, as clients of a running node see them.

mod cost;
mod import;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, Client, be32, head, leecher};
use tidings_testkit::wait::wait_until;

/// How long to listen for replies that must not come.
const QUIET: Duration = Duration::from_millis(500);
/// Only a reply that never comes takes this long.
const LONG: Duration = Duration::from_secs(60);

/// A client at another address of this host.
fn client(tracker: SocketAddr, host: u8) -> Client {
    let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 7, host), 0)).unwrap();
    socket.connect(tracker).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    Client { socket, id: 0 }
}

/// Sends connects or announces at once, waits until the tracker has counted them, and returns how many it has answered.
fn replies(
    tracker: &TrackerProcess,
    client: &Client,
    action: u32,
    requests: usize,
    request: impl Fn(usize) -> Vec<u8>,
) -> usize {
    let label = if action == CONNECT { "\"connect\"" } else { "\"announce\"" };
    let sum = |labels: &[&str]| tracker.metrics().sum("tidings_requests_total", labels) as usize;
    // Those of blocked networks are not parsed.
    let counted = || sum(&["\"udp\"", label]) + sum(&["\"udp\"", "\"blocked\""]);
    let served = || sum(&["\"udp\"", label, "\"ok\""]);
    let (counted_before, served_before) = (counted(), served());
    (0..requests).for_each(|number| _ = client.socket.send(&request(number)).unwrap());
    wait_until("all are counted", || counted() >= counted_before + requests);

    let replies = served() - served_before;
    let mut buffer = [0; 2048];
    for _ in 0..replies {
        client.socket.recv(&mut buffer).expect("a reply");
        assert_eq!(be32(&buffer), action);
    }
    client.socket.set_read_timeout(Some(QUIET)).unwrap();
    assert!(client.socket.recv(&mut buffer).is_err(), "a request that counts as refused is answered");
    client.socket.set_read_timeout(Some(LONG)).unwrap();
    replies
}

/// The body of the reply to an HTTP request from one of these addresses.
fn get(tracker: SocketAddr, host: u8, target: &str) -> String {
    use std::io::{Read, Write};
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::new(127, 0, 7, host), 0)).into()).unwrap();
    socket.connect(&tracker.into()).unwrap();
    let mut stream = std::net::TcpStream::from(socket);
    write!(stream, "GET {target} HTTP/1.1\r\nhost: tracker\r\nconnection: close\r\n\r\n").unwrap();
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap();
    String::from_utf8_lossy(&reply).into_owned()
}

#[test]
fn a_greedy_client_gets_its_rate_and_others_notice_nothing() {
    // Such low rates that clients gain few more requests within the test, even on a busy machine.
    let settings = ["clients.exempt=[]", "clients.announces=1", "clients.connects=1", "clients.burst=10"];
    let tracker = TrackerProcess::start(&settings.map(str::to_owned));
    let (udp, http) = (tracker.udp[0], tracker.http[0]);
    let mut greedy = client(udp, 1);
    greedy.connect();
    let announce = |client: &Client, number: usize| leecher(1000 + number as u16).bytes(client.id, 1);
    let announced = replies(&tracker, &greedy, ANNOUNCE, 60, |number| announce(&greedy, number));
    assert!((10..40).contains(&announced), "{announced} of 60");
    // The first connect has used one of the ten.
    let connected = replies(&tracker, &greedy, CONNECT, 60, |_| head(CONNECT_MAGIC, CONNECT, 1));
    assert!((9..40).contains(&connected), "{connected} of 60");

    // Both transports count together, and HTTP says when to ask again.
    let target = http::announce_target(&[7; 20], 7000, "");
    // The client may have gained a few requests meanwhile.
    let refused = (0..100).map(|_| get(http, 1, &target)).find(|reply| reply.contains("failure")).unwrap();
    assert!(refused.contains("too many requests from your address") && refused.contains("8:retry in"), "{refused}");
    assert!(get(http, 2, &target).contains("8:complete"));
    let mut other = client(udp, 3);
    other.connect();
    assert_eq!(replies(&tracker, &other, ANNOUNCE, 5, |number| announce(&other, number)), 5);
    // Scrapes have a limit of their own.
    assert_eq!(greedy.scrape(&[[7; 20]]).len(), 1);

    let limited = |transport: &str, action: &str| {
        let labels = [transport, action, "limited"].map(|label| format!("\"{label}\""));
        tracker.metrics().sum("tidings_requests_total", &labels.each_ref().map(String::as_str))
    };
    assert_eq!(limited("http", "announce"), 1.0);
    assert_eq!(limited("udp", "announce"), 60.0 - announced as f64);
    assert_eq!(limited("udp", "connect"), 60.0 - connected as f64);
}

#[test]
fn blocked_networks_get_no_service_until_the_list_changes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "# scrapers\n127.0.7.4/31\nSomeone:127.0.7.9-127.0.7.12\n").unwrap();
    let settings = ["clients.exempt=[]".to_owned(), format!("clients.blocked={}", file.path().display())];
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
    wait_until("the new list holds", || connects(4));
    assert!(!connects(3));
    // A list with an error changes nothing.
    fs::write(file.path(), "127.0.7.4\nexample.org\n").unwrap();
    tracker.signal(Signal::HUP);
    wait_until("the log names the line", || tracker.log().contains(":2: expected a network"));
    assert!(connects(4) && !connects(3));
}

/// Blocklists contain whole data centres, perhaps the node's own.
#[test]
fn a_node_whose_own_network_is_blocked_is_ready() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "127.0.0.0/8\n").unwrap();
    let settings = ["clients.exempt=[]".to_owned(), format!("clients.blocked={}", file.path().display())];
    let tracker = TrackerProcess::start(&settings);
    wait_until("the node is ready", || http::get(tracker.ops, "/readyz").status == 200);
    let client = client(tracker.udp[0], 4);
    assert_eq!(replies(&tracker, &client, CONNECT, 1, |_| head(CONNECT_MAGIC, CONNECT, 1)), 0);
}
