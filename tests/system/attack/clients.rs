//! Well-behaved clients that validate every response and never retry. Any failure is a panic.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidings_testkit::http::{self, Connection, Reply};
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{Announce, Client, HASH, compact, leecher};

/// The ports of the seeder and the leecher that every reply must contain, per address family.
const EXPECTED_PORTS: [u16; 2] = [50_001, 50_002];
/// The port that clients announce.
const PORT: u16 = 50_000;
/// The number of requests in [`announce_expected_peers`], and in each [`Clients::udp_round`].
pub const DATAGRAMS_PER_ROUND: u64 = 3;

/// Announces the peers that every later reply must contain.
pub fn announce_expected_peers(tracker: SocketAddr) {
    let client = Client::new(tracker);
    for (left, port) in (0..).zip(EXPECTED_PORTS) {
        client.announce(&Announce { left, ..leecher(port) });
    }
}

fn assert_expected_peers(peers: &[SocketAddr]) {
    let is_listed = |port: &u16| peers.iter().any(|peer| peer.port() == *port);
    assert!(EXPECTED_PORTS.iter().all(is_listed), "expected peers are missing: {peers:?}");
}

/// The latencies of all requests of some clients.
#[derive(Default)]
pub struct Clients(Mutex<Vec<Duration>>);

impl Clients {
    pub fn responses(&self) -> u64 {
        self.0.lock().len() as u64
    }

    pub fn max_latency(&self) -> Duration {
        self.0.lock().iter().copied().max().unwrap()
    }

    fn time<T>(&self, request: impl FnOnce() -> T) -> T {
        let sent = Instant::now();
        let reply = request();
        self.0.lock().push(sent.elapsed());
        reply
    }

    /// Connects, announces and scrapes once.
    pub fn udp_round(&self, route: Route) {
        let client = self.time(|| Client::over(route)).expect("connect timed out");
        let reply = self.time(|| client.announce(&leecher(PORT)));
        assert!((1620..=1980).contains(&reply.interval), "{reply:?}");
        assert_expected_peers(&reply.peers);
        let counts = self.time(|| client.scrape(&[HASH]));
        assert!(matches!(counts[..], [[1, 0, _]]), "{counts:?}");
    }

    /// Announces on a new connection.
    pub fn http_round(&self, tracker: SocketAddr) {
        check(tracker, &self.time(|| http::announce(tracker, &HASH, PORT, "")));
    }

    /// Announces on a persistent connection.
    pub fn keep_alive_round(&self, connection: &mut Connection) {
        let reply = self.time(|| connection.get(&http::announce_target(&HASH, PORT, "")));
        assert!(connection.unread.is_empty(), "more than one reply");
        check(connection.stream.peer_addr().unwrap(), &reply);
    }
}

fn check(tracker: SocketAddr, reply: &Reply) {
    assert!(reply.is_served(), "{} {}", reply.status, reply.text());
    let (key, stride) = if tracker.is_ipv4() { ("peers", 6) } else { ("peers6", 18) };
    assert_expected_peers(&compact(&reply.bytes(key), stride));
}
