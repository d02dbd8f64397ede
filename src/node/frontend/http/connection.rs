//! One connection, from its first byte to its end.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulConnection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::activity::Activity;
use super::context::HttpContext;
use super::failure::Failure;
use super::listener::Stream;
use super::metrics::Action;
use super::paced::Paced;
use super::proxy_protocol::read_client;
use super::request_line::RepairedStream;
use super::service::Session;
use crate::access::RequestKind;
use tidings_common::clock::Pauses;

/// The first byte of every TLS connection: a record that holds a handshake (RFC 8446 §5.1).
const TLS_HANDSHAKE: u8 = 0x16;
/// The first byte of an HTTP/2 connection, which begins with `PRI * HTTP/2.0` (RFC 9113 §3.4).
const HTTP_2_PREFACE: u8 = b'P';
/// HTTP/2 streams that one client may have open: as many as clients assume before they receive our settings (RFC 9113 §6.5.2).
const STREAMS: u32 = 100;

/// The protocols, configured once for each listener.
pub(super) struct Protocols {
    context: Arc<HttpContext>,
    pauses: Arc<Pauses>,
    http1: http1::Builder,
    /// Detects the version; for the few connections that may be HTTP/2.
    either: auto::Builder<TokioExecutor>,
    tls: Option<TlsAcceptor>,
}

impl Protocols {
    pub(super) fn new(context: Arc<HttpContext>, pauses: Arc<Pauses>) -> Self {
        let head = context.options.request_bytes;
        // hyper accepts no smaller buffer than 8 KiB; the bound on the head holds all the same.
        let buffer = head.max(8192);
        let mut http1 = http1::Builder::new();
        // The deadline of `drive` takes the place of hyper's timer, which would be set again for each request.
        http1.header_read_timeout(None).max_header_size(head).max_buf_size(buffer).half_close(true);
        // Head and body are a few hundred bytes: copying them together costs less than `writev`.
        http1.writev(false);
        let mut either = auto::Builder::new(TokioExecutor::new());
        either.http1().header_read_timeout(None).max_buf_size(buffer).half_close(true);
        either
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS)
            .max_header_list_size(head.try_into().unwrap_or(u32::MAX))
            .max_send_buf_size(64 * 1024)
            .initial_stream_window_size(16 * 1024)
            .initial_connection_window_size(64 * 1024)
            .keep_alive_interval(None);
        let tls = context.tls.as_ref().map(|tls| TlsAcceptor::from(tls.config()));
        Self { context, pauses, http1, either, tls }
    }

    /// Serves `stream` until it ends, times out or the node stops. `peer` is `None` for a proxy at a Unix socket.
    pub(super) async fn run(
        &self,
        mut stream: impl Stream,
        peer: Option<IpAddr>,
        activity: Arc<Activity>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let proxies = &self.context.options.proxies;
        let mut named = None;
        if proxies.proxy_protocol && peer.is_none_or(|peer| proxies.is_proxy(peer)) {
            named = tokio::select! {
                read = timeout(self.context.options.idle, read_client(&mut stream)) => match self.counted(read) {
                    Some(client) => client,
                    None => return,
                },
                _ = shutdown.wait_for(|stop| *stop) => return,
            };
        }
        let session = Arc::new(Session::new(self.context.clone(), peer, named, activity, self.pauses.clone()));
        let deadline = self.deadline(&session);
        let first = tokio::select! {
            first = timeout_at(deadline, stream.first_byte()) => first,
            _ = shutdown.wait_for(|stop| *stop) => return,
        };
        let first = match first {
            Ok(Ok(Some(first))) => first,
            Ok(_) => return,
            Err(_) => {
                self.context.metrics.connections_timed_out.fetch_add(1, Relaxed);
                return;
            }
        };
        if first == TLS_HANDSHAKE && self.tls.is_some() && !self.admits_handshake(&session) {
            return;
        }
        let stream = Paced::new(stream);
        match (first, &self.tls) {
            (TLS_HANDSHAKE, Some(tls)) => match timeout_at(deadline, tls.accept(stream)).await {
                Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
                    self.either(stream, session, shutdown).await;
                }
                Ok(Ok(stream)) => self.http1(stream, session, shutdown).await,
                Ok(Err(_)) | Err(_) => {
                    self.context.metrics.tls_handshake_failures.fetch_add(1, Relaxed);
                }
            },
            (HTTP_2_PREFACE, _) => self.either(stream, session, shutdown).await,
            _ => self.http1(stream, session, shutdown).await,
        }
    }

    /// Whether a client may begin a TLS handshake, which keeps the thread busy for longer than any request. A proxy that has
    /// yet to name its client always may. Refusals are counted.
    fn admits_handshake(&self, session: &Session) -> bool {
        if session.behind_proxy {
            return true;
        }
        let access = &self.context.access;
        let admitted = access.admit(&access.lists(), RequestKind::Handshake, session.peer, self.context.answers.now());
        if let Err(refusal) = admitted {
            session.count(Action::Other, Failure::from(refusal).outcome());
        }
        admitted.is_ok()
    }

    /// The client that a proxy has named, if any. `None` if the connection cannot be used; malformed headers and
    /// timeouts are counted.
    fn counted(&self, read: Result<io::Result<Option<IpAddr>>, Elapsed>) -> Option<Option<IpAddr>> {
        let metrics = &self.context.metrics;
        match read {
            Ok(Ok(client)) => return Some(client),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                metrics.connections_malformed.fetch_add(1, Relaxed);
            }
            // Closed before it was used, as port checks do.
            Ok(Err(_)) => {}
            Err(_) => _ = metrics.connections_timed_out.fetch_add(1, Relaxed),
        }
        None
    }

    async fn http1<S>(&self, stream: S, session: Arc<Session>, shutdown: watch::Receiver<bool>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let handler = session.clone();
        let service = service_fn(move |request| handler.clone().handle(request));
        let connection = self.http1.serve_connection(TokioIo::new(RepairedStream::new(stream)), service);
        let error = self.drive(connection, &session, shutdown).await;
        if error.is_some_and(|error| error.is_parse()) {
            self.context.metrics.connections_malformed.fetch_add(1, Relaxed);
        }
    }

    async fn either<S>(&self, stream: S, session: Arc<Session>, shutdown: watch::Receiver<bool>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let handler = session.clone();
        let service = service_fn(move |request| handler.clone().handle(request));
        let connection = self.either.serve_connection(TokioIo::new(stream), service);
        if self.drive(connection, &session, shutdown).await.is_some() {
            self.context.metrics.connections_malformed.fetch_add(1, Relaxed);
        }
    }

    /// When the next request must have arrived. Proxies open connections before they need them.
    fn deadline(&self, session: &Session) -> Instant {
        let options = &self.context.options;
        let first = if session.behind_proxy { options.idle } else { options.first_request.min(options.idle) };
        session.activity.deadline(first, options.idle)
    }

    /// Drives `connection` to its end; returns the error that ended it, if any.
    async fn drive<C: GracefulConnection>(
        &self,
        connection: C,
        session: &Session,
        mut shutdown: watch::Receiver<bool>,
    ) -> Option<C::Error> {
        let mut connection = pin!(connection);
        let mut deadline = pin!(sleep_until(self.deadline(session)));
        let mut stop = pin!(shutdown.wait_for(|stop| *stop));
        let mut stopping = false;
        loop {
            tokio::select! {
                biased;
                result = connection.as_mut() => return result.err(),
                _ = stop.as_mut(), if !stopping => {
                    stopping = true;
                    connection.as_mut().graceful_shutdown();
                }
                () = deadline.as_mut() => {
                    // Set once per idle time, not once per request: usually the connection has been used since.
                    let next = self.deadline(session);
                    if next <= Instant::now() {
                        self.context.metrics.connections_timed_out.fetch_add(1, Relaxed);
                        return None;
                    }
                    deadline.as_mut().reset(next);
                }
            }
        }
    }
}
