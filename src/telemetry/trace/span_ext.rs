//! OpenTelemetry status and context for `tracing` spans.

use opentelemetry::Context;
use opentelemetry::trace::TraceContextExt;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::context::TraceContext;
use super::names::key;

/// Methods for a span with the target [`TARGET`](super::names::TARGET). They do nothing if tracing is disabled.
pub trait SpanExt {
    /// Marks the span as failed. It must declare the fields `otel.status_code` and `error.type`.
    fn fail(&self, error_type: &str);

    /// Makes the span a child of a span in another process. Has no effect once the span has been entered.
    fn set_remote_parent(&self, parent: TraceContext);

    /// Returns the context for the span's remote children, or `None` if the span is not exported.
    fn trace_context(&self) -> Option<TraceContext>;
}

impl SpanExt for Span {
    fn fail(&self, error_type: &str) {
        self.record("otel.status_code", "error");
        self.record(key::ERROR, error_type);
    }

    fn set_remote_parent(&self, parent: TraceContext) {
        // Fails if tracing is disabled.
        let _ = self.set_parent(Context::new().with_remote_span_context(parent.to_sdk(true)));
    }

    fn trace_context(&self) -> Option<TraceContext> {
        let context = self.context();
        let span = context.span();
        let ids = span.span_context();
        ids.is_valid().then(|| TraceContext { trace: ids.trace_id(), span: ids.span_id() })
    }
}
