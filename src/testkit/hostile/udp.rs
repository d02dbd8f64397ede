//! UDP attackers, which also check every reply for amplification.

use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::RngExt;
use tidings_protocol::Family;
use tidings_protocol::udp::{ConnectionId, Response, TransactionId, encode_connect, parse_response};

use super::forge::Forge;

/// Datagrams that an attacker sends before waiting for the tracker. Without this flow control, the kernel would drop
/// most of the attack and many client requests.
const BATCH_SIZE: u64 = 32;
/// The default of `limits.max_udp_reply_size`.
const MAX_REPLY_BYTES: usize = 1232;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct AttackStats {
    /// Datagrams sent, including connects.
    pub sent: AtomicU64,
    pub replies: AtomicU64,
    /// Replies to sources without a valid connection id. None may be longer than its request.
    pub unverified_replies: AtomicU64,
}

/// Sends datagrams until `quota` is exhausted.
pub fn attack(target: SocketAddr, seed: u64, quota: &AtomicU64, stats: &AttackStats) {
    let mut forge = Forge::new(seed);
    let mut stolen = ConnectionId(forge.rng.random());
    let mut batch = 0u64;
    let mut earlier = HashSet::new();
    while quota.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(BATCH_SIZE)).is_ok() {
        if batch.is_multiple_of(1000) && target.is_ipv4() {
            stolen = Attacker::new(target, source(target, true, &mut forge), stats).connect(&mut forge);
        }
        let verified = forge.rng.random_range(0..4) == 0;
        let mut attacker = Attacker::new(target, source(target, verified, &mut forge), stats);
        attacker.earlier = earlier;
        if verified {
            attacker.verified = Some(attacker.connect(&mut forge));
        }
        batch += 1;
        attacker.send_batch(&mut forge, stolen);
        // Both directions are FIFO, so this reply follows all earlier replies that need no owner.
        attacker.connect(&mut forge);
        earlier = attacker.finish();
    }
}

/// Returns a random loopback address. Verified and unverified sources use disjoint networks.
fn source(target: SocketAddr, verified: bool, forge: &mut Forge) -> IpAddr {
    if target.is_ipv6() {
        return Ipv6Addr::LOCALHOST.into();
    }
    let [a, b, c]: [u8; 3] = forge.rng.random();
    Ipv4Addr::new(127, if verified { 128 | a } else { 64 | a & 63 }, b, c.clamp(1, 254)).into()
}

struct Attacker<'a> {
    socket: UdpSocket,
    family: Family,
    /// The attacker's valid connection id, if it uses one.
    verified: Option<ConnectionId>,
    /// Size of the longest request per transaction id.
    request_sizes: HashMap<u32, usize>,
    /// Transaction ids of earlier verified attackers. IPv6 attackers share one address and soon reuse ports, so an
    /// owner's reply may reach a later attacker.
    earlier: HashSet<u32>,
    stats: &'a AttackStats,
}

impl<'a> Attacker<'a> {
    fn new(target: SocketAddr, source: IpAddr, stats: &'a AttackStats) -> Self {
        let socket = UdpSocket::bind((source, 0)).unwrap();
        socket.connect(target).unwrap();
        socket.set_read_timeout(Some(CONNECT_TIMEOUT)).unwrap();
        let family = if target.is_ipv4() { Family::V4 } else { Family::V6 };
        Self { socket, family, verified: None, request_sizes: HashMap::new(), earlier: HashSet::new(), stats }
    }

    /// Returns the transaction ids whose replies may still be pending.
    fn finish(mut self) -> HashSet<u32> {
        if self.earlier.len() > 1 << 16 {
            self.earlier.clear();
        }
        if self.verified.is_some() && self.family == Family::V6 {
            self.earlier.extend(self.request_sizes.into_keys());
        }
        self.earlier
    }

    fn send(&mut self, datagram: &[u8]) {
        if let Some(bytes) = datagram.get(12..16) {
            let transaction_id = u32::from_be_bytes(bytes.try_into().unwrap());
            let longest = self.request_sizes.entry(transaction_id).or_default();
            *longest = datagram.len().max(*longest);
        }
        self.socket.send(datagram).unwrap();
        self.stats.sent.fetch_add(1, Relaxed);
    }

    fn send_batch(&mut self, forge: &mut Forge, stolen: ConnectionId) {
        let mut datagram = Vec::new();
        for _ in 0..BATCH_SIZE {
            let id = self.verified.unwrap_or_else(|| match forge.rng.random_range(0..4) {
                // The id of another address, one from an hour ago, zero, or a random one.
                0 => stolen,
                1 => ConnectionId(stolen.0.wrapping_sub(3600 << 32)),
                2 => ConnectionId(0),
                _ => ConnectionId(forge.rng.random()),
            });
            forge.datagram(id, &mut datagram);
            self.send(&datagram);
        }
    }

    /// Obtains a connection id, and checks all replies that arrive before it.
    fn connect(&mut self, forge: &mut Forge) -> ConnectionId {
        let mut buffer = [0; 65_536];
        let expected = TransactionId(forge.rng.random());
        let mut request = Vec::new();
        encode_connect(&mut request, expected);
        self.send(&request);
        loop {
            let len = match self.socket.recv(&mut buffer) {
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("connect timed out"),
                Err(error) => panic!("tracker is unreachable: {error}"),
            };
            if let Response::Connect { transaction_id, connection_id } = self.check(&buffer[..len])
                && transaction_id == expected
            {
                return connection_id;
            }
        }
    }

    fn check<'b>(&self, reply: &'b [u8]) -> Response<'b> {
        self.stats.replies.fetch_add(1, Relaxed);
        let response = parse_response(reply, self.family).unwrap();
        assert!(reply.len() <= MAX_REPLY_BYTES, "{} bytes", reply.len());
        let Some(&request_size) = self.request_sizes.get(&response.transaction_id().0) else {
            assert!(self.earlier.contains(&response.transaction_id().0), "unsolicited reply: {response:?}");
            return response;
        };
        if self.verified.is_none() {
            self.stats.unverified_replies.fetch_add(1, Relaxed);
            assert!(reply.len() <= request_size, "amplification from {request_size} to {} bytes", reply.len());
            assert!(
                matches!(response, Response::Connect { .. } | Response::Error { .. }),
                "an unverified source was served: {response:?}"
            );
        }
        response
    }
}
