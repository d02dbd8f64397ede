//! `/api/v1/clients`: which clients of this node send the most requests, and which programs they run.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ops::context::Context;

/// The most clients in a report.
const LISTED: usize = 20;

/// The clients of a node, estimated from one of sixteen requests.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ClientsReport {
    /// Those that send the most, at most 20.
    pub busiest: Vec<BusyClient>,
    /// The programs of all clients, the most used first.
    pub programs: Vec<ClientProgram>,
}

/// A client that sends many requests.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct BusyClient {
    /// A pseudonym for its address, the same at this node until the end of the day (UTC).
    pub client: String,
    /// Over the last five to ten minutes, the refused ones included.
    pub requests_per_second: f64,
}

/// A BitTorrent program.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ClientProgram {
    pub program: String,
    /// Since the node started.
    pub announces: u64,
}

impl ClientsReport {
    pub(in crate::ops) fn new(context: &Context) -> Self {
        let stats = context.http.access.stats();
        let counted = stats.programs().into_iter().filter(|(_, announces)| *announces > 0);
        let mut programs: Vec<_> =
            counted.map(|(program, announces)| ClientProgram { program: program.into(), announces }).collect();
        programs.sort_by_key(|program| std::cmp::Reverse(program.announces));
        Self { busiest: BusyClient::list(context, LISTED), programs }
    }
}

impl BusyClient {
    /// The busiest first.
    pub(in crate::ops) fn list(context: &Context, limit: usize) -> Vec<Self> {
        let busiest = context.http.access.stats().busiest(context.clock.now(), limit).into_iter();
        busiest
            .map(|(name, requests_per_second)| Self { client: format!("keyed-{name:016x}"), requests_per_second })
            .collect()
    }
}
