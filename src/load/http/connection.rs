//! One keep-alive connection, which carries one request at a time.

use std::io;
use std::net::SocketAddr;

use mio::net::TcpStream;
use socket2::{Domain, Protocol, Socket, Type};

use crate::in_flight::PendingRequest;
use crate::job::Job;

/// A connection slot of a source. The stream is opened on demand.
#[derive(Default)]
pub(crate) struct Connection {
    /// Index into the worker's sources.
    pub source: usize,
    pub stream: Option<TcpStream>,
    /// Whether a response has arrived on this stream. If so, the tracker may close it at any time without error.
    pub reused: bool,
    pub pending: Option<PendingRequest<Job>>,
    /// Index into the spec's targets.
    pub target: usize,
    /// Previous attempts of the current request.
    pub attempts: u32,
    pub out: Vec<u8>,
    /// Bytes of `out` already written.
    pub written: usize,
    pub input: Vec<u8>,
}

/// Starts a non-blocking connect.
pub(crate) fn connect(source: Option<SocketAddr>, target: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    if let Some(source) = source {
        // Lets connections to different targets share a local port.
        socket.set_reuse_address(true)?;
        socket.bind(&source.into())?;
    }
    match socket.connect(&target.into()) {
        Err(e) if e.raw_os_error() != Some(libc::EINPROGRESS) => Err(e),
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}
