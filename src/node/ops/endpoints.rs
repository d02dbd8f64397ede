//! What all endpoints share.

use std::sync::Arc;

use tokio::sync::watch;

use super::access::Access;
use super::api::{EventsReport, NodesReport, SwarmsReport, TracesError, TracesReport, shared_list};
use super::ask::Fresh;
use super::context::Context;
use super::ready::Readiness;
use super::token::Token;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node is up.
    Serving,
    /// The node is stopping, and the endpoints report it.
    Stopping,
    /// The endpoints stop as well.
    Ended,
}

pub(super) struct Endpoints {
    pub(super) context: Arc<Context>,
    pub(super) access: Access,
    pub(super) readiness: Readiness,
    nodes: Fresh<NodesReport>,
    events: Fresh<EventsReport>,
    swarms: Fresh<SwarmsReport>,
    /// All, slow, failed, and slow or failed ones.
    traces: [Fresh<TracesReport>; 4],
    phase: watch::Receiver<Phase>,
}

impl Endpoints {
    pub(super) fn new(context: Arc<Context>, token: Option<Token>, phase: watch::Receiver<Phase>) -> Self {
        let (access, readiness) = (Access::new(&context.settings, token), Readiness::new(&context));
        let (nodes, events, swarms) = (Fresh::default(), Fresh::default(), Fresh::default());
        Self { context, access, readiness, nodes, events, swarms, traces: Default::default(), phase }
    }

    /// All nodes of the cluster, as of the last half second.
    pub(super) async fn nodes(&self) -> Arc<NodesReport> {
        self.nodes.get(&self.context, NodesReport::gather(&self.context)).await
    }

    /// The events of all nodes, as of the last half second.
    pub(super) async fn events(&self) -> Arc<EventsReport> {
        self.events.get(&self.context, EventsReport::gather(&self.context)).await
    }

    /// The busiest swarms of all nodes, as of the last half second.
    pub(super) async fn swarms(&self) -> Arc<SwarmsReport> {
        self.swarms.get(&self.context, SwarmsReport::gather(&self.context)).await
    }

    /// The last traces of all nodes that a query selects; lists of the default length are as of the last half second.
    pub(super) async fn traces(&self, query: &str) -> Result<Arc<TracesReport>, TracesError> {
        let find = TracesReport::find(&self.context, query);
        match shared_list(query) {
            // A query that selects a shared list is valid.
            Some(list) => Ok(self.traces[list].get(&self.context, async { find.await.unwrap_or_default() }).await),
            None => find.await.map(Arc::new),
        }
    }

    /// Returns when the endpoints stop.
    pub(super) async fn ended(&self) {
        // An error means that the server is gone, which amounts to the same.
        let _ = self.phase.clone().wait_for(|phase| *phase == Phase::Ended).await;
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.phase.borrow() != Phase::Serving
    }
}
