//! The HTTP frontend: BEP 3, 7, 21, 23, 24, 31 and 48 over HTTP/1.0, 1.1 and 2, plain and TLS, and WebSockets.

mod activity;
mod announce;
mod body;
mod client_addr;
mod connection;
mod connections;
mod context;
mod forwarded;
mod holdings;
mod listener;
mod metered;
mod metrics;
mod request_line;
mod scrape;
mod service;
mod shared_certificate;
mod site;
mod stream;
mod tls;
mod turns;
mod websocket;

use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub use client_addr::ProxyRules;
use connection::Protocols;
use connections::Client;
pub use connections::Connections;
pub use context::{FullScrape, HttpContext, HttpOptions, StatisticsPages};
use futures_util::future::Abortable;
use listener::{DeferredListener, Listener};
pub use metrics::HttpMetrics;
pub use scrape::FullScrapeSlots;
pub use shared_certificate::{CertificateInfo, ShareError, SharedCertificate};
use tidings_common::clock::Pauses;
use tidings_common::coalescing::{Coalescing, Queue};
use tidings_telemetry::http::back_off;
pub use tls::{LoadedCertificate, Tls, TlsError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::net::bind::TCP_BACKLOG;
use crate::net::yield_once;

/// Grace period for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum connections accepted in a row. Their announces then reach an owner together, while its code is in the cache.
const ACCEPT_BATCH: usize = 16;

/// A bound listening socket.
pub enum HttpListener {
    Tcp(TcpListener),
    /// For local proxies, which must supply the client address per request or per connection.
    Unix(UnixListener),
    /// Accepts only TLS with a client certificate.
    Mutual(TcpListener),
}

impl HttpListener {
    /// Closes the connections in the accept queue and returns their number.
    ///
    /// # Errors
    /// Fails if the listener cannot be made non-blocking.
    pub fn close_pending(&self) -> io::Result<usize> {
        // Other listeners are never inherited.
        let Self::Tcp(listener) = self else { return Ok(0) };
        listener.set_nonblocking(true)?;
        // Linux queues one more than the backlog.
        Ok((0..=TCP_BACKLOG).map_while(|_| listener.accept().ok()).count())
    }
}

/// Serves `listener` on the current runtime until shutdown, then drains the open connections. `pauses` must monitor the
/// current thread.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub async fn serve(
    listener: HttpListener,
    context: Arc<HttpContext>,
    pauses: Arc<Pauses>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let protocols = Protocols::new(context.clone(), pauses, matches!(listener, HttpListener::Mutual(_)));
    match listener {
        HttpListener::Tcp(listener) | HttpListener::Mutual(listener) => {
            let queue = if context.private.is_some() { Queue::PrivateHttp } else { Queue::Http };
            let coalescing = Coalescing::new(queue, context.options.batch_delay);
            accept_loop(DeferredListener::new(listener, coalescing)?, context, protocols, shutdown).await;
        }
        HttpListener::Unix(listener) => {
            listener.set_nonblocking(true)?;
            accept_loop(tokio::net::UnixListener::from_std(listener)?, context, protocols, shutdown).await;
        }
    }
    Ok(())
}

async fn accept_loop(
    mut listener: impl Listener,
    context: Arc<HttpContext>,
    protocols: Protocols,
    shutdown: CancellationToken,
) {
    // Every poll of a connection locks its token, so threads must not share one.
    let shutdown = shutdown.child_token();
    let protocols = Arc::new(protocols);
    let _turns = AbortOnDropHandle::new(tokio::spawn(protocols.turns.clone().drive()));
    let start = |connections: &mut JoinSet<()>, stream, remote: Option<IpAddr>| {
        let client = remote.filter(|remote| !context.options.proxies.is_proxy(*remote));
        let (slot, eviction) = context.connections.open(client.map(|ip| Client::new(ip, &context.access)));
        let protocols = protocols.clone();
        let stop = shutdown.clone();
        connections.spawn(async move {
            let serving = pin!(protocols.run(stream, remote, slot.0.clone(), stop));
            // Declared after `serving` and so dropped before it, which spares the pool the release of each charge.
            let slot = slot;
            // The pool has recorded an eviction.
            let _ = Abortable::new(protocols.turns.run(|| slot.0.payer(), serving), eviction).await;
        });
    };
    let mut connections = JoinSet::new();
    let mut batch = 0;
    loop {
        let (stream, remote) = tokio::select! {
            accepted = accept(&mut listener, &context.metrics) => accepted,
            Some(ended) = connections.join_next() => {
                report_panic(&context.metrics, ended);
                continue;
            }
            () = shutdown.cancelled() => break,
        };
        start(&mut connections, stream, remote);
        // At a limit, an evicted connection must close its descriptor before another one is accepted.
        batch += 1;
        if batch == ACCEPT_BATCH || context.connections.is_full() {
            batch = 0;
            yield_once().await;
        }
    }
    // Closing the listener would reset the connections that it has kept waiting.
    for _ in 0..TCP_BACKLOG {
        let Some((stream, remote)) = listener.accept_gathered() else { break };
        start(&mut connections, stream, remote);
    }
    drop(listener);
    let drained = async {
        while let Some(ended) = connections.join_next().await {
            report_panic(&context.metrics, ended);
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
}

/// Accepts a connection and counts errors. Aborted connections are skipped, so that clients cannot trigger the backoff.
async fn accept<L: Listener>(listener: &mut L, metrics: &HttpMetrics) -> (L::Stream, Option<IpAddr>) {
    loop {
        match listener.accept().await {
            Ok(connection) => return connection,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                metrics.accept_errors.fetch_add(1, Relaxed);
                back_off(&error).await;
            }
        }
    }
}

fn report_panic(metrics: &HttpMetrics, ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        metrics.connection_panics.fetch_add(1, Relaxed);
        tracing::error!("HTTP connection task panicked; please report this bug: {error}");
    }
}
