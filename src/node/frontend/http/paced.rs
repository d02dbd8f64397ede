//! Reads ever less often from a client that sends many small pieces.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Reads in a row, with nothing sent in between, before the first pause. A request usually takes one.
const UNPACED: u32 = 4;
/// The pause after the next read. Each further pause is twice as long, so that a slow client waits at most as long
/// again as its request took to arrive.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
/// The longest pause is the first one doubled this often: 1,024 ms.
const DOUBLINGS: u32 = 9;

/// A connection whose client cannot keep its thread busy by sending single bytes: they collect in the kernel during the
/// pauses. With hundreds of such clients, datagrams would wait behind them.
pub struct Paced<S> {
    inner: S,
    /// Reads since something was last sent.
    reads: u32,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<S> Paced<S> {
    pub fn new(inner: S) -> Self {
        Self { inner, reads: 0, pause: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        self.reads += 1;
        if let Some(paced) = self.reads.checked_sub(UNPACED + 1) {
            self.pause = Some(Box::pin(sleep(FIRST_PAUSE * (1 << paced.min(DOUBLINGS)))));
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
    async fn single_bytes_are_read_ever_less_often_until_something_is_sent() {
        let (mut client, server) = duplex(4096);
        let mut server = Paced::new(server);
        let sender = tokio::spawn(async move {
            for _ in 0..1_000 {
                client.write_all(b"a").await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
            client
        });
        let (began, mut buffer, mut read, mut reads) = (Instant::now(), [0; 4096], 0, 0);
        while read < 1_000 {
            read += server.read(&mut buffer).await.unwrap();
            reads += 1;
        }
        assert!(reads < 25, "{reads} reads");
        assert!(began.elapsed() < Duration::from_millis(11_100), "{:?}", began.elapsed());

        let mut client = sender.await.unwrap();
        server.write_all(b"reply").await.unwrap();
        // The pause that has begun still passes.
        client.write_all(b"b").await.unwrap();
        server.read_exact(&mut buffer[..1]).await.unwrap();
        let began = Instant::now();
        for _ in 1..=UNPACED {
            client.write_all(b"b").await.unwrap();
            server.read_exact(&mut buffer[..1]).await.unwrap();
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
