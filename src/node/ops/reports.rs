//! The reports that other nodes ask this one for.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::api::{LastEvents, NodeSummary, OwnParts, OwnSwarms, OwnTraces};
use super::ask::pack;
use super::context::Context;
use crate::router;
use tidings_cluster::rpc::Topic;
use tidings_common::telemetry::trace::TraceFilter;

/// Reports on a node for as long as it runs.
pub struct Reports(Weak<Context>);

impl Reports {
    pub fn new(context: &Arc<Context>) -> Self {
        Self(Arc::downgrade(context))
    }
}

impl router::Reports for Reports {
    fn report(&self, topic: Topic) -> BoxFuture<'static, Option<Vec<u8>>> {
        let context = self.0.clone();
        Box::pin(async move {
            let context = context.upgrade()?;
            match topic {
                Topic::Node => pack(&NodeSummary::new(&context)),
                Topic::Events => pack(&LastEvents::new()),
                Topic::Traces { slow, failed, limit } => {
                    pack(&OwnTraces::find(&context, TraceFilter { slow, failed, limit: limit.into() }).await?)
                }
                Topic::Spans(ids) => pack(&OwnParts::find(&context, ids).await?),
                Topic::Swarms => pack(&OwnSwarms::find(&context).await?),
            }
        })
    }
}
