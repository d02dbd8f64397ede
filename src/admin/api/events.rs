//! `/api/v1/events`: recent log events of all nodes.

use axum::response::Response;
use serde::{Deserialize, Serialize};
use tidings_api::{EventsReport, NodeEvent};
use tidings_telemetry::events::{self, Event};

use crate::context::Context;
use crate::fanout::{Received, ReportRequest, Reports};
use crate::response::ok;
use crate::state::SharedState;

/// Maximum number of events that a node sends to another.
const MAX_REMOTE_EVENTS: usize = 96;

/// List the recent events of all nodes.
#[utoipa::path(get, path = "/api/v1/events", responses((status = OK, body = EventsReport)))]
pub(super) async fn list_events(state: SharedState) -> Response {
    ok(&*state.events().await)
}

/// One node's contribution to an [`EventsReport`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LocalEvents {
    events: Vec<Event>,
}

impl LocalEvents {
    pub(crate) fn new() -> Self {
        let mut events = events::last();
        let older = events.len().saturating_sub(MAX_REMOTE_EVENTS);
        Self { events: events.split_off(older) }
    }
}

pub(crate) async fn gather(context: &Context) -> EventsReport {
    let local = async { Some(LocalEvents { events: events::last() }) };
    let Reports { received, missing } = Reports::gather(context, ReportRequest::Events, local).await;
    let mut all = Vec::new();
    for Received { node, report, .. } in received {
        all.extend(report.events.into_iter().map(|event| NodeEvent { node: node.clone(), event }));
    }
    all.sort_by_key(|event| std::cmp::Reverse(event.event.time_unix_millis));
    EventsReport { events: all, missing }
}
