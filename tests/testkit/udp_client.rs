//! A UDP client (BEP 15) that shares no code with the tracker.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use crate::http::escaped;
use crate::route::Route;

pub const CONNECT_MAGIC: u64 = 0x417_2710_1980;
pub const HASH: [u8; 20] = *b"\x12\x34an info hash \xff\x00\x01 +";

pub const CONNECT: u32 = 0;
pub const ANNOUNCE: u32 = 1;
pub const SCRAPE: u32 = 2;
pub const ERROR: u32 = 3;

pub const COMPLETED: u32 = 1;
pub const STARTED: u32 = 2;
pub const STOPPED: u32 = 3;

/// A socket with a connection id.
pub struct Client {
    pub socket: UdpSocket,
    pub id: u64,
}

/// The fields of an announce that tests vary.
#[derive(Clone, Copy)]
pub struct Announce {
    pub info_hash: [u8; 20],
    pub peer_id: [u8; 20],
    pub downloaded: u64,
    pub left: i64,
    pub event: u32,
    pub num_want: i32,
    pub port: u16,
}

/// A `started` announce of a leecher on `port`. A tracker does not store the ports 0 and 1.
pub fn leecher(port: u16) -> Announce {
    Announce {
        info_hash: HASH,
        peer_id: format!("-TR4060-0123456{port:05}").as_bytes().try_into().unwrap(),
        downloaded: 0,
        left: 1,
        event: STARTED,
        num_want: -1,
        port,
    }
}

/// The reply to an announce.
#[derive(Debug, PartialEq)]
pub struct Reply {
    pub interval: u32,
    pub leechers: u32,
    pub seeders: u32,
    pub peers: Vec<SocketAddr>,
    pub bytes: usize,
}

impl Announce {
    /// Returns the request target of the same announce over HTTP.
    pub fn target(&self) -> String {
        let Self { port, downloaded, left, num_want, .. } = self;
        let [hash, peer_id] = [&self.info_hash, &self.peer_id].map(escaped);
        let event = ["", "&event=completed", "&event=started", "&event=stopped"][self.event as usize];
        let downloaded = if *downloaded == 0 { String::new() } else { format!("&downloaded={downloaded}") };
        let num_want = if *num_want < 0 { String::new() } else { format!("&numwant={num_want}") };
        format!(
            "/announce?info_hash={hash}&peer_id={peer_id}&port={port}&left={left}&compact=1{downloaded}{event}{num_want}"
        )
    }

    pub fn bytes(&self, id: u64, transaction: u32) -> Vec<u8> {
        let mut bytes = head(id, ANNOUNCE, transaction);
        bytes.extend(self.info_hash);
        bytes.extend(self.peer_id);
        bytes.extend(self.downloaded.to_be_bytes());
        bytes.extend(self.left.to_be_bytes());
        bytes.extend(0u64.to_be_bytes());
        bytes.extend(self.event.to_be_bytes());
        bytes.extend(0u32.to_be_bytes());
        bytes.extend(7u32.to_be_bytes());
        bytes.extend(self.num_want.to_be_bytes());
        bytes.extend(self.port.to_be_bytes());
        assert_eq!(bytes.len(), 98);
        bytes
    }
}

/// Returns a new transaction id. A tracker takes a request with an earlier one for a retransmission.
pub fn next_transaction() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0x0102_0304);
    NEXT.fetch_add(1, Relaxed)
}

pub fn head(id: u64, action: u32, transaction: u32) -> Vec<u8> {
    [&id.to_be_bytes()[..], &action.to_be_bytes(), &transaction.to_be_bytes()].concat()
}

impl Client {
    /// Connects to a tracker.
    pub fn new(tracker: SocketAddr) -> Self {
        Self::from_address(tracker, tracker.ip())
    }

    /// Connects from one of this host's addresses.
    pub fn from_address(tracker: SocketAddr, source: impl Into<IpAddr>) -> Self {
        Self::over(Route::to(tracker).source(source)).expect("connect timed out")
    }

    /// Connects over `route`. Returns `None` if the tracker does not reply.
    pub fn over(route: Route) -> Option<Self> {
        let mut client = Self { socket: route.udp().ok()?, id: 0 };
        client.id = client.request_id()?;
        Some(client)
    }

    /// Gets a new connection id.
    pub fn connect(&mut self) {
        self.id = self.request_id().expect("connect timed out");
    }

    fn request_id(&self) -> Option<u64> {
        let transaction = next_transaction();
        let reply = self.request(&head(CONNECT_MAGIC, CONNECT, transaction))?;
        assert_eq!((reply.len(), be32(&reply[0..]), be32(&reply[4..])), (16, CONNECT, transaction));
        Some(u64::from_be_bytes(reply[8..].try_into().unwrap()))
    }

    /// Sends an announce once, and returns whether it is served.
    pub fn is_served(&self, announce: &Announce) -> bool {
        self.request(&announce.bytes(self.id, next_transaction())).is_some_and(|reply| be32(&reply) == ANNOUNCE)
    }

    /// Sends an announce without waiting for the reply, and returns its transaction id.
    pub fn send(&self, announce: &Announce) -> u32 {
        let transaction = next_transaction();
        self.socket.send(&announce.bytes(self.id, transaction)).unwrap();
        transaction
    }

    /// Sends announces in bursts of `burst`, and asserts that each gets exactly one reply.
    pub fn announce_all(&self, burst: usize, announces: impl IntoIterator<Item = Announce>) {
        for burst in Vec::from_iter(announces).chunks(burst) {
            let mut pending: HashSet<u32> = burst.iter().map(|announce| self.send(announce)).collect();
            while !pending.is_empty() {
                let mut reply = [0; 8];
                self.socket.recv(&mut reply).expect("an announce is not answered");
                assert_eq!(be32(&reply), ANNOUNCE);
                assert!(pending.remove(&be32(&reply[4..])), "a reply is repeated or unsolicited");
            }
        }
    }

    /// Sends a request once and returns the reply; `None` on timeout or if the tracker is unreachable.
    pub fn request(&self, request: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = [0; 65_536];
        // Drops late replies to earlier requests.
        self.socket.set_nonblocking(true).unwrap();
        while self.socket.recv(&mut buffer).is_ok() {}
        self.socket.set_nonblocking(false).unwrap();

        self.socket.send(request).ok()?;
        let len = self.socket.recv(&mut buffer).ok()?;
        Some(buffer[..len].to_vec())
    }

    /// Announces and reads the reply, whose stride is that of this socket's family.
    pub fn announce(&self, announce: &Announce) -> Reply {
        self.announce_bytes(&announce.bytes(self.id, next_transaction()))
    }

    pub fn announce_bytes(&self, request: &[u8]) -> Reply {
        let reply = self.request(request).expect("announce timed out");
        assert_eq!((be32(&reply), be32(&reply[4..])), (ANNOUNCE, be32(&request[12..])), "{}", reply.escape_ascii());
        let stride = if self.socket.local_addr().unwrap().is_ipv4() { 6 } else { 18 };
        let peers = compact(&reply[20..], stride);
        let [interval, leechers, seeders] = [8, 12, 16].map(|at| be32(&reply[at..]));
        Reply { interval, leechers, seeders, peers, bytes: reply.len() }
    }

    /// Seeders, completed and leechers of each swarm.
    pub fn scrape(&self, info_hashes: &[[u8; 20]]) -> Vec<[u32; 3]> {
        let mut request = head(self.id, SCRAPE, 9);
        request.extend(info_hashes.concat());
        scraped(&self.request(&request).expect("scrape timed out"))
    }

    /// Sends a request that must fail, and returns the error message.
    pub fn error(&self, request: &[u8]) -> String {
        let reply = self.request(request).expect("request timed out");
        assert_eq!(be32(&reply), ERROR, "{}", reply.escape_ascii());
        assert_eq!(reply[4..8], request[12..16], "the transaction id");
        String::from_utf8(reply[8..].to_vec()).unwrap()
    }
}

pub fn scraped(reply: &[u8]) -> Vec<[u32; 3]> {
    assert_eq!((be32(reply), be32(&reply[4..])), (SCRAPE, 9));
    let (entries, rest) = reply[8..].as_chunks::<12>();
    assert!(rest.is_empty());
    entries.iter().map(|entry| [0, 4, 8].map(|at| be32(&entry[at..]))).collect()
}

/// A socket connected to `tracker`, which must be a local address.
pub fn socket(tracker: SocketAddr) -> UdpSocket {
    Route::to(tracker).source(tracker.ip()).udp().unwrap()
}

pub fn be32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().unwrap())
}

/// Parses compact peers.
pub fn compact(bytes: &[u8], stride: usize) -> Vec<SocketAddr> {
    let chunks = bytes.chunks_exact(stride);
    assert!(chunks.remainder().is_empty(), "{} is not a multiple of {stride}", bytes.len());
    let peer = |bytes: &[u8]| {
        let (ip, port) = bytes.split_at(stride - 2);
        let ip = match stride {
            6 => IpAddr::from(<[u8; 4]>::try_from(ip).unwrap()),
            _ => IpAddr::from(<[u8; 16]>::try_from(ip).unwrap()),
        };
        SocketAddr::new(ip, u16::from_be_bytes([port[0], port[1]]))
    };
    chunks.map(peer).collect()
}
