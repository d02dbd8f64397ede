//! An OTLP/gRPC collector that discards spans, because decoding a span costs more than making it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{self, Poll};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::http::{self, HeaderMap};
use tokio::runtime::{Builder, Runtime};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// A running collector. Dropping it aborts the requests in flight.
pub struct Collector {
    addr: SocketAddr,
    _runtime: Runtime,
}

impl Collector {
    pub fn start() -> Self {
        // The load needs the core that both share.
        let lower_priority = || rustix::process::setpriority_process(None, 5).unwrap();
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().on_thread_start(lower_priority).build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let addr = listener.local_addr().unwrap();
        runtime.spawn(async move {
            let incoming = TcpIncoming::from(listener);
            Server::builder().add_service(Discarding).serve_with_incoming(incoming).await.unwrap();
        });
        Self { addr, _runtime: runtime }
    }

    /// Returns the setting that points a node at this collector.
    pub fn setting(&self) -> String {
        format!("telemetry.otlp_endpoint=\"http://{}\"", self.addr)
    }
}

/// Acknowledges every export without decoding it.
#[derive(Clone)]
struct Discarding;

impl NamedService for Discarding {
    const NAME: &'static str = "opentelemetry.proto.collector.trace.v1.TraceService";
}

impl Service<http::Request<Body>> for Discarding {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async {
            let mut body = request.into_body();
            while let Some(Ok(_)) = body.frame().await {}
            let status = HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())]);
            // An empty message: a response without any field.
            let message = Full::new(Bytes::from_static(&[0; 5])).with_trailers(async { Some(Ok(status)) });
            let response = http::Response::builder().header("content-type", "application/grpc");
            Ok(response.body(Body::new(message)).unwrap())
        })
    }
}
