//! The operations endpoints: accepts connections, within bounds, and serves one request on each.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::access::Ends;
use super::context::Context;
use super::endpoints::{Endpoints, Phase};
use super::reply::Reply;
use super::routes;
use super::token::Token;

/// Open connections at a time; further ones wait to be accepted.
const CONNECTIONS: usize = 64;
/// The time a client has to send the head of its request.
const HEAD: Duration = Duration::from_secs(5);
/// The time from the accept to the end of the reply.
const CONNECTION: Duration = Duration::from_secs(10);
/// The largest head of a request, in bytes.
const HEAD_BYTES: usize = 16 << 10;
/// How long to leave the listener alone when it cannot accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long open connections may take to finish when the node has stopped.
const DRAIN: Duration = Duration::from_secs(1);

/// The running endpoints.
pub struct Server {
    phase: watch::Sender<Phase>,
    task: JoinHandle<()>,
}

/// What serves each connection.
struct Site {
    endpoints: Arc<Endpoints>,
    routes: TowerToHyperService<Router>,
}

impl Server {
    /// Serves on the current runtime. Changes need `token`, and so do requests from hosts that are not trusted; without
    /// one, all of them are refused.
    ///
    /// # Errors
    /// When the runtime cannot take the listener.
    pub fn start(listener: TcpListener, context: Arc<Context>, token: Option<Token>) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let phase = watch::Sender::new(Phase::Serving);
        let endpoints = Arc::new(Endpoints::new(context, token, phase.subscribe()));
        let routes = TowerToHyperService::new(routes::router(endpoints.clone()));
        let task = tokio::spawn(accept(listener, Arc::new(Site { endpoints, routes }), phase.subscribe()));
        Ok(Self { phase, task })
    }

    /// Reports from now on that the node is stopping, so that load balancers send clients elsewhere.
    pub fn stopping(&self) {
        self.phase.send_replace(Phase::Stopping);
    }

    /// Closes the listener, and returns once open requests are answered or after a second.
    pub async fn stop(self) {
        self.phase.send_replace(Phase::Ended);
        // A panic has been reported by the panic hook.
        let _ = self.task.await;
    }
}

async fn accept(listener: tokio::net::TcpListener, site: Arc<Site>, mut phase: watch::Receiver<Phase>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        let next = async {
            let slot = slots.clone().acquire_owned().await;
            match listener.accept().await {
                Ok((stream, _)) => Some((stream, slot)),
                Err(_) => {
                    sleep(ACCEPT_PAUSE).await;
                    None
                }
            }
        };
        tokio::select! {
            accepted = next => if let Some((stream, slot)) = accepted {
                let site = site.clone();
                connections.spawn(async move {
                    let _slot = slot;
                    serve(stream, site).await;
                });
            },
            Some(_) = connections.join_next() => {}
            _ = phase.wait_for(|phase| *phase == Phase::Ended) => break,
        }
    }
    drop(listener);
    let _ = timeout(DRAIN, async { while connections.join_next().await.is_some() {} }).await;
}

/// Serves one request per connection: clients poll too rarely for keep-alive to pay off, and idle connections would use up
/// [`CONNECTIONS`].
async fn serve(stream: TcpStream, site: Arc<Site>) {
    // The client has gone already.
    let (Ok(client), Ok(here)) = (stream.peer_addr(), stream.local_addr()) else { return };
    let ends = Ends { client: client.ip(), here: here.ip() };
    let service = service_fn(move |request| {
        let site = site.clone();
        async move { Ok::<_, Infallible>(site.answer(request, ends).await) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .max_buf_size(HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    // A broken connection concerns its client alone.
    let _ = timeout(CONNECTION, connection).await;
}

impl Site {
    async fn answer(&self, mut request: Request<Incoming>, ends: Ends) -> Reply {
        if let Err(refusal) = routes::admit(&self.endpoints, &mut request, ends) {
            return refusal.reply(request.uri().path());
        }
        let Ok(reply) = self.routes.call(request).await;
        reply
    }
}
