//! The RPC service that receives the deltas of other nodes, and serves their pulls.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::ActorRef;
use tidings_cluster::NodeId;
use tidings_cluster::link::{ReplyTo, Service, Services};
use tidings_cluster::rpc::{PullReply, RejectReason, ReplicationReply, ReplicationRequest};
use tidings_swarm::Partition;
use tidings_telemetry::trace::names::{self, span};
use tidings_telemetry::trace::{ErrorType, SpanExt, TraceContext};
use tracing::{Instrument, Span};

use crate::partition::anti_entropy::source;
use crate::partition::merge::MergeCounts;
use crate::partition::{ManagerMessage, serving};
use crate::router::{ClusterRouting, Router};

/// Comparisons start in batches. This lets their small replies share a packet, although an owner reads them one by one.
const DIGEST_REPLY_DELAY: Duration = Duration::from_millis(1);

/// Merges deltas and serves pulls.
pub struct ReplicationService {
    router: Router,
    manager: ActorRef<ManagerMessage>,
}

impl ReplicationService {
    /// Adds this service to `services`. Doing so here compiles its decoder in this crate, which is fully optimised.
    pub fn register(services: &Services, router: Router, manager: ActorRef<ManagerMessage>) {
        services.register(Self { router, manager });
    }

    /// A node may pull a partition that is held here. Within the region it must also be receiving deltas already, or
    /// it could miss the changes between its pull and the first delta.
    fn may_pull(&self, cluster: &ClusterRouting, partition: Partition, from: &NodeId) -> bool {
        let routes = cluster.routes.load();
        let table = &routes.table;
        let Some(node) = table.index_of(from) else { return false };
        let replicated = table.replicas(partition).contains(&node) || !table.is_in_own_region(node);
        self.router.owners().partitions().contains(partition) && table.is_held_here(partition) && replicated
    }
}

impl Service for ReplicationService {
    type Request = ReplicationRequest;

    fn handle(&self, from: &NodeId, request: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        let Some(cluster) = self.router.cluster() else { return };
        let shareable_only = self.router.crosses_residency_boundary(from);
        let owners = self.router.owners().clone();
        match request {
            ReplicationRequest::Deltas { records, .. } | ReplicationRequest::Replay { records, .. }
                if shareable_only && serving::has_region_local(&records) =>
            {
                cluster.metrics.residency_violations.fetch_add(1, Relaxed);
                reply.reject(RejectReason::Malformed);
            }
            // A confirmation would let the sender give up its copy.
            ReplicationRequest::Deltas { .. } | ReplicationRequest::Replay { .. }
                if cluster.routes.load().table.is_stopping() =>
            {
                reply.reject(RejectReason::NotHeld);
            }
            ReplicationRequest::Compare => {
                let _ = self.manager.cast(ManagerMessage::Compare(from.clone()));
                reply.send(&ReplicationReply::Done, true);
            }
            ReplicationRequest::Deltas { forward, waited, records } => {
                let caller = reply.traces().first().copied();
                let mut trace = caller.and_then(|(_, caller)| cluster.traces.start_server(span::CALL_DELTAS, caller));
                let steps = trace.as_mut().map(|trace| trace.fork_steps());
                serving::merge_deltas(&owners, forward, waited, &records, steps.as_deref(), move |done| match done {
                    Ok(()) => {
                        // The span must end before the caller's does.
                        if let Some(trace) = trace {
                            trace.finish();
                        }
                        reply.send(&ReplicationReply::Done, true);
                    }
                    Err(reason) => {
                        if let Some(trace) = &mut trace {
                            trace.fail(ErrorType::MergeFailed);
                        }
                        reply.reject(reason);
                    }
                });
            }
            // The sender then asks the replica itself.
            ReplicationRequest::Replay { dry_run, records } => {
                let router = self.router.clone();
                tokio::spawn(async move {
                    match router.replay_here(&records, dry_run).await {
                        Ok(MergeCounts { kept, changed, expired, rejected }) => {
                            reply.send(&ReplicationReply::Replayed { kept, changed, expired, rejected }, true);
                        }
                        Err(reason) => reply.reject(reason),
                    }
                });
            }
            ReplicationRequest::Pull(partition, _) if !self.may_pull(cluster, partition, from) => {
                reply.reject(RejectReason::NotHeld);
            }
            ReplicationRequest::Pull(partition, request) => {
                let copy = serving::OwnedCopy { partition, owners, clock: cluster.clock.clone(), shareable_only };
                let backlogged = cluster.routes.load().is_backlogged(from);
                let span = pull_span(reply.traces());
                let routes = cluster.routes.clone();
                tokio::spawn(async move {
                    let served = source::serve(&copy, request).instrument(span.clone()).await;
                    if let Ok(PullReply::Digest { .. }) = served {
                        tokio::time::sleep(DIGEST_REPLY_DELAY).await;
                    }
                    // A partition that was released meanwhile may have lost records.
                    let is_held = routes.load().table.is_held_here(partition);
                    match if is_held { served } else { Err(RejectReason::NotHeld) } {
                        Ok(served) => reply.send(&ReplicationReply::Pull { reply: served, backlogged }, true),
                        Err(reason) => reply.reject(reason),
                    }
                });
            }
        }
    }
}

/// Returns the server span of a pull request, if the caller traces the pull.
fn pull_span(traces: &[(u16, TraceContext)]) -> Span {
    let Some(&(_, caller)) = traces.first() else { return Span::none() };
    let server = tracing::info_span!(
        target: names::TARGET,
        span::CALL_PULL,
        otel.kind = "server",
        rpc.system.name = names::RPC_SYSTEM_VALUE,
        rpc.method = span::CALL_PULL,
    );
    server.set_remote_parent(caller);
    server
}
