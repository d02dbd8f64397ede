//! Clients as a public tracker sees them: Poisson arrivals, each from its own address, with a connect and one announce.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use socket2::{MsgHdr, SockAddr, SockRef};
use tidings_testkit::udp_client::{ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, be32, head, leecher};
use tidings_tracker::net::bind;

use crate::workload::PEERS_WANTED;

/// A few of them are large, and most have one or two peers.
pub const SWARMS: u32 = 50_000;

/// The address of the first client.
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(127, 32, 0, 0);
/// Time for the last replies.
const GRACE_PERIOD: Duration = Duration::from_millis(200);

/// What the clients have seen.
#[derive(Debug, Default)]
pub struct Seen {
    pub clients: u32,
    /// Peers in all replies.
    pub peers: u64,
    /// The round trip of each answered announce.
    pub latencies: Vec<Duration>,
}

impl Seen {
    /// Returns a quantile of the latencies, in milliseconds.
    pub fn latency_millis(&mut self, quantile: f64) -> f64 {
        self.latencies.sort_unstable();
        let latency = self.latencies.get((self.latencies.len() as f64 * quantile) as usize);
        latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

/// The clients of one tracker. Every instance sends the same requests.
pub struct Clients {
    socket: UdpSocket,
    /// The nodes of the tracker, which get the clients in turn.
    nodes: Vec<SockAddr>,
    random: StdRng,
    /// When each client has sent its last request. The index is its transaction ID.
    sent: Vec<Instant>,
}

impl Clients {
    pub fn new(nodes: &[SocketAddrV4]) -> Result<Self> {
        Ok(Self {
            socket: bind::udp((Ipv4Addr::UNSPECIFIED, 0).into(), false)?,
            nodes: nodes.iter().copied().map(SockAddr::from).collect(),
            random: StdRng::seed_from_u64(1),
            sent: Vec::new(),
        })
    }

    /// Starts `rate` new clients per second for `length`, and returns what they have seen.
    pub fn run(&mut self, rate: u32, length: Duration) -> Result<Seen> {
        let mut seen = Seen::default();
        let mut next_arrival = Instant::now();
        let end = next_arrival + length;
        let first_client = self.sent.len();
        let mut buffer = [0; 2048];
        while Instant::now() < end + GRACE_PERIOD {
            if next_arrival < end && next_arrival <= Instant::now() {
                let client = self.sent.len() as u32;
                self.sent.push(Instant::now());
                self.send(client, &head(CONNECT_MAGIC, CONNECT, client))?;
                seen.clients += 1;
                let gap = -(1.0 - self.random.random::<f64>()).ln() / f64::from(rate);
                next_arrival += Duration::from_secs_f64(gap);
            }
            match self.socket.recv(&mut buffer) {
                Ok(length @ 16..) if be32(&buffer[4..]) as usize >= first_client => {
                    self.handle_reply(&buffer[..length], &mut seen)?;
                }
                // Sleeping would bunch the arrivals.
                _ => std::thread::yield_now(),
            }
        }
        Ok(seen)
    }

    fn handle_reply(&mut self, reply: &[u8], seen: &mut Seen) -> Result<()> {
        let client = be32(&reply[4..]);
        let sent = self.sent.get_mut(client as usize).context("a reply has an unknown transaction ID")?;
        match be32(reply) {
            CONNECT => {
                *sent = Instant::now();
                let connection_id = u64::from_be_bytes(reply[8..16].try_into()?);
                self.send(client, &announce(client).bytes(connection_id, client))?;
            }
            ANNOUNCE => {
                seen.latencies.push(sent.elapsed());
                seen.peers += reply.len().saturating_sub(20) as u64 / 6;
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&self, client: u32, request: &[u8]) -> Result<()> {
        let node = &self.nodes[client as usize % self.nodes.len()];
        let source = source_address(Ipv4Addr::from_bits(FIRST_CLIENT.to_bits() + client));
        let buffers = [IoSlice::new(request)];
        let message = MsgHdr::new().with_addr(node).with_buffers(&buffers).with_control(&source);
        SockRef::from(&self.socket).sendmsg(&message, 0)?;
        Ok(())
    }
}

/// Encodes an `IP_PKTINFO` control message that sets the source address of a datagram (ip(7)).
fn source_address(ip: Ipv4Addr) -> Vec<u8> {
    let length = size_of::<libc::cmsghdr>() + size_of::<libc::in_pktinfo>();
    let mut message = Vec::with_capacity(length);
    message.extend(length.to_ne_bytes());
    message.extend(libc::IPPROTO_IP.to_ne_bytes());
    message.extend(libc::IP_PKTINFO.to_ne_bytes());
    // Any interface, the source, and a destination that is only used when receiving.
    message.extend([[0; 4], ip.octets(), [0; 4]].as_flattened());
    message
}

pub fn info_hash(swarm: u32) -> [u8; 20] {
    let mut hash = [0; 20];
    for (index, part) in hash.chunks_mut(8).enumerate() {
        let bytes = scatter((swarm, index)).to_be_bytes();
        part.copy_from_slice(&bytes[..part.len()]);
    }
    hash
}

/// Maps `key` to a pseudo-random number. Seeding a generator for each client would slow the clients down.
fn scatter(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

fn announce(client: u32) -> Announce {
    let position = scatter(client) as f64 / u64::MAX as f64;
    let mut announce = leecher(6881);
    announce.info_hash = info_hash((position.powi(3) * f64::from(SWARMS)) as u32);
    announce.peer_id[16..].copy_from_slice(&client.to_be_bytes());
    announce.num_want = PEERS_WANTED as i32;
    announce
}
