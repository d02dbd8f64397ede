//! `/api/v1/traces`: the last traces of all nodes, without any address of a client.

use std::collections::{BTreeMap, BTreeSet};

use hyper::StatusCode;
use opentelemetry::trace::TraceId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::ops::ask::{self, Answered};
use crate::ops::context::Context;
use tidings_cluster::rpc::Topic;
use tidings_common::telemetry::trace::{
    SpanRecord, TraceFilter, TraceParts, TraceSummary, Traces, Why, parse_trace_id,
};

/// Traces in a list, unless the request says how many.
const DEFAULT_LIMIT: u16 = 100;
/// The most traces in a list.
const MAX_LIMIT: u16 = 1000;
/// The most linked traces that are returned with a trace.
const MAX_LINKED: usize = 32;

/// The last traces of all nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TracesReport {
    /// The newest first.
    pub traces: Vec<ListedTrace>,
    /// Nodes that did not answer.
    pub missing: Vec<String>,
    /// Nodes that keep no traces: `telemetry.recent_bytes` is 0 there, or tracing is switched off.
    pub not_kept: Vec<String>,
}

/// A trace, joined from the parts that several nodes have.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct ListedTrace {
    /// The node whose part says the most about the trace.
    pub node: String,
    /// Nodes that have spans of it; in a list of slow or failed traces, only those where it was slow or failed.
    pub nodes: Vec<String>,
    /// That part, but with the number of spans on all nodes.
    #[serde(flatten)]
    pub trace: TraceSummary,
}

/// One trace, and those that have links to it, such as the batches that replicate its change.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TraceReport {
    /// 32 hexadecimal digits.
    pub trace: String,
    pub spans: Vec<NodeSpan>,
    /// Spans that nodes had no room for.
    pub left_out: usize,
    /// Nodes that did not answer.
    pub missing: Vec<String>,
    /// Nodes that keep no traces.
    pub not_kept: Vec<String>,
}

/// A span, and the node that recorded it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct NodeSpan {
    pub node: String,
    pub region: String,
    /// The version of that node.
    pub version: String,
    #[serde(flatten)]
    pub record: SpanRecord,
}

/// Why there are no traces to show.
#[derive(Debug, thiserror::Error)]
pub(in crate::ops) enum TracesError {
    #[error("{0:?} is no trace id: write 32 hexadecimal digits")]
    Id(String),
    #[error("{0:?} is not understood: write slow, failed or limit=1 to limit={MAX_LIMIT}")]
    Query(String),
    #[error("no node has spans of this trace: it was not traced, or there have been many others since{}", without(.0))]
    Unknown(Vec<String>),
}

/// The traces that a node sends to another.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::ops) struct OwnTraces {
    kept: bool,
    traces: Vec<TraceSummary>,
}

/// The parts of one or more traces that a node sends to another.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::ops) struct OwnParts {
    kept: bool,
    version: String,
    parts: TraceParts,
}

/// The answers of nodes, each with the node's name and region, and the names of those that did not answer.
struct Answers<T> {
    answers: Vec<([String; 2], T)>,
    missing: Vec<String>,
}

impl TracesError {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Id(_) | Self::Query(_) => StatusCode::BAD_REQUEST,
            Self::Unknown(_) => StatusCode::NOT_FOUND,
        }
    }
}

fn without(missing: &[String]) -> String {
    if missing.is_empty() { String::new() } else { format!("; {} did not answer", missing.join(", ")) }
}

impl TracesReport {
    /// The traces that a query asks for: `slow`, `failed` and `limit=N`.
    pub(in crate::ops) async fn find(context: &Context, query: &str) -> Result<Self, TracesError> {
        Ok(Self::gather(context, filter(query)?).await)
    }

    async fn gather(context: &Context, filter: TraceFilter) -> Self {
        let TraceFilter { slow, failed, limit } = filter;
        let topic = Topic::Traces { slow, failed, limit: limit.try_into().unwrap_or(MAX_LIMIT) };
        let Answers { answers, missing } = Answers::gather(context, OwnTraces::find(context, filter), topic).await;
        let not_kept = answers.iter().filter(|(_, own)| !own.kept).map(|([node, _], _)| node.clone()).collect();
        let mut traces = joined(answers.into_iter().map(|([node, _], own)| (node, own.traces)));
        traces.truncate(limit);
        Self { traces, missing, not_kept }
    }
}

impl TraceReport {
    /// The trace with this id, as all nodes know it.
    pub(in crate::ops) async fn find(context: &Context, id: &str) -> Result<Self, TracesError> {
        let trace = parse_trace_id(id).ok_or_else(|| TracesError::Id(id.to_owned()))?;
        let mut report = Self { trace: trace.to_string(), ..Self::default() };
        let mut linked = report.add(parts(context, vec![trace.to_bytes()]).await);
        linked.remove(&report.trace);
        let linked: Vec<_> = linked.iter().filter_map(|id| parse_trace_id(id)).map(TraceId::to_bytes).collect();
        if !linked.is_empty() {
            report.add(parts(context, linked).await);
        }
        if report.spans.is_empty() {
            return Err(TracesError::Unknown(report.missing));
        }
        Ok(report)
    }

    /// Adds what the nodes have of a trace, and returns the ids of the traces that link to it.
    fn add(&mut self, Answers { answers, missing }: Answers<OwnParts>) -> BTreeSet<String> {
        let mut linked = BTreeSet::new();
        for ([node, region], OwnParts { kept, version, parts }) in answers {
            if !kept {
                note(&mut self.not_kept, node);
                continue;
            }
            self.left_out += parts.left_out;
            linked.extend(parts.linked);
            let spans = parts.spans.into_iter();
            self.spans.extend(spans.map(|record| NodeSpan {
                node: node.clone(),
                region: region.clone(),
                version: version.clone(),
                record,
            }));
        }
        missing.into_iter().for_each(|node| note(&mut self.missing, node));
        linked
    }
}

/// Adds a name once.
fn note(names: &mut Vec<String>, name: String) {
    if !names.contains(&name) {
        names.push(name);
    }
}

async fn parts(context: &Context, mut traces: Vec<[u8; 16]>) -> Answers<OwnParts> {
    traces.truncate(MAX_LINKED);
    Answers::gather(context, OwnParts::find(context, traces.clone()), Topic::Spans(traces)).await
}

impl<T: serde::de::DeserializeOwned> Answers<T> {
    /// Asks the other nodes, and this one at the same time.
    async fn gather(context: &Context, own: impl Future<Output = Option<T>>, topic: Topic) -> Self {
        let (own, others) = tokio::join!(own, ask::others::<T>(context, topic));
        let node = &context.settings.node;
        let mut all = Self { answers: Vec::new(), missing: Vec::new() };
        all.add([node.id.clone(), node.region.clone()], own);
        for Answered { member, report } in others {
            all.add([member.id, member.region], report.ok().map(|(answer, _)| answer));
        }
        all
    }

    fn add(&mut self, node: [String; 2], answer: Option<T>) {
        match answer {
            Some(answer) => self.answers.push((node, answer)),
            None => {
                let [node, _] = node;
                self.missing.push(node);
            }
        }
    }
}

impl OwnTraces {
    /// The last traces of this node; `None` if it is too busy.
    pub(in crate::ops) async fn find(context: &Context, filter: TraceFilter) -> Option<Self> {
        let traces = look(context, move |traces| traces.recent(&filter)).await?;
        Some(Self { kept: traces.is_some(), traces: traces.unwrap_or_default() })
    }
}

impl OwnParts {
    /// What this node has of these traces; `None` if it is too busy.
    pub(in crate::ops) async fn find(context: &Context, ids: Vec<[u8; 16]>) -> Option<Self> {
        let parts = look(context, move |traces| {
            let ids = ids.into_iter().take(MAX_LINKED);
            ids.map(|id| traces.parts(TraceId::from_bytes(id))).collect::<Option<Vec<_>>>()
        });
        let parts = parts.await?;
        let mut own = Self { kept: parts.is_some(), version: env!("CARGO_PKG_VERSION").into(), ..Self::default() };
        for TraceParts { spans, left_out, linked } in parts.into_iter().flatten() {
            own.parts.spans.extend(spans);
            own.parts.left_out += left_out;
            own.parts.linked.extend(linked);
        }
        Some(own)
    }
}

/// Looks on a thread that may block: the exporting thread has a low priority, and may hold the lock long on a busy host.
async fn look<T: Send + 'static>(context: &Context, look: impl FnOnce(&Traces) -> T + Send + 'static) -> Option<T> {
    let traces = context.udp.traces.clone();
    timeout(ask::OWN_DEADLINE, spawn_blocking(move || look(&traces))).await.ok()?.ok()
}

/// The number of the shared list that a query selects. Lists are shared if they have the default limit.
pub(in crate::ops) fn shared_list(query: &str) -> Option<usize> {
    let TraceFilter { slow, failed, limit } = filter(query).ok()?;
    (limit == usize::from(DEFAULT_LIMIT)).then_some(usize::from(slow) + 2 * usize::from(failed))
}

fn filter(query: &str) -> Result<TraceFilter, TracesError> {
    let mut filter = TraceFilter { slow: false, failed: false, limit: DEFAULT_LIMIT.into() };
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=').unwrap_or((pair, "true")) {
            ("slow", "true") => filter.slow = true,
            ("failed", "true") => filter.failed = true,
            ("slow" | "failed", "false") => {}
            ("limit", number) => {
                let limit = number.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
                filter.limit = limit.ok_or_else(|| TracesError::Query(pair.to_owned()))?.into();
            }
            _ => return Err(TracesError::Query(pair.to_owned())),
        }
    }
    Ok(filter)
}

/// Joins the parts of each trace. The newest come first.
fn joined(lists: impl Iterator<Item = (String, Vec<TraceSummary>)>) -> Vec<ListedTrace> {
    let mut by_id: BTreeMap<String, ListedTrace> = BTreeMap::new();
    for (node, traces) in lists {
        for trace in traces {
            let new = ListedTrace { node: node.clone(), nodes: vec![node.clone()], trace };
            match by_id.get_mut(&new.trace.id) {
                Some(known) => known.add(new),
                None => _ = by_id.insert(new.trace.id.clone(), new),
            }
        }
    }
    let mut all: Vec<_> = by_id.into_values().collect();
    all.sort_by_key(|listed| std::cmp::Reverse(listed.trace.start_unix_nanos));
    all
}

impl ListedTrace {
    fn add(&mut self, other: Self) {
        let (mut nodes, spans) = (std::mem::take(&mut self.nodes), self.trace.spans + other.trace.spans);
        nodes.extend(other.nodes.iter().cloned());
        // The node that the client asked knows how long the whole announce took.
        let weight = |listed: &Self| (listed.trace.why != Why::Part, listed.trace.root == "announce", listed.trace.why);
        if weight(&other) > weight(self) {
            *self = other;
        }
        (self.nodes, self.trace.spans) = (nodes, spans);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_select_traces() {
        let of = |query: &str| filter(query).ok().map(|it| (it.slow, it.failed, it.limit));
        assert_eq!(of(""), Some((false, false, 100)));
        assert_eq!(of("slow&failed=true&limit=7"), Some((true, true, 7)));
        assert_eq!(of("slow=false&failed=true"), Some((false, true, 100)));
        for wrong in ["limit=0", "limit=1001", "limit", "slow=maybe", "slow=", "fast"] {
            assert!(filter(wrong).unwrap_err().to_string().contains("is not understood"), "{wrong}");
        }
    }

    #[test]
    fn parts_of_a_trace_are_one_line_that_the_first_node_speaks_for() {
        let of = |node: &str, ids: &[(&str, Why, u64)]| {
            let traces = ids.iter().map(|(id, why, start)| TraceSummary {
                id: (*id).into(),
                root: if *why == Why::Part { "tidings.Link/Announces".into() } else { "announce".into() },
                start_unix_nanos: *start,
                duration_nanos: 1_500_000,
                status: "ok".into(),
                why: *why,
                spans: 2,
            });
            (node.to_owned(), traces.collect())
        };
        let lists = [of("eu-2", &[("a", Why::Part, 20), ("b", Why::Sampled, 5)]), of("eu-1", &[("a", Why::Probe, 10)])];
        let all = joined(lists.into_iter());
        let brief: Vec<_> = all.iter().map(|it| (&*it.trace.id, &*it.node, it.trace.spans, it.nodes.len())).collect();
        assert_eq!(brief, [("a", "eu-1", 4, 2), ("b", "eu-2", 2, 1)]);
    }
}
