//! Simulated datagrams without serialisation, needed because chitchat's codec is private.
//!
//! Only a ticket number travels over turmoil's UDP, and the receiver looks up the payload in a shared table. Loss,
//! delay and partitions still apply.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use turmoil::net::UdpSocket;

use super::World;
use super::clients::{ClientRequest, ClientResponse};
use super::gossip::GossipMessage;

/// The content of a datagram.
pub enum Payload {
    Chitchat(ChitchatEnvelope),
    GossipMessage(GossipMessage),
    ClientRequest(ClientRequest),
    ClientResponse(ClientResponse),
}

/// Datagrams in flight.
pub struct Tickets {
    inner: Mutex<Inner>,
    loss: f64,
}

struct Inner {
    next: u64,
    open: BTreeMap<u64, Payload>,
    random: SmallRng,
}

/// An undelivered datagram is discarded after this many later sends.
const MAX_IN_FLIGHT: u64 = 20_000;

impl Tickets {
    pub fn new(seed: u64, loss: f64) -> Self {
        let random = SmallRng::seed_from_u64(seed ^ 0x71c4e7);
        Self { inner: Mutex::new(Inner { next: 0, open: BTreeMap::new(), random }), loss }
    }

    /// Sends a datagram. Gossip is subject to the plan's loss rate.
    pub async fn send(&self, socket: &UdpSocket, to: SocketAddr, payload: Payload) {
        let ticket = {
            let mut inner = self.inner.lock();
            let gossip = matches!(payload, Payload::Chitchat(_) | Payload::GossipMessage(_));
            if gossip && self.loss > 0.0 && inner.random.random_bool(self.loss) {
                return;
            }
            inner.next += 1;
            let ticket = inner.next;
            inner.open.insert(ticket, payload);
            while inner.open.first_key_value().is_some_and(|(first, _)| first + MAX_IN_FLIGHT < ticket) {
                inner.open.pop_first();
            }
            ticket
        };
        // A datagram to a missing host is lost.
        let _ = socket.send_to(&ticket.to_be_bytes(), to).await;
    }

    /// Returns the next datagram without waiting.
    pub fn try_recv(&self, socket: &UdpSocket) -> Option<(Payload, SocketAddr)> {
        let mut bytes = [0; 8];
        loop {
            let (_, from) = socket.try_recv_from(&mut bytes).ok()?;
            if let Some(payload) = self.inner.lock().open.remove(&u64::from_be_bytes(bytes)) {
                return Some((payload, from));
            }
        }
    }

    /// Waits for the next datagram.
    pub async fn recv(&self, socket: &UdpSocket) -> io::Result<(Payload, SocketAddr)> {
        let mut bytes = [0; 8];
        loop {
            let (_, from) = socket.recv_from(&mut bytes).await?;
            if let Some(payload) = self.inner.lock().open.remove(&u64::from_be_bytes(bytes)) {
                return Ok((payload, from));
            }
        }
    }
}

/// Binds a UDP port on the current host.
pub async fn bind(port: u16) -> io::Result<UdpSocket> {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

/// The transport for the real chitchat.
pub struct TicketTransport {
    pub world: Arc<World>,
    pub node: usize,
}

#[async_trait]
impl Transport for TicketTransport {
    async fn open(&self, listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = Arc::new(bind(listen.port()).await?);
        Ok(Box::new(TicketSocket { world: self.world.clone(), node: self.node, socket }))
    }
}

struct TicketSocket {
    world: Arc<World>,
    node: usize,
    socket: Arc<UdpSocket>,
}

#[async_trait]
impl Socket for TicketSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.socket.local_addr()?)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        self.world.send_gossip(self.node, &self.socket, to, Payload::Chitchat(envelope)).await;
        Ok(SendOutcome { num_bytes_sent: 8 })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            let (payload, from_addr) = self.world.tickets.recv(&self.socket).await?;
            if let Payload::Chitchat(envelope) = payload {
                return Ok(RecvOutcome { from_addr, envelope, num_bytes_received: 8 });
            }
        }
    }
}
