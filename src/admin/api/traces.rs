//! `/api/v1/traces`: recent traces of all nodes. Spans contain no client addresses.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::RawQuery;
use axum::response::Response;
use opentelemetry::trace::TraceId;
use serde::{Deserialize, Serialize};
use tidings_api::{ListedTrace, NodeSpan, TraceReport, TracesReport};
use tidings_telemetry::trace::names::{key, span};
use tidings_telemetry::trace::{TraceFilter, TraceParts, TraceReason, TraceSummary, Traces, parse_trace_id};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{ApiError, Segment};
use crate::context::Context;
use crate::fanout::{self, Received, ReportRequest, Reports};
use crate::response::ok;
use crate::state::SharedState;

const DEFAULT_LIMIT: u16 = 100;
pub(super) const MAX_TRACES: u16 = 1000;
/// Maximum number of linked traces returned with a trace.
const MAX_LINKED: usize = 32;

/// List the recent traces of all nodes, newest first. With several kinds, any of them may match.
#[utoipa::path(
    get,
    path = "/api/v1/traces",
    params(
        ("slow" = Option<bool>, Query, description = "Select slow traces"),
        ("failed" = Option<bool>, Query, description = "Select failed traces"),
        ("refused" = Option<bool>, Query, description = "Select refused requests, and announces with a warning"),
        ("cluster" = Option<bool>, Query, description = "Select cluster operations, which are otherwise omitted"),
        ("node" = Option<String>, Query, description = "Only traces that this node recorded or waited for"),
        ("watch" = Option<String>, Query, description = "Only the traces of this watch"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum results; default 100"),
    ),
    responses(
        (status = OK, body = TracesReport),
        (status = BAD_REQUEST, description = "Invalid query"),
    )
)]
pub(super) async fn list_traces(state: SharedState, RawQuery(query): RawQuery) -> Result<Response, ApiError> {
    Ok(ok(&*state.traces(query.as_deref().unwrap_or_default()).await?))
}

/// Get the spans of a trace, and of the traces that link to it, from all nodes.
#[utoipa::path(
    get,
    path = "/api/v1/traces/{id}",
    params(
        ("id" = String, Path, min_length = 32, max_length = 32, pattern = "^[0-9A-Fa-f]*[1-9A-Fa-f][0-9A-Fa-f]*$",
            description = "Trace id: 32 hex digits"),
    ),
    responses(
        (status = OK, body = TraceReport),
        (status = BAD_REQUEST, description = "Invalid trace id"),
        (status = NOT_FOUND, description = "Unknown trace"),
    )
)]
pub(super) async fn get_trace(state: SharedState, Segment(id): Segment) -> Result<Response, ApiError> {
    Ok(ok(&find(&state.context, &id).await?))
}

/// One node's contribution to a [`TracesReport`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LocalTraces {
    retained: bool,
    pub(super) traces: Vec<TraceSummary>,
}

/// One node's contribution to a [`TraceReport`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LocalSpans {
    retained: bool,
    version: String,
    parts: TraceParts,
}

pub(crate) async fn gather(context: &Context, query: &TraceQuery) -> TracesReport {
    let TraceQuery { filter, node } = query;
    let request = ReportRequest::FindTraces(filter.clone());
    let Reports { received, missing } =
        Reports::gather(context, request, LocalTraces::find(context, filter.clone())).await;
    let retention_disabled = received.iter().filter(|it| !it.report.retained).map(|it| it.node.clone()).collect();
    let mut traces = merge_traces(received.into_iter().map(|it| (it.node, it.report.traces)));
    if let Some(node) = node {
        traces.retain(|listed| listed.nodes.contains(node) || listed.awaited_node() == Some(node));
    }
    traces.truncate(filter.limit);
    TracesReport { traces, missing, retention_disabled }
}

/// Collects a trace and its linked traces from all nodes.
pub(crate) async fn find(context: &Context, id: &str) -> Result<TraceReport, ApiError> {
    let trace = parse_trace_id(id).ok_or_else(|| ApiError::TraceId(id.to_owned()))?;
    let mut report = TraceReport { trace: trace.to_string(), ..TraceReport::default() };
    let mut linked = add_spans(&mut report, parts(context, vec![trace.to_bytes()]).await);
    linked.remove(&report.trace);
    let linked: Vec<_> = linked.iter().filter_map(|id| parse_trace_id(id)).map(TraceId::to_bytes).collect();
    if !linked.is_empty() {
        add_spans(&mut report, parts(context, linked).await);
    }
    if report.spans.is_empty() {
        return Err(ApiError::UnknownTrace(report.missing));
    }
    Ok(report)
}

/// Adds the nodes' spans to the report, and returns the ids of the traces that link to them.
fn add_spans(report: &mut TraceReport, Reports { received, missing }: Reports<LocalSpans>) -> BTreeSet<String> {
    let mut linked = BTreeSet::new();
    for Received { node, region, report: LocalSpans { retained, version, parts } } in received {
        if !retained {
            push_unique(&mut report.retention_disabled, node);
            continue;
        }
        report.dropped_spans += parts.dropped_spans;
        linked.extend(parts.linked);
        let spans = parts.spans.into_iter();
        report.spans.extend(spans.map(|record| NodeSpan {
            node: node.clone(),
            region: region.clone(),
            version: version.clone(),
            record,
        }));
    }
    for node in missing {
        push_unique(&mut report.missing, node);
    }
    linked
}

fn push_unique(names: &mut Vec<String>, name: String) {
    if !names.contains(&name) {
        names.push(name);
    }
}

async fn parts(context: &Context, mut traces: Vec<[u8; 16]>) -> Reports<LocalSpans> {
    traces.truncate(MAX_LINKED);
    Reports::gather(context, ReportRequest::Spans(traces.clone()), LocalSpans::find(context, traces)).await
}

impl LocalTraces {
    /// Returns this node's recent traces, or `None` on timeout.
    pub(crate) async fn find(context: &Context, mut filter: TraceFilter) -> Option<Self> {
        filter.limit = filter.limit.min(MAX_TRACES.into());
        let traces = read_traces(context, move |traces| traces.recent(&filter)).await?;
        Some(Self { retained: traces.is_some(), traces: traces.unwrap_or_default() })
    }
}

impl LocalSpans {
    /// Returns this node's spans of the given traces, or `None` on timeout.
    pub(crate) async fn find(context: &Context, ids: Vec<[u8; 16]>) -> Option<Self> {
        let parts = read_traces(context, move |traces| {
            let ids = ids.into_iter().take(MAX_LINKED);
            ids.map(|id| traces.parts(TraceId::from_bytes(id))).collect::<Option<Vec<_>>>()
        });
        let parts = parts.await?;
        let mut local =
            Self { retained: parts.is_some(), version: env!("CARGO_PKG_VERSION").into(), ..Self::default() };
        for TraceParts { spans, dropped_spans, linked } in parts.into_iter().flatten() {
            local.parts.spans.extend(spans);
            local.parts.dropped_spans += dropped_spans;
            local.parts.linked.extend(linked);
        }
        Some(local)
    }
}

/// Reads on a blocking thread: the low-priority exporter thread can hold the lock for a long time on a loaded host.
async fn read_traces<T: Send + 'static>(
    context: &Context,
    read: impl FnOnce(&Traces) -> T + Send + 'static,
) -> Option<T> {
    let traces = context.udp.traces.clone();
    timeout(fanout::LOCAL_TIMEOUT, spawn_blocking(move || read(&traces))).await.ok()?.ok()
}

/// The query string of a list of traces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TraceQuery {
    filter: TraceFilter,
    /// Keep only the traces that this node recorded, or whose detail names it.
    node: Option<String>,
}

impl TraceQuery {
    pub(crate) fn parse(query: &str) -> Result<Self, ApiError> {
        let mut filter = TraceFilter { limit: DEFAULT_LIMIT.into(), ..TraceFilter::default() };
        let mut node = None;
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=').unwrap_or((pair, "true")) {
                ("slow", "true") => filter.slow = true,
                ("failed", "true") => filter.failed = true,
                ("refused", "true") => filter.refused = true,
                ("cluster", "true") => filter.cluster = true,
                ("slow" | "failed" | "refused" | "cluster", "false") => {}
                ("node", id) => node = Some(id.to_owned()),
                ("watch", id) => filter.attribute = Some((key::WATCH.into(), id.to_owned())),
                ("limit", number) => {
                    let limit = number.parse().ok().filter(|limit| (1..=MAX_TRACES).contains(limit));
                    filter.limit = limit.ok_or_else(|| ApiError::TraceQuery(pair.to_owned()))?.into();
                }
                _ => return Err(ApiError::TraceQuery(pair.to_owned())),
            }
        }
        Ok(Self { filter, node })
    }

    /// Returns the cache slot, from 0 to 15. Only lists that select by kind and have the default limit are cached.
    pub(crate) fn cache_index(&self) -> Option<usize> {
        let TraceFilter { slow, failed, refused, cluster, ref attribute, limit } = self.filter;
        let index = [slow, failed, refused, cluster].into_iter().fold(0, |index, kind| 2 * index + usize::from(kind));
        (limit == usize::from(DEFAULT_LIMIT) && attribute.is_none() && self.node.is_none()).then_some(index)
    }
}

/// Merges the parts of each trace and sorts the result, newest first.
pub(super) fn merge_traces(lists: impl Iterator<Item = (String, Vec<TraceSummary>)>) -> Vec<ListedTrace> {
    let mut by_id: BTreeMap<String, ListedTrace> = BTreeMap::new();
    for (node, traces) in lists {
        for trace in traces {
            let new = ListedTrace { node: node.clone(), nodes: vec![node.clone()], trace };
            match by_id.get_mut(&new.trace.id) {
                Some(known) => merge_part(known, new),
                None => _ = by_id.insert(new.trace.id.clone(), new),
            }
        }
    }
    let mut all: Vec<_> = by_id.into_values().collect();
    all.sort_by_key(|listed| std::cmp::Reverse(listed.trace.start_unix_nanos));
    all
}

fn merge_part(merged: &mut ListedTrace, other: ListedTrace) {
    let mut nodes = std::mem::take(&mut merged.nodes);
    let spans = merged.trace.spans + other.trace.spans;
    nodes.extend(other.nodes.iter().cloned());
    // Only the node that received the announce, or started the pull, has its full duration.
    let weight = |listed: &ListedTrace| {
        let trace = &listed.trace;
        let is_part = trace.reason == TraceReason::Part || trace.root == span::CALL_PULL;
        (!is_part, trace.root == span::ANNOUNCE, trace.reason)
    };
    if weight(&other) > weight(merged) {
        *merged = other;
    }
    (merged.nodes, merged.trace.spans) = (nodes, spans);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_trace_filters() {
        let build =
            |query: &str| TraceQuery::parse(query).ok().map(|it| it.filter).map(|it| (it.slow, it.failed, it.limit));
        assert_eq!(build(""), Some((false, false, 100)));
        assert_eq!(build("slow&failed=true&limit=7"), Some((true, true, 7)));
        assert_eq!(build("slow=false&failed=true"), Some((false, true, 100)));
        for wrong in ["limit=0", "limit=1001", "limit", "slow=maybe", "slow=", "fast"] {
            assert!(TraceQuery::parse(wrong).unwrap_err().to_string().contains("invalid query parameter"), "{wrong}");
        }
    }

    #[test]
    fn lists_a_pull_under_the_node_that_started_it() {
        let part = |(node, root): (&str, &str)| {
            let summary = TraceSummary {
                id: "a".into(),
                root: root.into(),
                start_unix_nanos: 0,
                duration_nanos: 0,
                status: "ok".into(),
                reason: TraceReason::Cluster,
                spans: 1,
                detail: String::new(),
            };
            (node.to_owned(), vec![summary])
        };
        let all = merge_traces([("eu-1", span::CALL_PULL), ("eu-2", span::HANDOFF)].into_iter().map(part));
        assert_eq!((&*all[0].node, &*all[0].trace.root), ("eu-2", span::HANDOFF));
    }

    #[test]
    fn merges_parts_under_the_receiving_node() {
        let build = |node: &str, ids: &[(&str, TraceReason, u64)]| {
            let traces = ids.iter().map(|(id, reason, start)| TraceSummary {
                id: (*id).into(),
                root: if *reason == TraceReason::Part { "tidings.Rpc/Announces".into() } else { "announce".into() },
                start_unix_nanos: *start,
                duration_nanos: 1_500_000,
                status: "ok".into(),
                reason: *reason,
                spans: 2,
                detail: String::new(),
            });
            (node.to_owned(), traces.collect())
        };
        let lists = [
            build("eu-2", &[("a", TraceReason::Part, 20), ("b", TraceReason::Sampled, 5)]),
            build("eu-1", &[("a", TraceReason::Probe, 10)]),
        ];
        let all = merge_traces(lists.into_iter());
        let brief: Vec<_> = all.iter().map(|it| (&*it.trace.id, &*it.node, it.trace.spans, it.nodes.len())).collect();
        assert_eq!(brief, [("a", "eu-1", 4, 2), ("b", "eu-2", 2, 1)]);
    }
}
