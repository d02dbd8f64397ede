//! A sequential UDP client (BEP 15).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::Family;
use crate::udp::{Response, ResponseError, TransactionId, parse_response};

const MAX_DATAGRAM_BYTES: usize = 1 << 16;

/// Retransmission policy for UDP requests.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// Time to wait for a reply before each retransmission.
    pub after: Duration,
    /// Maximum number of retransmissions. After the last one the client waits indefinitely.
    pub times: u32,
}

/// A UDP socket connected to one tracker.
///
/// ```no_run
/// use std::time::Duration;
///
/// use tidings_protocol::client::{RetryPolicy, UdpClient};
/// use tidings_protocol::udp::{self, Response, TransactionId};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let retry = RetryPolicy { after: Duration::from_secs(1), times: 2 };
/// let mut client = UdpClient::new("192.0.2.1:6969".parse()?, TransactionId(1), retry).await?;
/// if let Response::Connect { connection_id, .. } = client.exchange(udp::encode_connect).await? {
///     let response = client.exchange(|out, id| udp::encode_scrape(out, connection_id, id, &[[7; 20]])).await?;
///     println!("{response:?}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct UdpClient {
    socket: UdpSocket,
    family: Family,
    retry: RetryPolicy,
    first: u32,
    requests: u32,
    retransmissions: u32,
    out: Vec<u8>,
    buffer: Vec<u8>,
}

/// A UDP request failed.
#[derive(Debug, thiserror::Error)]
pub enum UdpError {
    /// Sending or receiving failed, for example because the port is closed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The reply is not a valid BEP 15 response.
    #[error("malformed reply: {0}")]
    Malformed(#[from] ResponseError),
    /// The reply matches no request sent from this socket.
    #[error("unexpected transaction id {got:08x}, expected {expected:08x}")]
    TransactionId {
        /// Transaction id of the reply.
        got: u32,
        /// Transaction id of the pending request.
        expected: u32,
    },
}

/// Returns a non-blocking UDP socket that is connected to `addr`. This sends nothing.
///
/// # Errors
/// Fails if the socket cannot be created or there is no route to `addr`.
pub fn socket_to(addr: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let any: IpAddr = if addr.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(addr)?;
    Ok(socket)
}

impl UdpClient {
    /// Connects a new socket to `addr`. Transaction ids count up from `first`.
    ///
    /// # Errors
    /// Fails if the socket cannot be created or there is no route to `addr`.
    pub async fn new(addr: SocketAddr, first: TransactionId, retry: RetryPolicy) -> io::Result<Self> {
        let socket = UdpSocket::from_std(socket_to(addr)?)?;
        let family = if addr.is_ipv4() { Family::V4 } else { Family::V6 };
        let out = Vec::new();
        let buffer = vec![0; MAX_DATAGRAM_BYTES];
        Ok(Self { socket, family, retry, first: first.0, requests: 0, retransmissions: 0, out, buffer })
    }

    /// The source address of requests.
    ///
    /// # Errors
    /// Returns the error from `getsockname`.
    pub fn local_ip(&self) -> io::Result<IpAddr> {
        self.socket.local_addr().map(|addr| addr.ip())
    }

    /// The number of requests that were sent again because no reply had arrived in time.
    pub fn retransmissions(&self) -> u32 {
        self.retransmissions
    }

    /// Sends the request that `encode` writes and returns the reply, retransmitting as configured. Late replies to
    /// earlier requests are ignored. Has no timeout of its own, and is cancel safe.
    ///
    /// # Errors
    /// Fails on an I/O error, a malformed reply or an unknown transaction id.
    pub async fn exchange(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>, TransactionId),
    ) -> Result<Response<'_>, UdpError> {
        let id = TransactionId(self.first.wrapping_add(self.requests));
        self.requests += 1;
        self.out.clear();
        encode(&mut self.out, id);
        let mut retries = self.retry.times;
        let len = loop {
            self.socket.send(&self.out).await?;
            let requests = self.requests;
            let first = self.first;
            let reply =
                receive(&self.socket, &mut self.buffer, self.family, id, |id| id.0.wrapping_sub(first) < requests);
            if retries == 0 {
                break reply.await?;
            }
            if let Ok(result) = timeout(self.retry.after, reply).await {
                break result?;
            }
            retries -= 1;
            self.retransmissions += 1;
        };
        Ok(parse_response(&self.buffer[..len], self.family)?)
    }
}

/// Waits for the reply to a request, and returns its length.
async fn receive(
    socket: &UdpSocket,
    buffer: &mut [u8],
    family: Family,
    expected: TransactionId,
    is_ours: impl Fn(TransactionId) -> bool,
) -> Result<usize, UdpError> {
    loop {
        let len = socket.recv(buffer).await?;
        match parse_response(&buffer[..len], family)?.transaction_id() {
            id if id == expected => return Ok(len),
            // A retransmitted request may get several replies.
            id if is_ours(id) => {}
            id => return Err(UdpError::TransactionId { got: id.0, expected: expected.0 }),
        }
    }
}
