//! Gossip over sealed datagrams.
//!
//! chitchat's codec is private and only reachable through its UDP socket. That socket is therefore paired with a relay
//! socket on the loopback interface: messages arrive at the relay encoded, and datagrams sent from the relay are
//! decoded. A third socket exchanges sealed datagrams with other nodes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use tidings_common::clock::{Clock, Uptime};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use crate::gossip_transport::blocks;
use crate::gossip_transport::clocks::Clocks;
use crate::gossip_transport::fragments::{self, Reassembler};
use crate::gossip_transport::keyring::KeyRing;
use crate::gossip_transport::seal::{MAX_DATAGRAM, OpenError, Seal, SealCounts};
use crate::membership::member::NodeId;

/// Timeout for a pass through the codec. Undecodable datagrams are dropped silently and surface as timeouts.
const CODEC_TIMEOUT: Duration = Duration::from_millis(200);
/// Consecutive receive errors after which the socket is reported as failed.
const MAX_FAILURES: u32 = 50;
/// Backoff after a receive error.
const FAILURE_BACKOFF: Duration = Duration::from_millis(100);

/// A transport for chitchat that seals every datagram.
pub struct SealedTransport {
    seal: Arc<Seal>,
}

impl SealedTransport {
    /// Creates a transport for `node` in `cluster`. Updates to `keys` take effect with the next datagram. Without keys,
    /// the format is the same but gossip is **not protected** ([`KeyRing::insecure`]).
    pub fn new(cluster: &str, node: NodeId, keys: Option<Arc<ArcSwap<KeyRing>>>, clock: Arc<dyn Clock>) -> Self {
        let keys = keys.unwrap_or_else(|| Arc::new(ArcSwap::from_pointee(KeyRing::insecure(cluster))));
        Self { seal: Arc::new(Seal::new(cluster, node, keys, clock)) }
    }

    /// Returns the clock offsets measured from received datagrams.
    pub fn clocks(&self) -> &Arc<Clocks> {
        self.seal.clocks()
    }

    /// Datagrams received since the start, by outcome.
    pub fn counts(&self) -> SealCounts {
        self.seal.counts()
    }
}

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        // A host may have only one address family.
        let loopback: IpAddr = if listen.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        let loopback = SocketAddr::from((loopback, 0));
        let outer = UdpSocket::bind(listen)
            .await
            .with_context(|| format!("cannot listen for gossip on {listen}/udp: check cluster.gossip_listen"))?;
        let codec = chitchat::transport::UdpSocket::open(loopback).await?;
        let relay = UdpSocket::bind(loopback).await.context("cannot bind a loopback UDP socket")?;
        // Connecting makes the kernel drop datagrams from other senders.
        relay.connect(codec.local_addr()?).await.context("cannot connect the loopback socket")?;
        let relay_addr = relay.local_addr().context("cannot get the socket address")?;
        let buffer = vec![0; MAX_DATAGRAM].into_boxed_slice();
        Ok(Box::new(SealedSocket {
            seal: self.seal.clone(),
            outer,
            codec,
            relay,
            relay_addr,
            reassembler: Reassembler::default(),
            decoding: None,
            failures: 0,
            empty_at: self.seal.uptime(),
            buffer,
        }))
    }
}

struct SealedSocket {
    seal: Arc<Seal>,
    /// Exchanges sealed datagrams with other nodes.
    outer: UdpSocket,
    /// chitchat's socket, used only to encode and decode.
    codec: chitchat::transport::UdpSocket,
    /// The other end of `codec`.
    relay: UdpSocket,
    relay_addr: SocketAddr,
    reassembler: Reassembler,
    /// Sender of the datagram currently in `codec`, so that a cancelled `recv` can resume.
    decoding: Option<SocketAddr>,
    /// Consecutive receive errors. A field, because chitchat cancels `recv` every round.
    failures: u32,
    /// Uptime at which `outer` was last seen empty. No datagram has been queued for longer.
    empty_at: Uptime,
    buffer: Box<[u8]>,
}

#[async_trait]
impl Socket for SealedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.outer.local_addr().context("cannot get the socket address")
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        // chitchat ends every exchange with an Ack, which nobody waits for. Usually it carries no change.
        if envelope.message == (ChitchatMessage::Ack { delta: Default::default() }) {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        // Drain leftovers of an earlier call, which would be mistaken for this envelope.
        while self.relay.try_recv(&mut self.buffer).is_ok() {}
        self.codec.send(self.relay_addr, envelope).await?;
        let received = timeout(CODEC_TIMEOUT, self.relay.recv(&mut self.buffer)).await;
        let length = received.context("timed out encoding a message")?.context("loopback receive failed")?;
        let to = self.reachable(to);
        let mut num_bytes_sent = 0;
        for payload in fragments::split(&self.buffer[..length], rand::random()) {
            let datagram = self.seal.seal(&payload).context("cannot seal a gossip datagram")?;
            // Not an error: membership reports unreachable nodes once, instead of once per datagram.
            if let Err(error) = self.outer.send_to(&datagram, to).await {
                tracing::debug!(%to, "cannot send gossip: {error}");
            }
            num_bytes_sent += datagram.len();
        }
        Ok(SendOutcome { num_bytes_sent })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            let from = match self.decoding {
                Some(from) => from,
                None => match self.receive().await {
                    Ok(Some(from)) => from,
                    Ok(None) => continue,
                    Err(error) if self.failures < MAX_FAILURES => {
                        self.failures += 1;
                        tracing::debug!("cannot receive gossip: {error}");
                        sleep(FAILURE_BACKOFF).await;
                        continue;
                    }
                    Err(error) => return Err(error).context("cannot receive gossip"),
                },
            };
            match timeout(CODEC_TIMEOUT, self.codec.recv()).await {
                Ok(outcome) => {
                    let outcome = outcome?;
                    // Accept only messages that came through the relay.
                    if outcome.from_addr == self.relay_addr {
                        self.decoding = None;
                        return Ok(RecvOutcome { from_addr: from, ..outcome });
                    }
                }
                Err(_) => {
                    self.decoding = None;
                    self.seal.record_rejection(OpenError::Malformed, from);
                }
            }
        }
    }
}

impl SealedSocket {
    /// Receives a datagram. If it completes a message, passes that to the codec and returns the sender. Cancel safe.
    async fn receive(&mut self) -> io::Result<Option<SocketAddr>> {
        let now = self.seal.uptime();
        // Tokio's readiness would be out of date after a pause, so ask the kernel.
        if rustix::io::ioctl_fionread(&self.outer) == Ok(0) {
            self.empty_at = now;
        }
        // chitchat cancels this wait in every round, which keeps `empty_at` recent.
        let (length, from) = self.outer.recv_from(&mut self.buffer).await?;
        self.failures = 0;
        let queued = self.seal.uptime().duration_since(self.empty_at);
        let payload = match self.seal.open_queued(&self.buffer[..length], from, queued) {
            Ok(payload) if !payload.is_empty() => payload,
            Err(OpenError::TooOld { empty: false, .. }) => {
                if let Some(notice) = self.seal.clock_notice() {
                    let _ = self.outer.send_to(&notice, from).await;
                }
                return Ok(None);
            }
            Ok(_) | Err(_) => return Ok(None),
        };
        let message = match self.reassembler.push(payload) {
            Ok(None) => return Ok(None),
            Ok(Some(message)) if blocks::is_valid(&message) => message,
            Ok(Some(_)) | Err(_) => {
                self.seal.record_rejection(OpenError::Malformed, from);
                return Ok(None);
            }
        };
        // Cancellation before the send is ordinary packet loss. There is no await point between the send and setting
        // `decoding`.
        self.relay.send(&message).await?;
        self.decoding = Some(from);
        Ok(self.decoding)
    }

    /// Maps an IPv4 destination into IPv6 if the socket is IPv6.
    fn reachable(&self, to: SocketAddr) -> SocketAddr {
        match (self.outer.local_addr(), to) {
            (Ok(SocketAddr::V6(_)), SocketAddr::V4(to)) => (to.ip().to_ipv6_mapped(), to.port()).into(),
            _ => to,
        }
    }
}

#[cfg(test)]
mod tests;
