//! Many UDP clients on one thread. They never block or spin.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;

use crate::cluster::Cluster;
use crate::route::Route;
use crate::udp_client::{ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, ERROR, be32, head, next_transaction};
use crate::wait::wait_until;

const MAX_IN_FLIGHT: usize = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Clients may use a connection id for a minute (BEP 15).
const CONNECTION_ID_LIFETIME: Duration = Duration::from_secs(40);

/// Returns the address of the host with this index.
pub fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 1 + host, 0, 1)
}

struct Host {
    socket: UdpSocket,
    connection_id: Option<u64>,
    next_connect: Instant,
}

impl Host {
    /// Asks for a connection id if it is time for a new one, and returns the current one.
    fn connection_id(&mut self) -> Option<u64> {
        if Instant::now() >= self.next_connect {
            self.next_connect = Instant::now() + RETRY_INTERVAL;
            let _ = self.socket.send(&head(CONNECT_MAGIC, CONNECT, next_transaction()));
        }
        self.connection_id
    }
}

/// Sockets that keep their connection ids fresh. Network errors and refusals count as loss.
pub struct Hosts {
    hosts: Vec<Host>,
    poll: Poll,
    /// The number of error replies so far.
    pub refusals: Arc<AtomicU64>,
}

impl Hosts {
    pub fn new(sockets: impl IntoIterator<Item = UdpSocket>) -> Self {
        let poll = Poll::new().unwrap();
        let mut hosts = Vec::new();
        for socket in sockets {
            socket.set_nonblocking(true).unwrap();
            // An overflow would be mistaken for a loss at the tracker.
            SockRef::from(&socket).set_recv_buffer_size(4 << 20).unwrap();
            let source = &mut SourceFd(&socket.as_raw_fd());
            poll.registry().register(source, Token(hosts.len()), Interest::READABLE).unwrap();
            hosts.push(Host { socket, connection_id: None, next_connect: Instant::now() });
        }
        Self { hosts, poll, refusals: Arc::default() }
    }

    /// Waits until every host has a connection id. Only a few ask at a time, so that no rate limit drops them.
    pub fn connect(&mut self) {
        wait_until("all hosts have a connection id", || {
            self.receive(|_, _| {});
            for host in self.hosts.iter_mut().filter(|host| host.connection_id.is_none()).take(20) {
                host.connection_id();
            }
            self.hosts.iter().all(|host| host.connection_id.is_some())
        });
    }

    /// Sends an announce from the host with this index, which wraps around. Returns false if it has no connection id yet.
    pub fn send(&mut self, host: usize, announce: &Announce, transaction: u32) -> bool {
        let index = host % self.hosts.len();
        let Some(id) = self.hosts[index].connection_id() else { return false };
        let _ = self.hosts[index].socket.send(&announce.bytes(id, transaction));
        true
    }

    /// Passes on each reply to an announce that has arrived, with its transaction id.
    pub fn receive(&mut self, mut on_reply: impl FnMut(u32, &[u8])) {
        let mut events = Events::with_capacity(self.hosts.len());
        let mut buffer = [0; 1500];
        self.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        for event in &events {
            let host = &mut self.hosts[event.token().0];
            loop {
                match host.socket.recv(&mut buffer) {
                    Ok(16) if be32(&buffer) == CONNECT => {
                        host.connection_id = Some(u64::from_be_bytes(buffer[8..16].try_into().unwrap()));
                        host.next_connect = Instant::now() + CONNECTION_ID_LIFETIME;
                    }
                    Ok(length) if be32(&buffer) == ANNOUNCE => on_reply(be32(&buffer[4..]), &buffer[..length]),
                    Ok(_) if be32(&buffer) == ERROR => _ = self.refusals.fetch_add(1, Relaxed),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    _ => {}
                }
            }
        }
    }
}

struct Request<T> {
    host: u8,
    announce: Announce,
    sent: Option<Instant>,
    tag: T,
}

/// Hosts that retry each announce until it is acknowledged. An announce has a tag of the caller.
pub struct Clients<T> {
    hosts: Hosts,
    in_flight: HashMap<u32, Request<T>>,
    pub announces: u32,
    pub retries: u64,
}

impl<T> Clients<T> {
    /// Creates a host for each entry of `nodes`, which announces to that node from within its region.
    pub fn new(cluster: &Cluster, nodes: &[&str]) -> Self {
        let open =
            |(host, node): (u8, &&str)| cluster.at(node, |addr| Route::to(addr).source(address(host)).udp().unwrap());
        Self { hosts: Hosts::new((0..).zip(nodes).map(open)), in_flight: HashMap::new(), announces: 0, retries: 0 }
    }

    pub fn has_capacity(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub fn submit(&mut self, host: u8, announce: Announce, tag: T) {
        self.announces += 1;
        self.in_flight.insert(self.announces, Request { host, announce, sent: None, tag });
    }

    /// Passes on the replies that have arrived, then sends what is due. Errors count as loss.
    pub fn poll(&mut self, mut on_reply: impl FnMut(T, &[u8])) {
        self.hosts.receive(|transaction, reply| {
            if let Some(request) = self.in_flight.remove(&transaction) {
                on_reply(request.tag, reply);
            }
        });
        let now = Instant::now();
        for (transaction, request) in &mut self.in_flight {
            let is_due = request.sent.is_none_or(|sent| now - sent >= RETRY_INTERVAL);
            if is_due && self.hosts.send(request.host.into(), &request.announce, *transaction) {
                self.retries += u64::from(request.sent.replace(now).is_some());
            }
        }
    }
}
