//! `/api/v1/history`: the last hour of every node's load, collected by fan-out.

use axum::response::Response;
use serde::{Deserialize, Serialize};
use tidings_api::{HISTORY_POINTS, HistoryPoint, HistoryReport, NodeHistory};

use crate::context::Context;
use crate::fanout::{Received, ReportRequest, Reports};
use crate::response::ok;
use crate::state::SharedState;

/// Get the announce rate, latency, errors, replication lag and failovers of all nodes for the last hour.
#[utoipa::path(get, path = "/api/v1/history", responses((status = OK, body = HistoryReport)))]
pub(super) async fn get_history(state: SharedState) -> Response {
    ok(&*state.history().await)
}

/// One node's contribution to a [`HistoryReport`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LocalHistory {
    points: Vec<HistoryPoint>,
}

impl LocalHistory {
    pub(crate) fn new(context: &Context) -> Self {
        Self { points: context.load.history() }
    }
}

pub(crate) async fn gather(context: &Context) -> HistoryReport {
    let local = async { Some(LocalHistory::new(context)) };
    let Reports { received, missing } = Reports::gather(context, ReportRequest::History, local).await;
    let mut nodes = Vec::new();
    for Received { node, region, mut report } in received {
        report.points.truncate(HISTORY_POINTS);
        nodes.push(NodeHistory { id: node, region, points: report.points });
    }
    nodes.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
    HistoryReport { time_unix_millis: context.clock.now().wall_millis, nodes, missing }
}
