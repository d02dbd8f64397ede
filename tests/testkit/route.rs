//! Opens the sockets of clients.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::wait::WAIT_TIMEOUT;

/// The way from a client to a server.
#[derive(Clone, Copy)]
pub struct Route {
    source: IpAddr,
    target: SocketAddr,
    timeout: Duration,
}

impl Route {
    /// Returns a route from an address that the kernel chooses, with a timeout that only detects hangs.
    pub fn to(target: SocketAddr) -> Self {
        let source = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        Self { source, target, timeout: WAIT_TIMEOUT }
    }

    /// Sets the client's address, which must be one of this host's.
    pub fn source(self, source: impl Into<IpAddr>) -> Self {
        Self { source: source.into(), ..self }
    }

    /// Sets the timeout for connecting, and for each read and write.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Opens a UDP socket that accepts datagrams only from the target.
    pub fn udp(self) -> io::Result<UdpSocket> {
        let socket = self.socket(Type::DGRAM)?;
        socket.connect(&self.target.into())?;
        Ok(socket.into())
    }

    pub fn tcp(self) -> io::Result<TcpStream> {
        self.tcp_with(|_| Ok(()))
    }

    /// Opens a TCP connection whose receive buffer is small, so that unread replies soon stall the server.
    pub fn slow_reader(self) -> io::Result<TcpStream> {
        self.tcp_with(|socket| socket.set_recv_buffer_size(4096))
    }

    /// Opens a TCP connection, after `configure` has set the options that affect its handshake.
    pub fn tcp_with(self, configure: impl FnOnce(&Socket) -> io::Result<()>) -> io::Result<TcpStream> {
        let socket = self.socket(Type::STREAM)?;
        socket.set_tcp_nodelay(true)?;
        configure(&socket)?;
        socket.connect_timeout(&self.target.into(), self.timeout)?;
        Ok(socket.into())
    }

    pub(crate) fn socket(self, kind: Type) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(self.target), kind, None)?;
        // An unbound socket can share its port with connections to other targets.
        if !self.source.is_unspecified() {
            socket.bind(&SocketAddr::new(self.source, 0).into())?;
        }
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        Ok(socket)
    }
}

/// Returns a loopback address whose TCP port is not in use.
pub fn free_tcp_addr() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

/// Returns a loopback address whose UDP port is not in use.
pub fn free_udp_addr() -> SocketAddr {
    UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}
