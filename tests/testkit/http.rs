//! An HTTP client (BEP 3, 23, 48) that shares no code with the tracker.

use std::fs;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;

use serde_json::Value;
use torrust_bencode::{BDecodeOpt, BRefAccess, BencodeRef};

use crate::route::Route;
use crate::udp_client::Announce;

/// A connection with or without TLS.
pub trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

pub struct Reply {
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

/// Requests `target` on a new connection.
///
/// # Panics
///
/// If there is no reply.
#[track_caller]
pub fn get(addr: SocketAddr, target: &str) -> Reply {
    get_with(addr, target, "")
}

/// Like [`get`], with additional CRLF-terminated header lines.
///
/// # Panics
///
/// If there is no reply.
#[track_caller]
pub fn get_with(addr: SocketAddr, target: &str, headers: &str) -> Reply {
    send(addr, &format!("GET {target}"), headers).unwrap_or_else(|error| panic!("GET {target} at {addr}: {error}"))
}

/// Like [`get`], but returns I/O errors.
pub fn try_get(addr: SocketAddr, target: &str) -> io::Result<Reply> {
    send(addr, &format!("GET {target}"), "")
}

/// Returns whether a request for `target` gets a response with status 200.
pub fn is_ok(addr: SocketAddr, target: &str) -> bool {
    try_get(addr, target).is_ok_and(|reply| reply.status == 200)
}

/// Like [`send`], with a body whose length is added to `headers`. Panics if there is no reply.
#[track_caller]
pub fn submit(addr: SocketAddr, request: &str, headers: &str, body: &str) -> Reply {
    send_with_body(addr, request, &format!("{headers}content-length: {}\r\n", body.len()), body.as_bytes()).unwrap()
}

/// Returns the header line with the admin token of the node that uses `data_dir`.
pub fn authorization(data_dir: &Path) -> String {
    format!("authorization: Bearer {}\r\n", fs::read_to_string(data_dir.join("admin-token")).unwrap().trim())
}

/// Sends a request. `request` is the method and target, such as `GET /`.
pub fn send(addr: SocketAddr, request: &str, headers: &str) -> io::Result<Reply> {
    send_with_body(addr, request, headers, b"")
}

/// [`send`] with a body; `headers` must contain its length.
pub fn send_with_body(addr: SocketAddr, request: &str, headers: &str, body: &[u8]) -> io::Result<Reply> {
    exchange(Route::to(addr).tcp()?, request, headers, body)
}

/// Like [`get`], from the address `source`.
#[track_caller]
pub fn get_from(source: IpAddr, addr: SocketAddr, target: &str) -> Reply {
    exchange(Route::to(addr).source(source).tcp().unwrap(), &format!("GET {target}"), "", b"").unwrap()
}

/// [`send_with_body`] on an open connection.
pub fn exchange(mut stream: impl Read + Write, request: &str, headers: &str, body: &[u8]) -> io::Result<Reply> {
    let head = format!("{request} HTTP/1.1\r\nhost: tracker\r\nconnection: close\r\n{headers}\r\n");
    let sent = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body));
    let mut reply = Vec::new();
    let received = stream.read_to_end(&mut reply);
    match sent.and(received) {
        // A server may reject a request and close the connection before reading all of it, or close without
        // a TLS close_notify.
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) && !reply.is_empty() => {}
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    Reply::parse(&reply).ok_or_else(|| UnexpectedEof.into())
}

/// A connection for several requests, or for requests whose exact bytes matter.
pub struct Connection<S = TcpStream> {
    pub stream: S,
    /// What has been received after the last response.
    pub unread: Vec<u8>,
}

impl Connection {
    pub fn open(addr: SocketAddr) -> Self {
        Self::over(Route::to(addr).tcp().unwrap())
    }

    /// Connects from one of this host's addresses.
    pub fn from_address(source: impl Into<IpAddr>, addr: SocketAddr) -> Self {
        Self::over(Route::to(addr).source(source).tcp().unwrap())
    }
}

impl<S: Stream> Connection<S> {
    pub fn over(stream: S) -> Self {
        Self { stream, unread: Vec::new() }
    }

    #[track_caller]
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).unwrap();
    }

    #[track_caller]
    pub fn get(&mut self, target: &str) -> Reply {
        self.get_with(target, "")
    }

    /// Like [`Self::get`], with additional CRLF-terminated header lines.
    #[track_caller]
    pub fn get_with(&mut self, target: &str, headers: &str) -> Reply {
        self.exchange(request(target, headers))
    }

    /// Reads one response, whose body ends after its `content-length`.
    #[track_caller]
    pub fn reply(&mut self) -> Reply {
        self.try_reply().unwrap()
    }

    /// Sends the exact bytes of a request, and reads the response.
    #[track_caller]
    pub fn exchange(&mut self, request: impl AsRef<[u8]>) -> Reply {
        self.send(request);
        self.reply()
    }

    fn try_reply(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(mut reply) = Reply::parse(&self.unread)
                && reply.is_complete()
            {
                self.unread = reply.body.split_off(reply.content_length());
                return Ok(reply);
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::Error::new(UnexpectedEof, self.unread.escape_ascii().to_string())),
                length => self.unread.extend_from_slice(&chunk[..length]),
            }
        }
    }

    /// Reads until the connection closes.
    pub fn rest(&mut self) -> Vec<u8> {
        self.stream.read_to_end(&mut self.unread).unwrap();
        std::mem::take(&mut self.unread)
    }

    /// Requests a full scrape with HTTP/1.0, so that its body is not chunked. Returns `None` if there is no response.
    pub fn full_scrape(&mut self, headers: &str) -> Option<Reply> {
        self.send(format!("GET /scrape HTTP/1.0\r\n{headers}\r\n"));
        Reply::parse(&self.rest())
    }

    /// Waits until the server closes the connection. That causes a reset if it had unread data.
    #[track_caller]
    pub fn wait_closed(&mut self) {
        if let Err(error) = self.stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), ConnectionReset, "the connection is still open");
        }
    }
}

/// A keep-alive client that opens a new connection after an error, or when the server closes the old one.
pub struct Session {
    route: Route,
    connection: Option<Connection>,
}

impl Session {
    pub fn new(route: Route) -> Self {
        Self { route, connection: None }
    }

    /// Requests `target`, with additional CRLF-terminated header lines.
    pub fn get(&mut self, target: &str, headers: &str) -> io::Result<Reply> {
        let mut connection = self.connection.take().map_or_else(|| self.route.tcp().map(Connection::over), Ok)?;
        connection.stream.write_all(request(target, headers).as_bytes())?;
        let reply = connection.try_reply()?;
        self.connection = (reply.header("connection") != Some("close")).then_some(connection);
        Ok(reply)
    }
}

/// Encodes a GET request with additional CRLF-terminated header lines.
pub fn request(target: &str, headers: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nhost: tracker\r\n{headers}\r\n")
}

impl Reply {
    /// Takes all bytes after the head as the body. Returns `None` if the head is incomplete or has no status.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&bytes[..end + 4]).to_lowercase();
        Some(Self { status: head.split(' ').nth(1)?.parse().ok()?, head, body: bytes[end + 4..].to_vec() })
    }

    /// Returns whether the body has reached its `content-length`.
    fn is_complete(&self) -> bool {
        self.body.len() >= self.content_length()
    }

    fn content_length(&self) -> usize {
        self.header("content-length").map_or(0, |value| value.parse().unwrap())
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Looks up `key`, if the whole body is one bencoded dictionary with sorted keys.
    fn field(&self, key: &str) -> Option<BencodeRef<'_>> {
        let body = BencodeRef::decode(&self.body, BDecodeOpt::new(8, true, true)).ok()?;
        body.dict()?.lookup(key.as_bytes()).cloned()
    }

    /// Returns a number from the bencoded body.
    pub fn int(&self, key: &str) -> i64 {
        self.field(key).and_then(|value| value.int()).unwrap_or_else(|| panic!("no {key} in {}", self.text()))
    }

    /// Returns a string from the bencoded body.
    pub fn bytes(&self, key: &str) -> Vec<u8> {
        self.field(key).unwrap_or_else(|| panic!("no {key} in {}", self.text())).bytes().unwrap().to_vec()
    }

    /// Returns the failure reason of a reply, which has to have status 200 and plain text.
    #[track_caller]
    pub fn failure(&self) -> String {
        assert_eq!((self.status, self.header("content-type")), (200, Some("text/plain")));
        String::from_utf8(self.bytes("failure reason")).unwrap()
    }

    /// Returns whether this is the reply to a successful announce.
    pub fn is_served(&self) -> bool {
        let has = |key| self.field(key).is_some();
        self.status == 200 && has("interval") && has("peers") && !has("failure reason")
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Whether these bytes are in the body.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        self.body.windows(bytes.len()).any(|window| window == bytes)
    }
}

/// Announces a leecher on `port`. `rest` is appended to the query.
#[track_caller]
pub fn announce(tracker: SocketAddr, info_hash: &[u8; 20], port: u16, rest: &str) -> Reply {
    get(tracker, &announce_target(info_hash, port, rest))
}

/// Sends `announce` as the only request of a connection, and fails unless it is served.
pub fn announce_on(stream: impl Stream, announce: &Announce) -> io::Result<()> {
    let reply = exchange(stream, &format!("GET {}", announce.target()), "", b"")?;
    if reply.is_served() { Ok(()) } else { Err(io::Error::other(format!("{} {}", reply.status, reply.text()))) }
}

/// Sends `announce` as a trusted proxy would for the address `client`.
#[track_caller]
pub fn announce_for(client: &str, tracker: SocketAddr, announce: &Announce) -> Reply {
    get_with(tracker, &announce.target(), &format!("x-forwarded-for: {client}\r\n"))
}

/// The request target of an announce.
pub fn announce_target(info_hash: &[u8; 20], port: u16, rest: &str) -> String {
    let hash = escaped(info_hash);
    format!("/announce?info_hash={hash}&peer_id=-TR4060-0123456{port:05}&port={port}&left=1&compact=1{rest}")
}

/// The IPv4 peers of an announce's reply.
pub fn compact_peers(reply: &Reply) -> Vec<SocketAddr> {
    let key = b"5:peers";
    let at = reply.body.windows(key.len()).position(|window| window == key).unwrap() + key.len();
    let colon = at + reply.body[at..].iter().position(|byte| *byte == b':').unwrap();
    let length: usize = String::from_utf8_lossy(&reply.body[at..colon]).parse().unwrap();
    super::udp_client::compact(&reply.body[colon + 1..][..length], 6)
}

/// Returns the sorted IPv4 addresses of the peers in an announce's reply.
pub fn peer_addresses(reply: &Reply) -> Vec<String> {
    let mut addresses: Vec<_> = compact_peers(reply).iter().map(|peer| peer.ip().to_string()).collect();
    addresses.sort();
    addresses
}

/// Seeders, completed and leechers of each swarm; zeros for swarms missing from the reply.
pub fn scrape(tracker: SocketAddr, info_hashes: &[[u8; 20]]) -> Vec<[u32; 3]> {
    try_scrape(tracker, info_hashes).unwrap_or_else(|error| panic!("scrape at {tracker}: {error}"))
}

/// Like [`scrape`], but returns I/O errors.
pub fn try_scrape(tracker: SocketAddr, info_hashes: &[[u8; 20]]) -> io::Result<Vec<[u32; 3]>> {
    let query: Vec<_> = info_hashes.iter().map(|hash| format!("info_hash={}", escaped(hash))).collect();
    let reply = try_get(tracker, &format!("/scrape?{}", query.join("&")))?;
    Ok(info_hashes.iter().map(|hash| scraped(&reply, hash)).collect())
}

/// Returns the seeders, completions and leechers of a swarm in the reply to a scrape, or zeros if it is missing.
pub fn scraped(reply: &Reply, hash: &[u8; 20]) -> [u32; 3] {
    let body = &reply.body;
    let key = [b"20:", &hash[..]].concat();
    let Some(at) = body.windows(23).position(|window| window == key) else { return [0; 3] };
    let entry = &body[at + 23..];
    [&b"8:completei"[..], b"10:downloadedi", b"10:incompletei"].map(|name| {
        let at = entry.windows(name.len()).position(|window| window == name).unwrap() + name.len();
        let digits: Vec<u8> = entry[at..].iter().copied().take_while(u8::is_ascii_digit).collect();
        String::from_utf8(digits).unwrap().parse().unwrap()
    })
}

/// An info hash with all its bytes percent-encoded.
pub fn escaped(info_hash: &[u8; 20]) -> String {
    info_hash.map(|byte| format!("%{byte:02x}")).concat()
}

/// Extracts a string from a bencoded dictionary.
pub fn text_field(body: &[u8], key: &str) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let (length, rest) = text.split_once(&format!("{}:{key}", key.len()))?.1.split_once(':')?;
    Some(rest[..length.parse().ok()?].to_owned())
}
