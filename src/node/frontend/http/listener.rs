//! Abstraction over TCP and Unix listeners.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

pub(super) trait Listener: Send {
    type Stream: Stream;

    /// Accepts a connection. The remote address is `None` on a Unix socket.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Option<IpAddr>)>> + Send;
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Peeks at the first byte; `None` if the client has closed the connection.
    fn first_byte(&self) -> impl Future<Output = io::Result<Option<u8>>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, Option<IpAddr>)> {
        let (stream, remote) = Self::accept(self).await?;
        // Responses are small and written at once, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        Ok((stream, Some(remote.ip())))
    }
}

impl Stream for TcpStream {
    async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        Ok((self.peek(&mut first).await? == 1).then_some(first[0]))
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<(UnixStream, Option<IpAddr>)> {
        Ok((Self::accept(self).await?.0, None))
    }
}

impl Stream for UnixStream {
    /// Always `G`, as in `GET`: only proxies connect here, and they use plain HTTP/1.
    async fn first_byte(&self) -> io::Result<Option<u8>> {
        self.readable().await?;
        Ok(Some(b'G'))
    }
}
