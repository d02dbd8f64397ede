//! The HTTP frontend: BEP 3, 7, 21, 23, 24, 31 and 48 over HTTP/1.0, 1.1 and 2, plain and TLS.

mod activity;
mod body;
mod client_addr;
mod connection;
mod connections;
mod context;
mod failure;
mod forwarded;
mod listener;
mod metrics;
mod paced;
mod proxy_protocol;
mod request_line;
mod service;
mod shared_certificate;
mod tls;

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

pub use client_addr::ProxyRules;
pub use connections::Connections;
pub use context::{FullScrape, HttpContext, HttpOptions, StatisticsPages};
pub use forwarded::ProxyHeaderError;
pub use metrics::{Action, HttpMetrics, Outcome};
pub use proxy_protocol::read_client;
pub use shared_certificate::{CertificateInfo, ShareError, SharedCertificate};
pub use tls::{LoadedCertificate, Tls, TlsError};

use connection::Protocols;
use listener::Listener;

use crate::net::bind::TCP_BACKLOG;
use crate::net::yield_once;
use tidings_common::clock::Pauses;

/// How long open connections may take to finish their requests once the listener stops.
const DRAIN: Duration = Duration::from_secs(5);
/// How long to leave the listener alone when it cannot accept, most often for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the frontend listens on.
pub enum Listening {
    Tcp(TcpListener),
    /// For proxies on this host, which name the client of each request or connection.
    Unix(UnixListener),
}

impl Listening {
    /// Closes the connections that wait to be accepted, and returns how many there were.
    ///
    /// # Errors
    /// When the listener cannot be made non-blocking.
    pub fn close_waiting(&self) -> io::Result<usize> {
        // Unix sockets are made again at each start.
        let Self::Tcp(listener) = self else { return Ok(0) };
        listener.set_nonblocking(true)?;
        // Linux queues one more than the backlog.
        Ok((0..=TCP_BACKLOG).map_while(|_| listener.accept().ok()).count())
    }
}

/// Serves the connections of `listener` on the current runtime, until `shutdown` turns true (or its sender is gone); then
/// takes no more connections and lets those that are open finish their requests. `pauses` watches the current thread.
///
/// # Errors
/// When the listener cannot be polled.
pub async fn serve(
    listener: Listening,
    context: Arc<HttpContext>,
    pauses: Arc<Pauses>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    match listener {
        Listening::Tcp(listener) => {
            listener.set_nonblocking(true)?;
            accept_from(tokio::net::TcpListener::from_std(listener)?, context, pauses, shutdown).await;
        }
        Listening::Unix(listener) => {
            listener.set_nonblocking(true)?;
            accept_from(tokio::net::UnixListener::from_std(listener)?, context, pauses, shutdown).await;
        }
    }
    Ok(())
}

async fn accept_from(
    listener: impl Listener,
    context: Arc<HttpContext>,
    pauses: Arc<Pauses>,
    mut shutdown: watch::Receiver<bool>,
) {
    let protocols = Arc::new(Protocols::new(context.clone(), pauses));
    let stop = shutdown.clone();
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(_) => {
                    context.metrics.accept_errors.fetch_add(1, Relaxed);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
            Some(ended) = connections.join_next() => {
                report_panic(&context.metrics, ended);
                continue;
            }
            () = stopped(&mut shutdown) => break,
        };
        let client = peer.filter(|peer| !context.options.proxies.is_proxy(*peer));
        let Some(slot) = context.connections.admit(client, &context.metrics) else {
            context.metrics.connections_refused.fetch_add(1, Relaxed);
            continue;
        };
        let (protocols, stop, ending) = (protocols.clone(), stop.clone(), slot.ending());
        let task = connections.spawn(async move {
            protocols.run(stream, peer, slot.activity(), stop).await;
        });
        ending.set(task);
        // Lets an evicted connection close its descriptor before another one is accepted.
        yield_once().await;
    }
    drop(listener);
    let drained = async {
        while let Some(ended) = connections.join_next().await {
            report_panic(&context.metrics, ended);
        }
    };
    let _ = tokio::time::timeout(DRAIN, drained).await;
}

async fn stopped(shutdown: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, which means to stop as well.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

fn report_panic(metrics: &HttpMetrics, ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        metrics.connection_panics.fetch_add(1, Relaxed);
        tracing::error!("an HTTP connection ended with a panic, please report it: {error}");
    }
}
