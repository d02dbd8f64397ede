//! HTTP attackers: malformed requests, idle connections and slow requests.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use rand::RngExt;
use socket2::{Domain, SockRef, Socket, Type};

use super::forge::Forge;

/// Number of invalid tracker requests pipelined on one connection.
const PIPELINED: u64 = 8;
/// Time within which the tracker must respond or close the connection.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects from a random loopback address, because a single address would run out of ports.
pub fn connect(target: SocketAddr, forge: &mut Forge) -> TcpStream {
    let source: IpAddr = match target {
        SocketAddr::V4(_) => {
            let [a, b, c]: [u8; 3] = forge.rng.random();
            Ipv4Addr::new(127, 64 | a & 63, b, c.clamp(1, 254)).into()
        }
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(source, 0).into()).unwrap();
    socket.connect_timeout(&target.into(), IO_TIMEOUT).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(IO_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(IO_TIMEOUT)).unwrap();
    stream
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
        requests.extend_from_slice(format!("GET {query} HTTP/1.1\r\nhost: a\r\n{end}\r\n").as_bytes());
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
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            panic!("no response and no close: {sent:?} {}", request[..request.len().min(500)].escape_ascii())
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
    let len = forge.rng.random_range(0..2000);
    let noise = forge.noise(len).to_vec();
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
        8 => [VALID_HEAD, b"\r\n"].concat()[..forge.rng.random_range(0..VALID_HEAD.len())].to_vec(),
        9 => {
            let mut request = [VALID_HEAD, b"\r\n"].concat();
            for _ in 0..forge.rng.random_range(1..4) {
                let at = forge.rng.random_range(0..request.len());
                request[at] = forge.rng.random();
            }
            request
        }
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

/// Holds `count` idle connections until `done`. Connections that the tracker closes are counted and reopened.
pub fn hold_idle(target: SocketAddr, count: usize, done: &AtomicBool, closed: &AtomicU64) {
    let mut forge = Forge::new(count as u64);
    let open = |forge: &mut Forge| {
        let stream = connect(target, forge);
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let mut streams: Vec<_> = (0..count).map(|_| open(&mut forge)).collect();
    while !done.load(Relaxed) {
        for stream in &mut streams {
            if !matches!(stream.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock) {
                *stream = open(&mut forge);
                closed.fetch_add(1, Relaxed);
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Trickles header bytes on `count` connections until `done`, and returns the maximum connection lifetime.
/// Connections that the tracker closes are counted and reopened.
pub fn trickle(target: SocketAddr, count: usize, done: &AtomicBool, closed: &AtomicU64) -> Duration {
    let mut forge = Forge::new(count as u64);
    let open = |forge: &mut Forge| {
        let mut stream = connect(target, forge);
        stream.write_all(b"GET /announce HTTP/1.1\r\nx: ").unwrap();
        stream.set_nonblocking(true).unwrap();
        (stream, Instant::now())
    };
    let mut streams: Vec<_> = (0..count).map(|_| open(&mut forge)).collect();
    let mut longest = Duration::ZERO;
    while !done.load(Relaxed) {
        for (stream, since) in &mut streams {
            longest = longest.max(since.elapsed());
            let is_closed = !matches!(stream.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock);
            if is_closed || stream.write(b"y").is_err() {
                (*stream, *since) = open(&mut forge);
                closed.fetch_add(1, Relaxed);
            }
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    longest
}
