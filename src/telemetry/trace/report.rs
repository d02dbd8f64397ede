//! Serializable trace types for `/api/v1/traces` and `tidings trace`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use opentelemetry::Value;
use opentelemetry::trace::{SpanId, TraceId};
use opentelemetry_sdk::trace::SpanData;
use serde::{Deserialize, Serialize};

use super::buffer::error;

/// The reason a trace was recorded. If several apply, the last one listed is reported.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    utoipa::ToSchema,
    strum::IntoStaticStr,
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum TraceReason {
    /// A membership change, placement change, partition transfer, snapshot, checkpoint, admin request or replication
    /// batch.
    Cluster,
    /// Part of a trace started by another node.
    Part,
    /// Selected by head sampling.
    Sampled,
    /// Requested by a trusted probe.
    Probe,
    /// Matched a watch, which `tidings lookup --trace` starts.
    Watched,
    /// The announce was served, but may have been of no use.
    Warning,
    /// The request was refused or invalid.
    Refused,
    /// The announce was slow.
    Slow,
    /// The request, or an attempt to serve it, failed.
    Failed,
}

/// Selects traces to list: those of any chosen kind or, if none is chosen, those of all client requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceFilter {
    /// Include slow requests.
    pub slow: bool,
    /// Include failed requests, and those with a failed attempt.
    pub failed: bool,
    /// Include refused requests, and announces with a warning.
    pub refused: bool,
    /// Include cluster operations.
    pub cluster: bool,
    /// The key and value of a text attribute that some span must have.
    pub attribute: Option<(String, String)>,
    /// Maximum number of results.
    pub limit: usize,
}

impl TraceFilter {
    pub(super) fn selects(&self, reason: TraceReason) -> bool {
        let is_unfiltered = !(self.slow || self.failed || self.refused || self.cluster);
        match reason {
            TraceReason::Cluster => self.cluster,
            _ if is_unfiltered => true,
            TraceReason::Slow => self.slow,
            TraceReason::Failed => self.failed,
            TraceReason::Refused | TraceReason::Warning => self.refused,
            _ => false,
        }
    }
}

/// A summary of one node's spans of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceSummary {
    /// Trace ID, as 32 hex digits.
    pub id: String,
    /// Name of the local root span.
    pub root: String,
    /// Start of the root span, in nanoseconds since the Unix epoch.
    pub start_unix_nanos: u64,
    /// Duration of the root span, in nanoseconds.
    pub duration_nanos: u64,
    /// `ok` or the error type.
    pub status: String,
    pub reason: TraceReason,
    /// Number of spans on this node.
    pub spans: usize,
    /// What explains the trace: the first failed span, the quoted message of a refusal with the client software, the
    /// longest span of a slow trace, or a warning. May be empty.
    pub detail: String,
}

/// One node's spans of a trace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceParts {
    /// Spans ordered by start time.
    pub spans: Vec<SpanRecord>,
    /// Number of spans dropped because of the per-trace limit.
    pub dropped_spans: usize,
    /// IDs of local traces that link to this one, such as replication batches.
    pub linked: Vec<String>,
}

/// A finished span.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SpanRecord {
    /// Trace ID, as 32 hex digits.
    pub trace: String,
    /// Span ID, as 16 hex digits.
    pub span: String,
    /// Parent span ID; absent for a root span.
    pub parent: Option<String>,
    pub name: String,
    pub kind: SpanRole,
    /// Start time, in nanoseconds since the Unix epoch.
    pub start_unix_nanos: u64,
    pub duration_nanos: u64,
    /// The error type, if the span failed.
    pub error: Option<String>,
    pub attributes: BTreeMap<String, serde_json::Value>,
    /// Links to spans in other traces.
    pub links: Vec<SpanLink>,
}

/// A link to a span in another trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SpanLink {
    /// Trace ID, as 32 hex digits.
    pub trace: String,
    /// Span ID, as 16 hex digits.
    pub span: String,
}

/// The OpenTelemetry span kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SpanRole {
    /// Work within a node.
    Internal,
    /// Handling of an incoming request.
    Server,
    /// An outgoing request.
    Client,
}

/// Converts an SDK span to its serializable form.
pub(super) fn record(span: &SpanData) -> SpanRecord {
    use opentelemetry::trace::SpanKind;
    SpanRecord {
        trace: span.span_context.trace_id().to_string(),
        span: span.span_context.span_id().to_string(),
        parent: (span.parent_span_id != SpanId::INVALID).then(|| span.parent_span_id.to_string()),
        name: span.name.to_string(),
        kind: match span.span_kind {
            SpanKind::Server => SpanRole::Server,
            SpanKind::Client => SpanRole::Client,
            _ => SpanRole::Internal,
        },
        start_unix_nanos: unix_nanos(span.start_time),
        duration_nanos: nanos(span.end_time.duration_since(span.start_time).unwrap_or_default()),
        error: error(span).map(Cow::into_owned),
        attributes: span.attributes.iter().map(|pair| (pair.key.to_string(), json(&pair.value))).collect(),
        links: span
            .links
            .iter()
            .map(|link| {
                let to = &link.span_context;
                SpanLink { trace: to.trace_id().to_string(), span: to.span_id().to_string() }
            })
            .collect(),
    }
}

fn json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::I64(value) => (*value).into(),
        Value::F64(value) => (*value).into(),
        other => other.as_str().into(),
    }
}

/// Nanoseconds since the Unix epoch.
pub(super) fn unix_nanos(time: SystemTime) -> u64 {
    nanos(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Parses a non-zero trace ID of exactly 32 hex digits.
pub fn parse_trace_id(text: &str) -> Option<TraceId> {
    let plain = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    TraceId::from_hex(text).ok().filter(|id| plain && *id != TraceId::INVALID)
}
