//! Clients as a public tracker sees them: Poisson arrivals, each from its own address, with a connect and one announce.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use socket2::{MsgHdr, SockAddr, SockRef};
use tidings_testkit::udp_client::{ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, be32, head, leecher};
use tidings_tracker::net::{BatchReceiver, bind};

use crate::memory::PEERS;
use crate::population;
use crate::workload::PEERS_WANTED;

/// A few of them are large, and most have one or two peers.
pub const SWARMS: u32 = 50_000;

/// The address of the first client.
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(127, 32, 0, 0);
/// The /8 of [`Crowd::Public`]. Unlike a private network, it is subject to the default rate limits.
pub const PUBLIC_NETWORK: Ipv4Addr = Ipv4Addr::new(11, 0, 0, 0);
/// The torrents from which [`Crowd::Public`] draws.
pub const PUBLIC_SWARMS: u32 = PEERS / 2;
/// The clients that wait for a reply while a tracker is being filled.
const IN_FLIGHT: usize = 1000;
/// The replies that one system call reads.
const BATCH: usize = 64;
/// Time for the last replies.
const GRACE_PERIOD: Duration = Duration::from_millis(200);

/// Who the clients are.
#[derive(Clone, Copy, Debug)]
pub enum Crowd {
    /// Each is a new peer with a loopback address.
    Newcomers,
    /// The first [`PEERS`] are new, and each later one is any of those. Their torrents follow Zipf's law.
    Public,
}

impl Crowd {
    fn peer(self, client: u32) -> u32 {
        match self {
            Self::Public if client >= PEERS => (scatter(client) % u64::from(PEERS)) as u32,
            _ => client,
        }
    }

    fn address(self, client: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(match self {
            Self::Newcomers => FIRST_CLIENT.to_bits() + client,
            // An odd factor scatters them over the network without a collision.
            Self::Public => PUBLIC_NETWORK.to_bits() + (self.peer(client) + 1).wrapping_mul(0x9E37_79B9) % (1 << 24),
        })
    }

    fn announce(self, client: u32) -> Announce {
        let peer = self.peer(client);
        let swarm = match self {
            Self::Newcomers => ((scatter(peer) as f64 / u64::MAX as f64).powi(3) * f64::from(SWARMS)) as u32,
            Self::Public => population::torrent(peer.into(), PUBLIC_SWARMS),
        };
        let mut announce = Announce { info_hash: info_hash(swarm), num_want: PEERS_WANTED as i32, ..leecher(6881) };
        announce.peer_id[16..].copy_from_slice(&peer.to_be_bytes());
        announce
    }
}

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
    /// A system call for each reply would keep a slow core from sending 20,000 clients a second.
    receiver: BatchReceiver,
    /// The nodes of the tracker, which get the clients in turn.
    nodes: Vec<SockAddr>,
    crowd: Crowd,
    random: StdRng,
    /// When each client has sent its last request. The index is its transaction ID.
    sent: Vec<Instant>,
}

impl Clients {
    pub fn new(nodes: &[SocketAddrV4], crowd: Crowd) -> Result<Self> {
        Ok(Self {
            socket: bind::udp((Ipv4Addr::UNSPECIFIED, 0).into(), false)?,
            receiver: BatchReceiver::new(BATCH, 2048),
            nodes: nodes.iter().copied().map(SockAddr::from).collect(),
            crowd,
            random: StdRng::seed_from_u64(1),
            sent: Vec::new(),
        })
    }

    /// Announces each of the [`PEERS`] once, as fast as the tracker answers.
    pub fn fill(&mut self) -> Result<()> {
        let mut seen = Seen::default();
        let mut lost = 0;
        let mut last_reply = Instant::now();
        while self.sent.len() < PEERS as usize {
            let waiting = self.sent.len().saturating_sub(seen.latencies.len() + lost);
            for _ in 0..IN_FLIGHT.saturating_sub(waiting).min(BATCH / 2) {
                self.connect()?;
            }
            if self.handle_replies(0, &mut seen)? > 0 {
                last_reply = Instant::now();
            } else if last_reply.elapsed() > GRACE_PERIOD {
                lost += waiting;
                ensure!(lost < PEERS as usize / 50, "{lost} of the first {} peers got no reply", self.sent.len());
                last_reply = Instant::now();
            } else if waiting >= IN_FLIGHT {
                std::thread::yield_now();
            }
        }
        Ok(())
    }

    fn connect(&mut self) -> Result<()> {
        let client = self.sent.len() as u32;
        self.sent.push(Instant::now());
        self.send(client, &head(CONNECT_MAGIC, CONNECT, client))
    }

    /// Starts `rate` new clients per second for `length`, and returns what they have seen.
    pub fn run(&mut self, rate: u32, length: Duration) -> Result<Seen> {
        let mut seen = Seen::default();
        let mut next_arrival = Instant::now();
        let end = next_arrival + length;
        let first_client = self.sent.len();
        while Instant::now() < end + GRACE_PERIOD {
            // Even if the clients fall behind, they go on reading their replies.
            for _ in 0..BATCH / 2 {
                if next_arrival >= end.min(Instant::now()) {
                    break;
                }
                self.connect()?;
                seen.clients += 1;
                let gap = -(1.0 - self.random.random::<f64>()).ln() / f64::from(rate);
                next_arrival += Duration::from_secs_f64(gap);
            }
            if self.handle_replies(first_client, &mut seen)? == 0 {
                // Sleeping would bunch the arrivals.
                std::thread::yield_now();
            }
        }
        Ok(seen)
    }

    /// Reads a batch of replies, and returns its size. Replies to clients before `first_client` are ignored.
    fn handle_replies(&mut self, first_client: usize, seen: &mut Seen) -> Result<usize> {
        let count = self.receiver.receive(self.socket.as_fd()).unwrap_or(0);
        for at in 0..count {
            let (reply, _) = self.receiver.datagram(at);
            if reply.len() < 16 || (be32(&reply[4..]) as usize) < first_client {
                continue;
            }
            let client = be32(&reply[4..]);
            let sent = self.sent.get_mut(client as usize).context("a reply has an unknown transaction ID")?;
            match be32(reply) {
                CONNECT => {
                    *sent = Instant::now();
                    let connection_id = u64::from_be_bytes(reply[8..16].try_into()?);
                    self.send(client, &self.crowd.announce(client).bytes(connection_id, client))?;
                }
                ANNOUNCE => {
                    seen.latencies.push(sent.elapsed());
                    seen.peers += reply.len().saturating_sub(20) as u64 / 6;
                }
                _ => {}
            }
        }
        Ok(count)
    }

    fn send(&self, client: u32, request: &[u8]) -> Result<()> {
        let node = &self.nodes[client as usize % self.nodes.len()];
        let source = source_address(self.crowd.address(client));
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
