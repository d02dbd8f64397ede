//! Runs a pull over a link against the local owners.
//!
//! Invariants:
//! * Every request and the whole pull have a timeout, so a job always ends and reports back.
//! * A job changes the data of its own partition only, and only by the merge law.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::link::{Class, Link, LinkError};
use tidings_cluster::rpc::{PullRequest, ReplicationReply, ReplicationRequest};
use tidings_swarm::Partition;
use tidings_telemetry::trace::{ErrorType, SpanExt, names};
use tracing::{Instrument, Span, field};

use super::ManagerArguments;
use crate::partition::anti_entropy::pull::{self, PullError, PullKind, PullReport, RemoteCopy, Response};
use crate::partition::routes::SharedRoutes;
use crate::partition::serving::OwnedCopy;

/// Timeout for one request. Generous, because concurrent pulls share a link that may be slow; the link detects a dead
/// node much sooner.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for a whole pull.
const PULL_TIMEOUT: Duration = Duration::from_secs(600);
/// A joining node pulls hundreds of partitions in the same way, so only every so many are traced.
const TRACED_PARTITION_STRIDE: u16 = 32;

pub(crate) struct PullJob {
    pub kind: PullKind,
    pub local: OwnedCopy,
    /// Link to the source node.
    pub link: Arc<Link>,
    pub routes: SharedRoutes,
    /// Peer TTL in seconds.
    pub peer_ttl: u16,
}

impl PullJob {
    pub(crate) fn new(arguments: &ManagerArguments, partition: Partition, kind: PullKind, link: Arc<Link>) -> Self {
        let ManagerArguments { routes, owners, clock, emergency, .. } = arguments;
        let table = &routes.load().table;
        let shareable_only =
            table.index_of(&link.target().id).is_some_and(|node| table.crosses_residency_boundary(node));
        let local = OwnedCopy { partition, owners: owners.clone(), clock: clock.clone(), shareable_only };
        Self { kind, local, link, routes: routes.clone(), peer_ttl: emergency.peer_ttl(clock.uptime()) }
    }

    pub(crate) async fn run(self) -> Result<PullReport, PullError> {
        let partition = self.local.partition;
        let handoff = self.kind == PullKind::Handoff;
        let from = &self.link.target().id;
        if handoff {
            tracing::debug!(event = "pull_started", %partition, %from, "pulling a partition");
        } else {
            tracing::debug!(event = "comparison_started", %partition, with = %from, "comparing a partition");
        }
        let span = self.span();
        let pull = pull::pull(&self, &self.local, self.kind, self.peer_ttl).instrument(span.clone());
        let pulled = tokio::time::timeout(PULL_TIMEOUT, pull).await.unwrap_or(Err(PullError::TimedOut));
        match &pulled {
            Ok(PullReport { is_ahead, digest_rebuilt, merged, bytes, .. }) => {
                span.record(names::key::RECORDS, merged.kept as i64);
                span.record(names::key::BYTES, *bytes as i64);
                self.local.owners.merged.add(merged);
                if *digest_rebuilt {
                    tracing::warn!(event = "digest_rebuilt", %partition, "digest did not match its records; rebuilt");
                }
                let event = if handoff { "pull_finished" } else { "comparison_finished" };
                tracing::debug!(event, %partition, %from, is_ahead, merged.changed, bytes, "compared a partition with another copy");
            }
            Err(error) => {
                error.record(&span);
                let event = if handoff { "pull_failed" } else { "comparison_failed" };
                tracing::debug!(event, %partition, %from, %error, "a pull failed");
            }
        }
        pulled
    }

    /// Returns the span of a handoff. Comparisons usually find nothing, so only their repairs are traced.
    fn span(&self) -> Span {
        if self.kind != PullKind::Handoff || !self.local.partition.0.is_multiple_of(TRACED_PARTITION_STRIDE) {
            return Span::none();
        }
        tracing::info_span!(
            target: names::TARGET,
            names::span::HANDOFF,
            { names::key::PARTITION } = i64::from(self.local.partition.0),
            "server.address" = %self.link.target().id,
            { names::key::RECORDS } = field::Empty,
            { names::key::BYTES } = field::Empty,
            { names::key::REFUSAL } = field::Empty,
            otel.status_code = field::Empty,
            "error.type" = field::Empty,
        )
    }
}

/// Requests that the remote node compare its partitions with this node.
pub(crate) fn request_comparison(link: &Link) {
    // Best effort: the next regular comparison covers a lost request.
    link.notify(Class::Request, &ReplicationRequest::Compare, REQUEST_TIMEOUT);
}

impl RemoteCopy for PullJob {
    async fn call(&self, request: PullRequest) -> Result<Response, PullError> {
        let request = ReplicationRequest::Pull(self.local.partition, request);
        let trace = Span::current().trace_context().map(|context| (0, context));
        let reply = self.link.call_traced(Class::Bulk, &request, trace.as_slice(), REQUEST_TIMEOUT).await;
        let declined_or_failed = |error| match self.link.error_type(error) {
            ErrorType::Declined(_) => PullError::Declined(error),
            _ => error.into(),
        };
        match reply.map_err(declined_or_failed)? {
            ReplicationReply::Pull { reply, backlogged } => {
                let backlogged = backlogged || self.routes.load().is_backlogged(&self.link.target().id);
                Ok(Response { reply, backlogged })
            }
            _ => Err(PullError::Malformed),
        }
    }
}

impl From<LinkError> for PullError {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Rejected(reason) => Self::Refused(reason),
            error => Self::Unreachable(error.to_string()),
        }
    }
}
