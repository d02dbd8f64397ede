//! Backs off reads from clients that trickle data.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Consecutive reads without a write before backoff starts. A request usually takes one.
const MAX_UNPACED_READS: u32 = 4;
/// The delay doubles with each read, so it at most doubles the time that a slow request takes to arrive.
const INITIAL_BACKOFF: Duration = Duration::from_millis(2);
/// Caps the delay at 1,024 ms.
const MAX_DOUBLINGS: u32 = 9;
/// Less than any WebTorrent answer.
const MIN_MESSAGE_BYTES: usize = 128;

/// A stream that lets trickled bytes accumulate in the kernel. Otherwise hundreds of clients sending single bytes could
/// keep the thread busy and delay UDP traffic.
pub(crate) struct Paced<S> {
    inner: S,
    /// Reads since the last write.
    reads: u32,
    /// Size of a read that ends the backoff, as a write does.
    substantial_bytes: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<S> Paced<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner, reads: 0, substantial_bytes: usize::MAX, pause: None }
    }

    /// For a connection that may become a WebSocket, on which some messages get no reply.
    pub(crate) fn with_unanswered_messages(inner: S) -> Self {
        Self { substantial_bytes: MIN_MESSAGE_BYTES, ..Self::new(inner) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        self.reads = if buf.filled().len() - before >= self.substantial_bytes { 0 } else { self.reads + 1 };
        if let Some(paced) = self.reads.checked_sub(MAX_UNPACED_READS + 1) {
            self.pause = Some(Box::pin(sleep(INITIAL_BACKOFF * (1 << paced.min(MAX_DOUBLINGS)))));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.reads = 0;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.reads = 0;
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backs_off_until_next_write() {
        let (mut client, server) = duplex(4096);
        let mut server = Paced::new(server);
        let sender = tokio::spawn(async move {
            for _ in 0..1_000 {
                client.write_all(b"a").await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
            client
        });
        let (start, mut buffer, mut read, mut reads) = (Instant::now(), [0; 4096], 0, 0);
        while read < 1_000 {
            read += server.read(&mut buffer).await.unwrap();
            reads += 1;
        }
        assert!(reads < 25, "{reads} reads");
        assert!(start.elapsed() < Duration::from_millis(11_100), "{:?}", start.elapsed());

        let mut client = sender.await.unwrap();
        server.write_all(b"reply").await.unwrap();
        // A write does not cancel the delay that is already running.
        client.write_all(b"b").await.unwrap();
        server.read_exact(&mut buffer[..1]).await.unwrap();
        let start = Instant::now();
        for _ in 1..=MAX_UNPACED_READS {
            client.write_all(b"b").await.unwrap();
            server.read_exact(&mut buffer[..1]).await.unwrap();
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
