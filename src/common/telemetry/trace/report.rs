//! Kept traces as others see them: in `/api/v1/traces`, and in what `tidings trace` prints.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use opentelemetry::Value;
use opentelemetry::trace::{SpanId, Status, TraceId};
use opentelemetry_sdk::trace::SpanData;
use serde::{Deserialize, Serialize};

/// Why a trace is kept. If there are several reasons, the last in this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Why {
    /// Membership, placement, transfers, snapshots and batches of changes are always traced.
    Cluster,
    /// Part of an announce that another node traces.
    Part,
    /// The announce was chosen by chance.
    Sampled,
    /// A trusted probe asked for it.
    Probe,
    /// The announce was slow.
    Slow,
    /// One of its spans failed.
    Failed,
}

impl Why {
    /// Whether it is slow or failed.
    pub fn is_remarkable(self) -> bool {
        self >= Self::Slow
    }

    /// As in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Part => "part",
            Self::Sampled => "sampled",
            Self::Probe => "probe",
            Self::Slow => "slow",
            Self::Failed => "failed",
        }
    }
}

/// Which traces to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceFilter {
    /// Slow ones; with `failed`, both.
    pub slow: bool,
    /// Failed ones.
    pub failed: bool,
    /// The most that are listed.
    pub limit: usize,
}

impl TraceFilter {
    pub(super) fn selects(&self, why: Why) -> bool {
        let any = !self.slow && !self.failed;
        any || (self.slow && why == Why::Slow) || (self.failed && why == Why::Failed)
    }
}

/// A kept trace, as far as its spans are on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceSummary {
    /// 32 hexadecimal digits.
    pub id: String,
    /// The name of the outermost span of this node.
    pub root: String,
    /// When that span began.
    pub start_unix_nanos: u64,
    /// How long it took.
    pub duration_nanos: u64,
    /// `ok`, or the error.
    pub status: String,
    /// Why it is kept.
    pub why: Why,
    /// How many spans there are.
    pub spans: usize,
}

/// What one node has of a trace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceParts {
    /// In the order of their starts.
    pub spans: Vec<SpanRecord>,
    /// Spans that there was no room for.
    #[serde(default)]
    pub left_out: usize,
    /// Traces of this node with links to this one, such as the batches that replicate its change.
    #[serde(default)]
    pub linked: Vec<String>,
}

/// A span.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SpanRecord {
    /// The trace, as 32 hexadecimal digits.
    pub trace: String,
    /// The span, as 16 hexadecimal digits.
    pub span: String,
    /// Its parent.
    pub parent: Option<String>,
    /// Its name.
    pub name: String,
    /// What it does.
    pub kind: SpanRole,
    /// When it began.
    pub start_unix_nanos: u64,
    /// How long it took.
    pub duration_nanos: u64,
    /// Why it failed.
    pub error: Option<String>,
    /// Attributes by their names.
    pub attributes: BTreeMap<String, serde_json::Value>,
    /// Spans of other traces.
    pub links: Vec<SpanLink>,
}

/// A span of another trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SpanLink {
    /// The trace.
    pub trace: String,
    /// The span.
    pub span: String,
}

/// The kind of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SpanRole {
    /// Work within a node.
    Internal,
    /// Answers a request.
    Server,
    /// Makes a request.
    Client,
}

/// A span of the SDK as others see it.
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
        error: match &span.status {
            Status::Error { description } => Some(description.to_string()),
            _ => None,
        },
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

/// Reads a trace id of 32 hexadecimal digits, not all of them 0.
pub fn parse_trace_id(text: &str) -> Option<TraceId> {
    let plain = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    TraceId::from_hex(text).ok().filter(|id| plain && *id != TraceId::INVALID)
}
