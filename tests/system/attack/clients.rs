//! Well-behaved clients that validate every response and never retry.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use tidings_protocol::udp::{
    Announce, ConnectionId, Options, Response, TransactionId, encode_announce, encode_connect, encode_scrape,
    parse_response,
};
use tidings_protocol::{Counts, Event, Family, InfoHash, PeerAddr, bencode};
use tidings_testkit::wait::WAIT_TIMEOUT;

/// The swarm shared by all well-behaved clients.
pub const SWARM: InfoHash = InfoHash(*b"good clients in here");
/// Port and seeder flag of the peers that every reply must contain, per address family.
const EXPECTED_PEERS: [(u16, bool); 2] = [(50_001, true), (50_002, false)];
/// The port that clients announce.
const PORT: u16 = 50_000;
/// Connection ids are valid for two minutes; clients should fetch a new one after one minute (BEP 15).
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct ClientStats {
    /// Valid responses.
    pub responses: u64,
    /// Requests that timed out or were rejected.
    pub failures: u64,
    pub max_latency: Duration,
}

impl ClientStats {
    pub fn merge(self, other: Self) -> Self {
        Self {
            responses: self.responses + other.responses,
            failures: self.failures + other.failures,
            max_latency: self.max_latency.max(other.max_latency),
        }
    }

    fn record_response(&mut self, sent: Instant) {
        self.responses += 1;
        self.max_latency = self.max_latency.max(sent.elapsed());
    }
}

fn source(target: SocketAddr, number: u8) -> IpAddr {
    if target.is_ipv4() { Ipv4Addr::new(127, 0, 0, number).into() } else { Ipv6Addr::LOCALHOST.into() }
}

fn assert_expected_peers(peers: &[PeerAddr], family: Family) {
    let expected = EXPECTED_PEERS.map(|(port, _)| port);
    let found = peers.iter().filter(|peer| peer.family() == family && expected.contains(&peer.port()));
    assert_eq!(found.count(), expected.len(), "expected peers are missing: {peers:?}");
}

pub struct UdpClient {
    socket: UdpSocket,
    family: Family,
    connection: Option<(ConnectionId, Instant)>,
    next_id: u32,
    pub stats: ClientStats,
}

impl UdpClient {
    pub fn new(target: SocketAddr, number: u8) -> Self {
        let socket = UdpSocket::bind((source(target, number), 0)).unwrap();
        socket.connect(target).unwrap();
        let family = if target.is_ipv4() { Family::V4 } else { Family::V6 };
        Self { socket, family, connection: None, next_id: 0, stats: ClientStats::default() }
    }

    /// Announces the peers that every later reply must contain.
    pub fn announce_expected_peers(&mut self) {
        for (port, seeder) in EXPECTED_PEERS {
            assert!(self.announce(port, seeder).is_some());
        }
    }

    /// Announces and scrapes once.
    pub fn round(&mut self) {
        if let Some(peers) = self.announce(PORT, false) {
            assert_expected_peers(&peers, self.family);
        }
        let Some(id) = self.connection_id() else { return };
        let scrape = |out: &mut Vec<u8>, transaction_id| encode_scrape(out, id, transaction_id, &[SWARM.0]);
        let counts = self.request(scrape, |response| match response {
            Response::Scrape { entries, .. } => entries.iter().collect::<Vec<Counts>>(),
            other => panic!("unexpected scrape response: {other:?}"),
        });
        if let Some(counts) = counts {
            let counts = counts.iter().map(|c| (c.seeders, c.completed)).collect::<Vec<_>>();
            assert_eq!(counts, [(1, 0)]);
        }
    }

    fn announce(&mut self, port: u16, seeder: bool) -> Option<Vec<PeerAddr>> {
        let connection_id = self.connection_id()?;
        let left = i64::from(!seeder);
        let announce = |out: &mut Vec<u8>, transaction_id| {
            let event = Event::Started;
            let num_want = 50;
            let options = Options::default();
            let announce = Announce {
                connection_id,
                transaction_id,
                info_hash: SWARM,
                event,
                left,
                key: 0,
                num_want,
                port,
                options,
            };
            encode_announce(out, &announce, b"-GO0000-aaaaaaaaaaaa");
        };
        self.request(announce, |response| match response {
            Response::Announce { interval, peers, .. } => {
                assert!((1620..=1980).contains(&interval), "{interval}");
                peers.iter().collect()
            }
            other => panic!("unexpected announce response: {other:?}"),
        })
    }

    fn connection_id(&mut self) -> Option<ConnectionId> {
        if let Some((id, since)) = self.connection
            && since.elapsed() < CONNECTION_LIFETIME
        {
            return Some(id);
        }
        let id = self.request(encode_connect, |response| match response {
            Response::Connect { connection_id, .. } => connection_id,
            other => panic!("unexpected connect response: {other:?}"),
        })?;
        self.connection = Some((id, Instant::now()));
        Some(id)
    }

    /// Sends a request once. Returns `None` and counts a failure on timeout.
    fn request<T>(
        &mut self,
        encode: impl Fn(&mut Vec<u8>, TransactionId),
        read: impl Fn(Response<'_>) -> T,
    ) -> Option<T> {
        self.next_id += 1;
        let mut request = Vec::new();
        encode(&mut request, TransactionId(self.next_id));
        self.socket.send(&request).unwrap();
        let sent = Instant::now();
        while let Some(left) = WAIT_TIMEOUT.checked_sub(sent.elapsed()).filter(|left| !left.is_zero()) {
            self.socket.set_read_timeout(Some(left)).unwrap();
            let mut buffer = [0; 2048];
            let len = match self.socket.recv(&mut buffer) {
                Ok(len) => len,
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break,
                Err(error) => panic!("tracker is unreachable: {error}"),
            };
            let response = parse_response(&buffer[..len], self.family).unwrap();
            // Other ids belong to requests that have already timed out.
            if response.transaction_id() == TransactionId(self.next_id) {
                self.stats.record_response(sent);
                return Some(read(response));
            }
        }
        self.stats.failures += 1;
        None
    }
}

pub struct HttpClient {
    target: SocketAddr,
    persistent: TcpStream,
    pub stats: ClientStats,
}

impl HttpClient {
    pub fn new(target: SocketAddr) -> Self {
        Self { target, persistent: open(target).unwrap(), stats: ClientStats::default() }
    }

    /// Announces on the persistent connection.
    pub fn keep_alive_round(&mut self) {
        let since = Instant::now();
        let response = request(&mut self.persistent, false);
        self.check(since, response);
    }

    /// Announces on a new connection.
    pub fn round(&mut self) {
        let since = Instant::now();
        let response = open(self.target).and_then(|mut stream| request(&mut stream, true));
        self.check(since, response);
    }

    fn check(&mut self, since: Instant, response: std::io::Result<Vec<u8>>) {
        let body = match response {
            Ok(body) => body,
            Err(error) => {
                eprintln!("HTTP announce failed: {error}");
                self.stats.failures += 1;
                return;
            }
        };
        let body = bencode::parse(&body).unwrap_or_else(|e| panic!("{e:?}: {}", body.escape_ascii()));
        if let Some(reason) = body.get("failure reason").and_then(|reason| reason.as_bytes()) {
            eprintln!("HTTP announce rejected: {}", reason.escape_ascii());
            self.stats.failures += 1;
            return;
        }
        let compact = |key: &str| body.get(key).and_then(|value| value.as_bytes()).unwrap_or_default().to_vec();
        let family = if self.target.is_ipv4() { Family::V4 } else { Family::V6 };
        let peers = compact(if family == Family::V4 { "peers" } else { "peers6" });
        let peers = tidings_protocol::udp::Peers::from_compact(family, &peers).unwrap().iter().collect::<Vec<_>>();
        assert_expected_peers(&peers, family);
        self.stats.record_response(since);
    }
}

fn open(target: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&target, WAIT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Sends an announce and returns the response body.
fn request(stream: &mut TcpStream, close: bool) -> std::io::Result<Vec<u8>> {
    let query = "info_hash=good%20clients%20in%20here&peer_id=-GO0000-aaaaaaaaaaaa&port=50000&left=1&compact=1";
    let connection = if close { "close" } else { "keep-alive" };
    write!(stream, "GET /announce?{query} HTTP/1.1\r\nhost: tracker\r\nconnection: {connection}\r\n\r\n")?;
    let mut reply = Vec::new();
    loop {
        if let Some(end) = reply.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&reply[..end]).to_lowercase();
            assert!(head.starts_with("http/1.1 200"), "{head}");
            let length = head.split("content-length: ").nth(1).unwrap().lines().next().unwrap();
            let length: usize = length.parse().unwrap();
            if reply.len() >= end + 4 + length {
                assert_eq!(reply.len(), end + 4 + length, "more than one reply");
                return Ok(reply.split_off(end + 4));
            }
        }
        let mut chunk = [0; 4096];
        match stream.read(&mut chunk)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            len => reply.extend_from_slice(&chunk[..len]),
        }
    }
}
