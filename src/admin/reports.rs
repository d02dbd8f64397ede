//! The report RPC service, which serves the fan-out queries of other nodes.

use std::sync::{Arc, Weak};

use serde::Serialize;
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{ReplyTo, Service};
use tidings_cluster::rpc::RejectReason;

use super::api::events::LocalEvents;
use super::api::history::LocalHistory;
use super::api::lookup::LocalLookup;
use super::api::settings::Preview;
use super::api::swarms::LocalSwarms;
use super::api::traces::{LocalSpans, LocalTraces};
use super::api::{summary, watches};
use super::context::Context;
use super::fanout::{MAX_REPORT_BYTES, ReportRequest};
use super::health::outliers;

/// Handler for report RPCs. It does not keep the node alive.
pub struct ReportService(Weak<Context>);

impl ReportService {
    pub fn new(context: &Arc<Context>) -> Self {
        Self(Arc::downgrade(context))
    }
}

impl Service for ReportService {
    type Request = ReportRequest;

    fn handle(&self, _: &NodeId, request: ReportRequest, reply: ReplyTo<ByteBuf>) {
        let Some(context) = self.0.upgrade() else { return reply.reject(RejectReason::UnknownService) };
        tokio::spawn(async move {
            match report(&context, request).await {
                Some(report) => reply.send(&report, true),
                None => reply.reject(RejectReason::Overloaded),
            }
        });
    }
}

async fn report(context: &Context, request: ReportRequest) -> Option<ByteBuf> {
    match request {
        ReportRequest::Node => encode(&summary::local(context)),
        ReportRequest::Requests => encode(&outliers::report(context)),
        ReportRequest::Events => encode(&LocalEvents::new()),
        ReportRequest::FindTraces(filter) => encode(&LocalTraces::find(context, filter).await?),
        ReportRequest::Lookup(request) => encode(&LocalLookup::find(context, &request).await),
        ReportRequest::Watch { id, subject, duration_seconds } => {
            encode(&watches::start_local(context, id, subject, duration_seconds))
        }
        ReportRequest::Spans(ids) => encode(&LocalSpans::find(context, ids).await?),
        ReportRequest::Facts(digest) => encode(&**context.setup.known.load().get(&digest)?),
        ReportRequest::Settings(changes) => encode(&Preview::new(context, &changes)),
        ReportRequest::History => encode(&LocalHistory::new(context)),
        ReportRequest::Swarms => encode(&LocalSwarms::find(context).await?),
    }
}

fn encode(report: &impl Serialize) -> Option<ByteBuf> {
    rmp_serde::to_vec_named(report).ok().filter(|bytes| bytes.len() <= MAX_REPORT_BYTES).map(ByteBuf::from)
}
