//! `/api/v1/events`: what has happened to the nodes lately.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ops::ask::{self, Answered};
use crate::ops::context::Context;
use tidings_cluster::rpc::Topic;
use tidings_common::telemetry::events::{self, Event};

/// How many of its last events a node sends to another.
const REPORTED: usize = 96;

/// The last events of all nodes.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct EventsReport {
    /// The latest first, by the clocks of the nodes.
    pub events: Vec<NodeEvent>,
    /// Nodes whose events are missing.
    pub missing: Vec<String>,
}

/// An event of a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeEvent {
    pub node: String,
    #[serde(flatten)]
    pub event: Event,
}

/// What a node sends to another.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::ops) struct LastEvents {
    events: Vec<Event>,
}

impl LastEvents {
    pub(in crate::ops) fn new() -> Self {
        let mut events = events::last();
        let older = events.len().saturating_sub(REPORTED);
        Self { events: events.split_off(older) }
    }
}

impl EventsReport {
    /// Asks all nodes.
    pub(in crate::ops) async fn gather(context: &Context) -> Self {
        let of = |node: &str, events: Vec<Event>| {
            let node = node.to_owned();
            events.into_iter().map(move |event| NodeEvent { node: node.clone(), event })
        };
        let mut all: Vec<_> = of(&context.settings.node.id, events::last()).collect();
        let mut missing = Vec::new();
        for Answered { member, report } in ask::others::<LastEvents>(context, Topic::Events).await {
            match report {
                Ok((LastEvents { events }, _)) => all.extend(of(&member.id, events)),
                Err(_) => missing.push(member.id),
            }
        }
        all.sort_by_key(|event| std::cmp::Reverse(event.event.wall_millis));
        Self { events: all, missing }
    }
}
