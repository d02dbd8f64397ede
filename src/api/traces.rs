//! Recent traces, collected from all nodes.

use serde::{Deserialize, Serialize};
use tidings_telemetry::trace::{SpanRecord, TraceSummary};
use utoipa::ToSchema;

/// Response of `GET /api/v1/traces`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TracesReport {
    /// Recent traces, newest first.
    pub traces: Vec<ListedTrace>,
    /// Ids of the nodes that did not respond.
    pub missing: Vec<String>,
    /// Ids of the nodes on which tracing or the buffer of recent traces is disabled.
    pub retention_disabled: Vec<String>,
}

/// Summary of a trace, merged from the parts on several nodes.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct ListedTrace {
    /// Id of the node with the most informative part, usually the one that received the request.
    pub node: String,
    /// Ids of the nodes that have spans. With a `slow` or `failed` filter, only the nodes whose part matches.
    pub nodes: Vec<String>,
    /// Summary of the part on `node`, with the span count of all nodes.
    #[serde(flatten)]
    pub trace: TraceSummary,
}

/// Response of `GET /api/v1/traces/{id}`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TraceReport {
    /// Trace id as 32 hex digits.
    pub trace: String,
    /// Spans of the trace and of the traces that link to it, such as replication batches.
    pub spans: Vec<NodeSpan>,
    /// Number of spans dropped because the trace was too large.
    pub dropped_spans: usize,
    /// Ids of the nodes that did not respond.
    pub missing: Vec<String>,
    /// Ids of the nodes on which tracing or the buffer of recent traces is disabled.
    pub retention_disabled: Vec<String>,
}

/// A span and its origin.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct NodeSpan {
    /// Id of the recording node.
    pub node: String,
    /// Region of the recording node.
    pub region: String,
    /// Tidings version of the recording node.
    pub version: String,
    /// The span, flattened in JSON.
    #[serde(flatten)]
    pub record: SpanRecord,
}
