//! Generator of malformed and extreme datagrams.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::route::Route;
use crate::udp_client::{Announce, CONNECT, CONNECT_MAGIC, SCRAPE, head};

/// Size of an oversized datagram, close to the UDP maximum.
const OVERSIZED_BYTES: usize = 65_000;

/// A deterministic, seeded generator.
pub struct Forge {
    pub rng: SmallRng,
    noise: Vec<u8>,
}

impl Forge {
    pub fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let noise = (0..1 << 18).map(|_| rng.random()).collect();
        Self { rng, noise }
    }

    pub fn noise(&mut self, len: usize) -> &[u8] {
        let start = self.rng.random_range(0..self.noise.len() - len);
        &self.noise[start..start + len]
    }

    /// Returns at most `max` random bytes.
    pub fn some_noise(&mut self, max: usize) -> Vec<u8> {
        let len = self.rng.random_range(0..=max);
        self.noise(len).to_vec()
    }

    /// Returns a route from a random address in 127.`network`.0.0/10, because a single one would run out of ports.
    pub(super) fn route(&mut self, target: SocketAddr, network: u8) -> Route {
        let [a, b, c]: [u8; 3] = self.rng.random();
        let route = Route::to(target);
        if target.is_ipv4() { route.source([127, network | a & 63, b, c.clamp(1, 254)]) } else { route }
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.rng.random_range(0..values.len())]
    }

    /// Returns a random datagram. Those that are derived from requests carry the connection id `id`.
    pub fn datagram(&mut self, id: u64) -> Vec<u8> {
        let request = self.request(id);
        match self.rng.random_range(0..200) {
            0..30 => self.some_noise(1500),
            30..34 => Vec::new(),
            34..36 => self.noise(OVERSIZED_BYTES).to_vec(),
            // Around the size of the tracker's buffer.
            36..40 => [&request, self.noise(2100)].concat()[..self.rng.random_range(2000..2100)].to_vec(),
            40..75 => self.truncate(request),
            75..120 => self.mutate(request),
            120..150 => [self.announce(id), self.options()].concat(),
            150..165 => [self.pick(&OTHER_PROTOCOLS), &self.some_noise(40)].concat(),
            // Replies, and requests with unknown actions.
            165..180 => [vec![0, 0, 0, self.rng.random_range(0..6)], self.some_noise(100)].concat(),
            _ => request,
        }
    }

    /// Returns a well-formed request with arbitrary values.
    fn request(&mut self, id: u64) -> Vec<u8> {
        match self.rng.random_range(0..10) {
            0..2 => head(CONNECT_MAGIC, CONNECT, self.rng.random()),
            2..4 => self.scrape(id, 0..=100),
            _ => self.announce(id),
        }
    }

    /// Returns a scrape whose number of random info hashes is within `count`.
    pub(super) fn scrape(&mut self, id: u64, count: RangeInclusive<usize>) -> Vec<u8> {
        let count = self.rng.random_range(count);
        [&head(id, SCRAPE, self.rng.random()), self.noise(20 * count)].concat()
    }

    fn announce(&mut self, id: u64) -> Vec<u8> {
        let extremes = [0, 1, -1, i64::MIN, i64::MAX, self.rng.random()];
        let announce = Announce {
            info_hash: if self.rng.random() { [1; 20] } else { self.rng.random() },
            peer_id: self.rng.random(),
            event: self.rng.random_range(0..4),
            left: self.pick(&extremes),
            num_want: self.pick(&extremes) as i32,
            port: if self.rng.random_range(0..10) == 0 { 0 } else { self.rng.random() },
            downloaded: 0,
        };
        announce.bytes(id, self.rng.random())
    }

    /// Returns malformed BEP 41 options: wrong lengths, unknown types and long padding.
    fn options(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        let end = self.rng.random_range(0..=600);
        while out.len() < end {
            match self.rng.random_range(0..4) {
                0 => out.resize(out.len() + self.rng.random_range(1..50), 1),
                1 => out.extend_from_slice(&[2, self.rng.random()]),
                2 => out.extend_from_slice(&[self.rng.random(), self.rng.random(), 0]),
                _ => out.extend(self.some_noise(300)),
            }
        }
        out
    }

    pub(super) fn truncate(&mut self, mut out: Vec<u8>) -> Vec<u8> {
        out.truncate(self.rng.random_range(0..=out.len()));
        out
    }

    pub(super) fn mutate(&mut self, mut out: Vec<u8>) -> Vec<u8> {
        for _ in 0..self.rng.random_range(1..5) {
            let at = self.rng.random_range(0..out.len());
            match self.rng.random_range(0..5) {
                0 => out[at] ^= 1 << self.rng.random_range(0..8),
                1 => out[at] = [0, 1, 0x7f, 0x80, 0xff][self.rng.random_range(0..5)],
                2 => out[at] = self.rng.random(),
                3 => out.insert(at, self.rng.random()),
                _ if out.len() > 1 => drop(out.remove(at)),
                _ => {}
            }
        }
        out
    }
}

/// Stray traffic on public UDP ports: DHT, uTP, DNS, HTTP, SIP and QUIC.
const OTHER_PROTOCOLS: [&[u8]; 6] = [
    b"d1:ad2:id20:abcdefghij0123456789e1:q4:ping1:t2:aa1:y1:qe",
    b"\x41\x00\x12\x34\x00\x00\x00\x01\x00\x00\x00\x00\x00\x10\x00\x00\x00\x01\x00\x00",
    b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x07example\x03com\x00\x00\x01\x00\x01",
    b"GET /announce HTTP/1.1\r\n\r\n",
    b"OPTIONS sip:nm SIP/2.0\r\nVia: SIP/2.0/UDP nm;branch=foo\r\n\r\n",
    b"\xc0\x00\x00\x00\x01\x08\x00\x01\x02\x03\x04\x05\x06\x07",
];
