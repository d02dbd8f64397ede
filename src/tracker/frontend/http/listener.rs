//! Abstraction over TCP and Unix listeners.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsFd;

use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};

use super::stream::LazyStream;
use crate::net::{Acceptor, defer_accept};

pub(super) trait Listener: Send {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Accepts a connection. The remote address is `None` on a Unix socket.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Option<IpAddr>)>> + Send;
}

/// A TCP listener that accepts a connection once its first data has arrived, or else after a second.
pub(super) struct DeferredListener(Acceptor);

impl DeferredListener {
    pub(super) fn new(listener: TcpListener) -> io::Result<Self> {
        let socket = Socket::from(listener);
        socket.set_nonblocking(true)?;
        // Both are optimisations, which Linux emulations may lack. Connections inherit the second: their reply then
        // acknowledges the request.
        let _ = defer_accept(socket.as_fd());
        let _ = socket.set_tcp_quickack(false);
        Acceptor::new(socket).map(Self)
    }
}

impl Listener for DeferredListener {
    type Stream = LazyStream;

    async fn accept(&self) -> io::Result<(LazyStream, Option<IpAddr>)> {
        let (socket, remote) = self.0.accept().await?;
        // Without an address, the client would pass for a local proxy.
        let remote = remote.as_socket().ok_or(io::ErrorKind::ConnectionAborted)?;
        Ok((LazyStream::new(socket), Some(remote.ip())))
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<(UnixStream, Option<IpAddr>)> {
        Ok((Self::accept(self).await?.0, None))
    }
}
