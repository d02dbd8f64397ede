//! HTTP attackers: malformed requests, idle connections and slow requests.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rand::RngExt;
use socket2::SockRef;

use super::forge::Forge;
use crate::http::request;

/// Number of invalid tracker requests pipelined on one connection.
const PIPELINED: u64 = 8;
/// Time within which the tracker must respond or close the connection.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects from a random loopback address.
fn connect(target: SocketAddr, forge: &mut Forge) -> TcpStream {
    forge.route(target, 64).timeout(IO_TIMEOUT).tcp().unwrap()
}

/// Sends malformed and invalid requests until `quota` is exhausted.
pub fn attack(target: SocketAddr, seed: u64, quota: &AtomicU64) {
    let mut forge = Forge::new(seed);
    while quota.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
        let mut stream = connect(target, &mut forge);
        let others = PIPELINED - 1;
        if forge.rng.random_range(0..4) == 0
            && quota.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(others)).is_ok()
        {
            send_invalid(&mut stream, &mut forge);
        } else {
            send_malformed(&mut stream, &mut forge);
        }
        // Most connections are reset, which avoids TIME_WAIT.
        if forge.rng.random_range(0..50) != 0 {
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        }
    }
}

/// Pipelines invalid tracker requests in valid HTTP, and asserts that each gets a failure reason.
fn send_invalid(stream: &mut TcpStream, forge: &mut Forge) {
    let mut requests = Vec::new();
    for number in 0..PIPELINED {
        let query = INVALID_TARGETS[forge.rng.random_range(0..INVALID_TARGETS.len())];
        let end = if number + 1 == PIPELINED { "connection: close\r\n" } else { "" };
        requests.extend_from_slice(request(query, end).as_bytes());
    }
    stream.write_all(&requests).unwrap();
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap();
    let reply = String::from_utf8_lossy(&reply);
    let responses = reply.matches("HTTP/1.1 200 OK").count();
    let failures = reply.matches("d14:failure reason").count();
    assert_eq!((responses, failures), (PIPELINED as usize, PIPELINED as usize), "{}\n{reply}", requests.escape_ascii());
}

const INVALID_TARGETS: [&str; 10] = [
    "/announce",
    "/announce?",
    "/announce?info_hash=%zz&port=1",
    "/announce?info_hash=%1&port=1",
    "/announce?info_hash=%&port=1",
    "/announce?info_hash=short&port=1&left=0&peer_id=aaaaaaaaaaaaaaaaaaaa",
    "/announce?info_hash=%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00%00&port=1",
    "/announce?&&&&====%%%%&=&=",
    "/scrape?info_hash=%zz",
    "/scrape",
];

/// Sends one malformed HTTP request. The tracker must respond or close the connection.
fn send_malformed(stream: &mut TcpStream, forge: &mut Forge) {
    let request = malformed_request(forge);
    // The tracker may close the connection before reading the whole request.
    let sent = stream.write_all(&request);
    if forge.rng.random_range(0..4) == 0 {
        return;
    }
    let _ = stream.shutdown(std::net::Shutdown::Write);
    let mut reply = Vec::new();
    match stream.read_to_end(&mut reply) {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => {
            panic!("no response and no close: {error} {sent:?} {}", request[..request.len().min(500)].escape_ascii())
        }
        _ => {}
    }
    let is_http_1 = reply.starts_with(b"HTTP/1.");
    // An HTTP/2 frame has a 9-byte header with a type from 0 to 9 (RFC 9113).
    let is_http_2 = reply.len() >= 9 && reply[3] <= 9;
    assert!(reply.is_empty() || is_http_1 || is_http_2, "{}", reply.escape_ascii());
    if is_http_1 {
        let status = &reply[9..12];
        assert!(
            [b"200", b"400", b"404", b"405", b"413", b"414", b"431", b"501", b"505"]
                .contains(&status.try_into().unwrap()),
            "{}",
            reply.escape_ascii()
        );
    }
}

const VALID_HEAD: &[u8] =
    b"GET /announce?info_hash=aaaaaaaaaaaaaaaaaaaa&peer_id=aaaaaaaaaaaaaaaaaaaa&port=1&left=0 HTTP/1.1\r\nhost: a\r\n";
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub fn malformed_request(forge: &mut Forge) -> Vec<u8> {
    let noise = forge.some_noise(2000);
    let kind = forge.rng.random_range(0..MALFORMED_REQUESTS.len() + 10);
    match kind {
        0 => noise,
        // An oversized request line, an oversized header, and too many headers.
        1 => [b"GET /announce?", &vec![b'a'; 100_000][..], b" HTTP/1.1\r\n\r\n"].concat(),
        2 => [VALID_HEAD, b"x: ", &vec![b'b'; 100_000], b"\r\n\r\n"].concat(),
        3 => [VALID_HEAD, &b"x: y\r\n".repeat(5_000)[..], b"\r\n"].concat(),
        // A valid prefix followed by noise.
        4 => [VALID_HEAD, b"\r\n", &noise].concat(),
        5 => [VALID_HEAD, b"transfer-encoding: chunked\r\n\r\n", &noise].concat(),
        6 => [HTTP_2_PREFACE, &noise].concat(),
        7 => {
            // Valid settings followed by random frames.
            let mut frames = [HTTP_2_PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
            for _ in 0..20 {
                let len = forge.rng.random_range(0..64);
                frames.extend_from_slice(&[0, 0, len, forge.rng.random_range(0..12), forge.rng.random(), 0, 0, 0, 1]);
                frames.extend_from_slice(forge.noise(len.into()));
            }
            frames
        }
        // A valid request, truncated or mutated.
        8 => forge.truncate(VALID_HEAD.to_vec()),
        9 => forge.mutate([VALID_HEAD, b"\r\n"].concat()),
        kind => MALFORMED_REQUESTS[kind - 10].to_vec(),
    }
}

const MALFORMED_REQUESTS: [&[u8]; 24] = [
    b"\r\n\r\n\r\n",
    b"GET\r\n\r\n",
    b"GET /announce\r\n\r\n",
    b"GET /announce HTTP/9.9\r\nhost: a\r\n\r\n",
    b"GET /announce HTTP/1.1\n\n",
    b"GET /announce?a=\0 HTTP/1.1\r\nhost: a\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nho st: a\r\n\r\n",
    b"GET /announce HTTP/1.1\r\n: a\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nhost: a\r\n folded: b\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nhost: a\r\ncontent-length: -1\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nhost: a\r\ncontent-length: 99999999999999999999999\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nabcdef",
    b"GET /announce HTTP/1.1\r\nhost: a\r\ncontent-length: 1000000\r\n\r\nshort",
    b"POST /announce HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nbody",
    b"POST /announce HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\nfffffffffffffffff\r\nabc",
    b"GET /scrape HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n",
    b"GET /scrape HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\ncontent-length: 3\r\n\r\n0\r\n\r\n",
    b"CONNECT tracker:80 HTTP/1.1\r\nhost: a\r\n\r\n",
    b"OPTIONS * HTTP/1.1\r\nhost: a\r\n\r\n",
    b"GET http://[::::]/announce HTTP/1.1\r\nhost: a\r\n\r\n",
    b"GET //../../etc/passwd HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\n\r\n",
    b"GET /announce HTTP/1.1\r\nhost: a\r\nupgrade: h2c\r\nconnection: upgrade, http2-settings\r\nhttp2-settings: \xff\r\n\r\n",
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    b"\x80\x2e\x01\x00\x02\x00\x15\x00\x00\x00\x10",
];

/// Returns whether the tracker has neither answered nor closed a non-blocking connection.
fn is_open(mut stream: &TcpStream) -> bool {
    stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Connections that never complete a request.
pub struct Stalled {
    target: SocketAddr,
    forge: Forge,
    /// What each connection sends first. Unless it is empty, one more byte follows in each turn.
    start: &'static [u8],
    streams: Vec<(TcpStream, Instant)>,
    /// The number of connections that the tracker has closed.
    pub closed: usize,
    pub max_lifetime: Duration,
}

impl Stalled {
    pub fn new(target: SocketAddr, start: &'static [u8]) -> Self {
        let forge = Forge::new(100 + start.len() as u64);
        Self { target, forge, start, streams: Vec::new(), closed: 0, max_lifetime: Duration::ZERO }
    }

    /// Counts the connections that the tracker has closed, and opens new ones until there are `count`.
    pub fn take_turn(&mut self, count: usize) {
        for (mut stream, opened) in std::mem::take(&mut self.streams) {
            self.max_lifetime = self.max_lifetime.max(opened.elapsed());
            if is_open(&stream) && (self.start.is_empty() || stream.write_all(b"y").is_ok()) {
                self.streams.push((stream, opened));
            } else {
                self.closed += 1;
            }
        }
        while self.streams.len() < count {
            let mut stream = connect(self.target, &mut self.forge);
            stream.write_all(self.start).unwrap();
            stream.set_nonblocking(true).unwrap();
            self.streams.push((stream, Instant::now()));
        }
    }
}
