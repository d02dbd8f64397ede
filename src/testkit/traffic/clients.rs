//! UDP clients that retry each announce until it is acknowledged. They never block or spin.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use socket2::SockRef;

use crate::cluster::Cluster;
use crate::udp_client::{ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, be32, head};

const MAX_IN_FLIGHT: usize = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const CONNECT_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the address of the host with this index.
pub fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 1 + host, 0, 1)
}

struct Host {
    socket: UdpSocket,
    connection_id: Option<u64>,
    next_connect: Instant,
}

struct Request<T> {
    host: u8,
    announce: Announce,
    sent: Option<Instant>,
    tag: T,
}

/// Client hosts and their unacknowledged announces, each with a tag of the caller.
pub struct Clients<T> {
    hosts: Vec<Host>,
    in_flight: HashMap<u32, Request<T>>,
    pub announces: u32,
    pub retries: u64,
}

impl<T> Clients<T> {
    /// Creates a host for each entry of `nodes`, which announces to that node from within its region.
    pub fn new(cluster: &Cluster, nodes: &[&str]) -> Self {
        let hosts = (0..).zip(nodes).map(|(host, node)| {
            let region = node.split_once('-').unwrap().0;
            let local = SocketAddr::from((address(host), 0));
            let socket = cluster.network.enter(region, || UdpSocket::bind(local).unwrap());
            socket.connect(cluster.announce(node)).unwrap();
            socket.set_nonblocking(true).unwrap();
            SockRef::from(&socket).set_recv_buffer_size(4 << 20).unwrap();
            Host { socket, connection_id: None, next_connect: Instant::now() }
        });
        Self { hosts: hosts.collect(), in_flight: HashMap::new(), announces: 0, retries: 0 }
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
        let now = Instant::now();
        let mut buffer = [0; 1500];
        for host in &mut self.hosts {
            while let Ok(length) = host.socket.recv(&mut buffer) {
                if be32(&buffer) == CONNECT {
                    host.connection_id = Some(u64::from_be_bytes(buffer[8..16].try_into().unwrap()));
                } else if be32(&buffer) == ANNOUNCE
                    && let Some(request) = self.in_flight.remove(&be32(&buffer[4..]))
                {
                    on_reply(request.tag, &buffer[..length]);
                }
            }
            if now >= host.next_connect {
                host.next_connect = now + CONNECT_INTERVAL;
                let _ = host.socket.send(&head(CONNECT_MAGIC, CONNECT, 0));
            }
        }
        for (transaction, request) in &mut self.in_flight {
            let host = &self.hosts[usize::from(request.host)];
            if let Some(id) = host.connection_id
                && request.sent.is_none_or(|sent| now - sent >= RETRY_INTERVAL)
            {
                self.retries += u64::from(request.sent.replace(now).is_some());
                let _ = host.socket.send(&request.announce.bytes(id, *transaction));
            }
        }
    }
}
