//! UDP attackers, which also check every reply for amplification.

use std::collections::{HashMap, HashSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::RngExt;
use tidings_protocol::Family;
use tidings_protocol::udp::{Response, parse_response};

use super::forge::Forge;
use crate::route::Route;
use crate::udp_client::{CONNECT, CONNECT_MAGIC, head};

/// Datagrams that an attacker sends before waiting for the tracker. Without this flow control, the kernel would drop
/// most of the attack and many client requests.
const BATCH_SIZE: u64 = 32;
/// The default of `limits.max_udp_reply_size`.
const MAX_REPLY_BYTES: usize = 1232;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sources with and without a valid connection id use disjoint networks.
const VERIFIED_NETWORK: u8 = 128;
const UNVERIFIED_NETWORK: u8 = 64;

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
    let mut stolen = forge.rng.random();
    let mut batch = 0u64;
    let mut earlier = HashSet::new();
    while quota.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(BATCH_SIZE)).is_ok() {
        if batch.is_multiple_of(1000) && target.is_ipv4() {
            stolen = Attacker::new(forge.route(target, VERIFIED_NETWORK), stats).connect(&mut forge);
        }
        let verified = forge.rng.random_range(0..4) == 0;
        let network = if verified { VERIFIED_NETWORK } else { UNVERIFIED_NETWORK };
        let mut attacker = Attacker::new(forge.route(target, network), stats);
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

struct Attacker<'a> {
    socket: UdpSocket,
    family: Family,
    /// The attacker's valid connection id, if it uses one.
    verified: Option<u64>,
    /// Size of the longest request per transaction id.
    request_sizes: HashMap<u32, usize>,
    /// Transaction ids of earlier verified attackers. IPv6 attackers share one address and soon reuse ports, so an
    /// owner's reply may reach a later attacker.
    earlier: HashSet<u32>,
    stats: &'a AttackStats,
}

impl<'a> Attacker<'a> {
    fn new(route: Route, stats: &'a AttackStats) -> Self {
        let socket = route.timeout(CONNECT_TIMEOUT).udp().unwrap();
        let family = if socket.local_addr().unwrap().is_ipv4() { Family::V4 } else { Family::V6 };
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

    fn send_batch(&mut self, forge: &mut Forge, stolen: u64) {
        for _ in 0..BATCH_SIZE {
            let id = self.verified.unwrap_or_else(|| match forge.rng.random_range(0..4) {
                // The id of another address, one from an hour ago, zero, or a random one.
                0 => stolen,
                1 => stolen.wrapping_sub(3600 << 32),
                2 => 0,
                _ => forge.rng.random(),
            });
            self.send(&forge.datagram(id));
        }
    }

    /// Obtains a connection id, and checks all replies that arrive before it.
    fn connect(&mut self, forge: &mut Forge) -> u64 {
        let mut buffer = [0; 65_536];
        let expected = forge.rng.random();
        self.send(&head(CONNECT_MAGIC, CONNECT, expected));
        loop {
            let len = self.socket.recv(&mut buffer).expect("a connect is not answered");
            if let Response::Connect { transaction_id, connection_id } = self.check(&buffer[..len])
                && transaction_id.0 == expected
            {
                return connection_id.0;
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
