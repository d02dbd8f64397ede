//! A small HTTP server for commands that run as a service. Its clients are few, mostly Prometheus.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// Open connections at a time; further ones wait to be accepted.
const CONNECTIONS: usize = 64;
/// The time that a client has to send the head of its request.
const HEAD: Duration = Duration::from_secs(5);
/// The time from the accept to the end of the reply.
const CONNECTION: Duration = Duration::from_secs(120);
/// How long to leave the listener alone when it cannot accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(super) type Reply = Response<Full<Bytes>>;

/// Answers requests at an address, as a task of the current `LocalSet`.
///
/// # Errors
/// When it cannot listen there.
pub(super) async fn listen<A>(addr: SocketAddr, answer: A) -> anyhow::Result<()>
where
    A: AsyncFn(Request<Incoming>) -> Reply + 'static,
{
    let listener = TcpListener::bind(addr).await.with_context(|| format!("cannot listen on {addr}"))?;
    spawn_local(accept(listener, Rc::new(answer)));
    Ok(())
}

async fn accept<A: AsyncFn(Request<Incoming>) -> Reply + 'static>(listener: TcpListener, answer: Rc<A>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let answer = answer.clone();
        spawn_local(async move {
            let _slot = slot;
            serve(stream, answer).await;
        });
    }
}

async fn serve<A: AsyncFn(Request<Incoming>) -> Reply + 'static>(stream: TcpStream, answer: Rc<A>) {
    let handler = service_fn(move |request: Request<_>| {
        let answer = answer.clone();
        async move { Ok::<_, Infallible>(answer(request).await) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .serve_connection(TokioIo::new(stream), handler);
    // A broken connection concerns its client alone.
    let _ = timeout(CONNECTION, connection).await;
}

pub(super) fn text(status: StatusCode, body: &str) -> Reply {
    reply(status, "text/plain; charset=utf-8", body.to_owned().into_bytes())
}

pub(super) fn reply(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Reply {
    let mut reply = Response::new(Full::from(body));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply
}
