//! A source: one socket, connected to one target at a time, and its connection ID.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use mio::net::UdpSocket;
use tidings_protocol::Family;
use tidings_protocol::udp::ConnectionId;

use crate::error::Error;
use crate::in_flight::Nanos;
use crate::job::Job;
use crate::population::Population;
use crate::sockets::SECOND;
use crate::spec::{Spec, Target};
use crate::stats::ErrorCount;

/// BEP 15: a client may use a connection ID for a minute.
const ID_LIFETIME: Nanos = 60 * SECOND;
/// Age at which a connection ID is refreshed, early enough that no announce has to wait.
const ID_REFRESH_AGE: Nanos = 50 * SECOND;

/// A job waiting for a connection ID, with its scheduled time and number of previous attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedJob {
    pub job: Job,
    pub scheduled: Nanos,
    pub attempts: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// Obtain a connection ID for the source.
    Connect,
    /// Obtain a connection ID for a single job (`Spec::connect_each`).
    ConnectFor(Job),
    Job(Job),
}

/// An in-flight request, with its target index and number of previous attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub purpose: Purpose,
    pub target: usize,
    pub attempts: u32,
}

pub(crate) struct Source {
    /// Index among the sources of all workers.
    pub index: u32,
    pub socket: UdpSocket,
    pub family: Family,
    /// The connection ID and its arrival time.
    connection: Option<(ConnectionId, Nanos)>,
    /// Whether a connect request is in flight.
    pub connecting: bool,
    pub in_flight: u32,
    /// Consecutive failed requests.
    pub failures: u32,
    /// Index into the spec's targets.
    pub target: usize,
    /// Requests waiting for a connection ID.
    pub waiting: VecDeque<QueuedJob>,
}

impl Source {
    pub(crate) fn new(spec: &Spec, index: u32) -> Result<Self, Error> {
        let target = index as usize % spec.targets.len();
        let addr = spec.targets[target].addr;
        Ok(Self {
            index,
            socket: open_socket(spec, index, addr)?,
            family: if addr.ip().to_canonical().is_ipv4() { Family::V4 } else { Family::V6 },
            connection: None,
            connecting: false,
            in_flight: 0,
            failures: 0,
            target,
            waiting: VecDeque::new(),
        })
    }

    /// Returns the connection ID unless it has expired.
    pub(crate) fn connection_id(&self, now: Nanos) -> Option<ConnectionId> {
        self.connection.filter(|(_, since)| now - since < ID_LIFETIME).map(|(id, _)| id)
    }

    /// Returns the connection ID even if it has expired, or zero if there is none.
    pub(crate) fn last_connection_id(&self) -> ConnectionId {
        self.connection.map_or(ConnectionId(0), |(id, _)| id)
    }

    pub(crate) fn set_connection_id(&mut self, id: ConnectionId, now: Nanos) {
        self.connection = Some((id, now));
    }

    pub(crate) fn needs_refresh(&self, now: Nanos) -> bool {
        !self.connecting && self.connection.is_some_and(|(_, since)| now - since >= ID_REFRESH_AGE)
    }

    /// Switches to the next target unless the source has already left `failed`. Queued requests then need a connection
    /// ID from the new target, because the socket no longer receives from the old one.
    pub(crate) fn fail_over(&mut self, failed: usize, targets: &[Target]) -> io::Result<()> {
        if self.target != failed {
            return Ok(());
        }
        self.target = (self.target + 1) % targets.len();
        self.connection = None;
        self.connecting = false;
        self.socket.connect(targets[self.target].addr)
    }

    /// Sends a datagram. On failure the request is left to time out.
    pub(crate) fn send(&self, datagram: &[u8], errors: &mut ErrorCount) {
        let sent = match self.socket.send(datagram) {
            // The ICMP error belongs to an earlier datagram; this one was not sent.
            Err(e) if e.kind() == ErrorKind::ConnectionRefused => {
                errors.add(&e.to_string());
                self.socket.send(datagram)
            }
            other => other,
        };
        if let Err(e) = sent {
            errors.add(&e.to_string());
        }
    }
}

fn open_socket(spec: &Spec, source: u32, target: SocketAddr) -> Result<UdpSocket, Error> {
    let local: IpAddr = match target.ip() {
        IpAddr::V4(_) if spec.distinct_addresses => Population::address(source).into(),
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind(SocketAddr::new(local, 0)).map_err(|source| Error::Bind { local, source })?;
    socket.connect(target).map_err(|source| Error::Connect { target, source })?;
    Ok(socket)
}
