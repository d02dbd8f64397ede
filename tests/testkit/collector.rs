//! An in-process OTLP/gRPC collector.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::wait::wait_for;

/// A span and the node that has exported it.
#[derive(Clone, Debug)]
pub struct ExportedSpan {
    /// `service.instance.id`.
    pub node: String,
    pub resource: Resource,
    pub span: Span,
}

impl ExportedSpan {
    /// The text of an attribute.
    pub fn attribute(&self, key: &str) -> Option<String> {
        text(&self.span.attributes, key)
    }

    /// Whether the span has the status `ERROR`.
    pub fn has_failed(&self) -> bool {
        self.span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error)
    }

    pub fn duration(&self) -> Duration {
        Duration::from_nanos(self.span.end_time_unix_nano - self.span.start_time_unix_nano)
    }
}

/// The value of an attribute as text.
pub fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let value = attributes.iter().find(|pair| pair.key == key)?.value.as_ref()?.value.as_ref()?;
    Some(match value {
        Value::StringValue(text) => text.clone(),
        Value::BoolValue(value) => value.to_string(),
        Value::IntValue(value) => value.to_string(),
        other => format!("{other:?}"),
    })
}

#[derive(Clone, Default)]
struct Stored {
    spans: Arc<Mutex<Vec<ExportedSpan>>>,
    silent: Arc<AtomicBool>,
    rejecting: Arc<AtomicBool>,
}

/// A running collector, stopped when dropped.
pub struct Receiver {
    pub addr: SocketAddr,
    stored: Stored,
    runtime: Option<Runtime>,
}

impl Receiver {
    /// Stores all spans.
    pub fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST)
    }

    /// Like [`start`](Self::start), at an address in the network namespace of this thread.
    pub fn start_at(ip: Ipv4Addr) -> Self {
        let stored = Stored::default();
        let service = TraceServiceServer::new(stored.clone());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind((ip, 0))).unwrap();
        let addr = listener.local_addr().unwrap();
        runtime.spawn(async move {
            let incoming = TcpIncoming::from(listener);
            Server::builder().add_service(service).serve_with_incoming(incoming).await.unwrap();
        });
        Self { addr, stored, runtime: Some(runtime) }
    }

    /// Accepts requests and never responds.
    pub fn silent() -> Self {
        let it = Self::start();
        it.stored.silent.store(true, Relaxed);
        it
    }

    /// Reports a partial success, in which it has rejected every span.
    pub fn rejecting() -> Self {
        let it = Self::start();
        it.stored.rejecting.store(true, Relaxed);
        it
    }

    /// Returns the setting that points a node at this collector.
    pub fn setting(&self) -> String {
        format!("telemetry.otlp_endpoint=\"http://{}\"", self.addr)
    }

    pub fn spans(&self) -> Vec<ExportedSpan> {
        self.stored.spans.lock().clone()
    }

    /// Waits for a span with this name, and returns the first.
    pub fn wait_for_span(&self, name: &str) -> ExportedSpan {
        wait_for(name, || self.spans().into_iter().find(|seen| seen.span.name == name))
    }

    /// Waits until a trace has at least `count` spans besides the optional `queue`, and returns the trace.
    pub fn wait_for_trace(&self, id: &[u8], count: usize) -> Vec<ExportedSpan> {
        let is_whole =
            |spans: &Vec<ExportedSpan>| spans.iter().filter(|seen| seen.span.name != "queue").count() >= count;
        wait_for("the whole trace", || Some(self.trace(id)).filter(is_whole))
    }

    pub fn trace(&self, id: &[u8]) -> Vec<ExportedSpan> {
        self.stored.spans.lock().iter().filter(|seen| seen.span.trace_id == id).cloned().collect()
    }

    /// Stops the collector, aborting requests in flight.
    pub fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.kill();
    }
}

#[tonic::async_trait]
impl TraceService for Stored {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        if self.silent.load(Relaxed) {
            return std::future::pending().await;
        }
        let mut spans = self.spans.lock();
        let before = spans.len();
        for of_resource in request.into_inner().resource_spans {
            let resource = of_resource.resource.unwrap_or_default();
            let node = text(&resource.attributes, "service.instance.id").unwrap_or_default();
            for span in of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                spans.push(ExportedSpan { node: node.clone(), resource: resource.clone(), span });
            }
        }
        let rejection = ExportTracePartialSuccess {
            rejected_spans: (spans.len() - before) as i64,
            error_message: "over quota".into(),
        };
        Ok(Response::new(ExportTraceServiceResponse {
            partial_success: self.rejecting.load(Relaxed).then_some(rejection),
        }))
    }
}
