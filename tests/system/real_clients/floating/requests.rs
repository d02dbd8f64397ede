//! Announces to the floating address at a fixed rate and without retries, to measure its outages.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_testkit::http;
use tidings_testkit::namespace::enter;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, Client, HASH, be32, head, leecher};

use super::lan::tracker;
use super::region::Region;

const INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which requests are sent before and after the event. The latter outlasts a planned stop.
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_secs(9);

/// The outcomes over UDP and HTTP, for IPv4 and IPv6.
pub struct Requests {
    event: Instant,
    /// For each transport and family, the times of the replies in the order of the requests. `None` is a failure.
    replies: [Vec<Option<Instant>>; 4],
}

impl Requests {
    /// Sends requests from shortly before `event` until several seconds after it.
    pub fn around(region: &mut Region, event: impl FnOnce(&mut Region)) -> Self {
        let observer = &region.lan.observer.file();
        let [ipv4, ipv6] = tracker();
        let udp: Announce = announce_udp;
        let http: Announce = announce_http;
        let requests = scope(|scope| {
            let senders = [(udp, ipv4), (udp, ipv6), (http, ipv4), (http, ipv6)]
                .map(|(announce, address)| scope.spawn(move || enter(observer, || repeat(announce, address))));
            sleep(BEFORE);
            let start = Instant::now();
            event(region);
            Self { event: start, replies: senders.map(|sender| sender.join().unwrap()) }
        });
        assert!(requests.replies.iter().all(|replies| !replies.is_empty()));
        requests
    }

    pub fn sent(&self) -> usize {
        self.replies.iter().map(Vec::len).sum()
    }

    /// Returns the number of failures for each transport and family.
    pub fn failed(&self) -> [usize; 4] {
        self.replies.each_ref().map(|replies| replies.iter().filter(|reply| reply.is_none()).count())
    }

    /// Returns the time from the event until the first reply after the last failure, or [`Duration::MAX`] if there is
    /// no such reply.
    pub fn outage(&self) -> Duration {
        let outage = |replies: &Vec<Option<Instant>>| {
            let Some(last) = replies.iter().rposition(Option::is_none) else { return Duration::ZERO };
            replies[last..].iter().flatten().min().map_or(Duration::MAX, |reply| *reply - self.event)
        };
        self.replies.iter().map(outage).max().unwrap()
    }

    /// Returns the outage after asserting that every transport and family answered at first, and then had one.
    pub fn expect_outage(&self) -> Duration {
        assert!(self.replies.iter().all(|replies| replies[0].is_some()), "no reply before the fault");
        assert!(!self.failed().contains(&0), "the fault had no effect: {:?}", self.failed());
        self.outage()
    }
}

type Announce = fn(SocketAddr) -> Option<()>;

/// Each request has its own thread, so that a timeout does not delay the next.
fn repeat(announce: Announce, address: SocketAddr) -> Vec<Option<Instant>> {
    let end = Instant::now() + BEFORE + AFTER;
    scope(|scope| {
        let mut requests = Vec::new();
        while Instant::now() < end {
            requests.push(scope.spawn(move || announce(address).map(|()| Instant::now())));
            sleep(INTERVAL);
        }
        requests.into_iter().map(|request| request.join().unwrap()).collect()
    })
}

fn announce_udp(address: SocketAddr) -> Option<()> {
    let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
    // A connected socket accepts replies only from the floating address.
    socket.connect(address).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let client = Client { socket, id: 0 };
    let connected = client.request(&head(CONNECT_MAGIC, CONNECT, 1))?;
    let id = u64::from_be_bytes(connected[8..].try_into().ok()?);
    (be32(&client.request(&leecher(6881).bytes(id, 2))?) == ANNOUNCE).then_some(())
}

fn announce_http(address: SocketAddr) -> Option<()> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let target = http::announce_target(&HASH, 6881, "");
    let reply = http::exchange(stream, &format!("GET {target}"), "", b"").ok()?.text();
    (reply.contains("5:peers") && !reply.contains("failure reason")).then_some(())
}
