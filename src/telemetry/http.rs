//! Bounded HTTP/1 server for low-traffic endpoints such as the admin API and `/metrics`.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Router;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, Request};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tidings_protocol::proxy_protocol;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::exposition::{Exposition, Format};

/// Further connections wait in the listen backlog.
const MAX_CONNECTIONS: usize = 64;
/// At the limit, a connection that has sent no request for this long is closed to make room.
const EVICTION_DELAY: Duration = Duration::from_millis(50);
const MAX_HEADER_BYTES: usize = 16 << 10;
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Grace period for open connections at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Socket addresses of a connection. [`serve`] adds them to the extensions of every request.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionAddrs {
    /// Address of the client.
    pub remote: SocketAddr,
    /// Address that the client connected to.
    pub local: SocketAddr,
    /// The connection began with a PROXY header, so `remote` says nothing about who sent the request.
    pub is_proxied: bool,
}

/// Calls `accept` until it succeeds, sleeping briefly after each error.
///
/// Errors such as `EMFILE` leave the listener readable, so an immediate retry would spin. Cancel safe if `accept` is.
pub async fn accept_with_backoff<T, F>(mut accept: impl FnMut() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => back_off(&error).await,
        }
    }
}

/// Logs a failed accept, and sleeps before the next attempt.
pub async fn back_off(error: &io::Error) {
    tracing::debug!(%error, "accept failed");
    sleep(ACCEPT_BACKOFF).await;
}

/// Serves `router` on up to 64 concurrent connections until `shutdown` is cancelled.
///
/// Each connection carries one request and is closed at most `connection_timeout` after it was accepted. It may begin
/// with a PROXY header, which is skipped. Idle connections give way to new ones, so that they cannot fail health checks.
/// At shutdown the listener closes immediately and open connections get one second to finish.
pub async fn serve(listener: TcpListener, router: Router, connection_timeout: Duration, shutdown: CancellationToken) {
    let mut connections = JoinSet::new();
    let mut idle: VecDeque<Opened> = VecDeque::new();
    loop {
        idle.retain(Opened::is_idle);
        let has_room = connections.len() < MAX_CONNECTIONS;
        let eviction = idle.front().filter(|_| !has_room).map(|oldest| oldest.at + EVICTION_DELAY);
        tokio::select! {
            (stream, remote) = accept_with_backoff(|| listener.accept()), if has_room => {
                let has_request = Arc::<AtomicBool>::default();
                let served = serve_connection(stream, remote, router.clone(), has_request.clone());
                let task = connections.spawn(timeout(connection_timeout, served));
                idle.push_back(Opened { at: Instant::now(), task, has_request });
            }
            () = sleep_until(eviction.unwrap_or_else(Instant::now)), if eviction.is_some() => {
                if let Some(oldest) = idle.pop_front().filter(Opened::is_idle) {
                    oldest.task.abort();
                    connections.join_next().await;
                }
            }
            Some(_) = connections.join_next() => {}
            () = shutdown.cancelled() => break,
        }
    }
    drop(listener);
    let _ = timeout(DRAIN_TIMEOUT, async { while connections.join_next().await.is_some() {} }).await;
}

/// An accepted connection.
struct Opened {
    at: Instant,
    task: AbortHandle,
    has_request: Arc<AtomicBool>,
}

impl Opened {
    fn is_idle(&self) -> bool {
        !self.has_request.load(Relaxed) && !self.task.is_finished()
    }
}

/// Consumes a PROXY header, and returns whether there was one. Senders write it in one piece.
async fn skip_proxy_header(stream: &mut BufReader<TcpStream>) -> io::Result<bool> {
    let is_proxied = proxy_protocol::starts_header(stream.fill_buf().await?);
    if is_proxied {
        proxy_protocol::read_client(stream).await?;
    }
    Ok(is_proxied)
}

async fn serve_connection(stream: TcpStream, remote: SocketAddr, router: Router, has_request: Arc<AtomicBool>) {
    let Ok(local) = stream.local_addr() else { return };
    let mut stream = BufReader::new(stream);
    let Ok(Ok(is_proxied)) = timeout(HEADER_READ_TIMEOUT, skip_proxy_header(&mut stream)).await else { return };
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        has_request.store(true, Relaxed);
        request.extensions_mut().insert(ConnectionAddrs { remote, local, is_proxied });
        router.call(request)
    });
    // Clients poll too rarely to benefit from keep-alive, and idle connections would count against the limit.
    let connection = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    // A connection error affects only its own client.
    let _ = connection.await;
}

/// Builds a metrics response in the exposition format selected by the request's `Accept` header.
pub fn metrics_response(headers: &HeaderMap, encode: impl FnOnce(Format) -> Exposition) -> Response {
    let format = Format::accepted(headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()));
    ([(CONTENT_TYPE, format.content_type())], encode(format).text()).into_response()
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn accept_backs_off_after_errors() {
        let mut results = [Err(io::Error::other("first")), Err(io::Error::other("second")), Ok(7)].into_iter();
        let start = Instant::now();
        assert_eq!(accept_with_backoff(|| std::future::ready(results.next().unwrap())).await, 7);
        assert!(start.elapsed() >= 2 * ACCEPT_BACKOFF);
    }

    async fn assert_served(addr: SocketAddr) {
        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with(&format!("{} {addr}", client.local_addr().unwrap())), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_give_way_to_a_request_or_expire() {
        // While a blocking task runs, the paused clock moves only by `advance`, and not during waits for sockets.
        let (release, hold) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || hold.recv_timeout(Duration::from_secs(60)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let echo = async |Extension(addrs): Extension<ConnectionAddrs>| format!("{} {}", addrs.remote, addrs.local);
        let router = Router::new().route("/", get(echo));
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(serve(listener, router, Duration::from_secs(60), shutdown.clone()));

        let mut idle = Vec::new();
        for _ in 0..MAX_CONNECTIONS - 1 {
            idle.push(TcpStream::connect(addr).await.unwrap());
        }
        // Connections are accepted in order, so this shows that all are open.
        assert_served(addr).await;
        advance(2 * EVICTION_DELAY).await;

        let start = Instant::now();
        for _ in 0..40 {
            idle.push(TcpStream::connect(addr).await.unwrap());
        }
        assert_served(addr).await;
        assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0);
        assert_eq!(start.elapsed(), Duration::ZERO, "the oldest connection was not evicted");

        advance(2 * HEADER_READ_TIMEOUT).await;
        for stream in &mut idle {
            assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        }
        assert_eq!(start.elapsed(), 2 * HEADER_READ_TIMEOUT, "idle connections did not expire");

        drop(release);
        shutdown.cancel();
        server.await.unwrap();
    }
}
