//! The RPC service that serves the announces and scrapes of other nodes from the local owners.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_cluster::link::{Completion, LinkError, ReplyTo, Service, Services};
use tidings_cluster::rpc::announces::{self, Forwarded};
use tidings_cluster::rpc::{RejectReason, TrackerReply, TrackerRequest};
use tidings_config::Replicate;
use tidings_protocol::private::UserAnnounce;
use tidings_protocol::{Family, InfoHash, Source};
use tidings_swarm::{HlcTime, MAX_SKEW};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, ErrorType, TraceContext};

use super::{ClusterRouting, Router, Unavailable};
use crate::outcomes::TraceSlot;
use crate::partition::{AnnounceBatch, AnnounceReplyTo, AnnounceRequest, OwnerMessage, PartialReplies};

/// Maximum number of info hashes in a forwarded scrape.
const MAX_SCRAPE_HASHES: usize = 10_000;
/// Older announces are not applied, as after a long pause of this node: their peers would get a new lease of life. The
/// age includes the difference between the clocks.
const MAX_FORWARDED_AGE: Duration = MAX_SKEW.saturating_add(Duration::from_secs(10));

/// Serves forwarded announces and scrapes.
pub struct TrackerService {
    router: Router,
}

impl Service for TrackerService {
    type Request = TrackerRequest;

    fn handle(&self, from: &NodeId, request: TrackerRequest, reply: ReplyTo<TrackerReply>) {
        let Some(cluster) = self.router.cluster.as_ref() else { return };
        let is_restricted = self.router.crosses_residency_boundary(from);
        match request {
            // Peers and swarm lists never cross a residency boundary, and counts only if this region shares them.
            TrackerRequest::Announces(_) | TrackerRequest::InfoHashes { .. } if is_restricted => {
                reply.reject(RejectReason::NotHeld);
            }
            TrackerRequest::Scrape { .. }
                if is_restricted && cluster.routes.load().table.replicate() == Replicate::None =>
            {
                reply.reject(RejectReason::NotHeld);
            }
            TrackerRequest::Announces(packed) => self.announces(cluster, &packed, reply),
            TrackerRequest::Scrape { info_hashes } => self.scrape(&info_hashes, reply),
            TrackerRequest::InfoHashes { v6, cursor } => self.respond(reply, move |router| async move {
                let (page, next) = router.local_page(family(v6), cursor).await?;
                let info_hashes: Vec<u8> = page.iter().flat_map(|info_hash| info_hash.0).collect();
                Ok(TrackerReply::InfoHashes { info_hashes: info_hashes.into(), next })
            }),
        }
    }
}

impl TrackerService {
    /// Adds this service to `services`. Doing so here compiles its decoder in this crate, which is fully optimised.
    pub fn register(services: &Services, router: Router) {
        services.register(Self { router });
    }

    fn announces(&self, cluster: &ClusterRouting, packed: &[u8], reply: ReplyTo<TrackerReply>) {
        let Ok(announces) = announces::announces(packed) else { return reply.reject(RejectReason::Malformed) };
        let responder = Box::new(Responder(reply.clone()));
        let served = self.router.apply_forwarded(announces, reply.traces(), responder);
        cluster.metrics.served.fetch_add(served as u64, Relaxed);
    }

    fn scrape(&self, packed: &[u8], reply: ReplyTo<TrackerReply>) {
        let (info_hashes, rest) = packed.as_chunks::<20>();
        if !rest.is_empty() || info_hashes.len() > MAX_SCRAPE_HASHES {
            return reply.reject(RejectReason::Malformed);
        }
        let info_hashes = info_hashes.iter().map(|bytes| InfoHash(*bytes));
        let keys: Vec<_> = info_hashes.map(|info_hash| self.router.owners.key(info_hash)).collect();
        self.respond(reply, move |router| async move {
            let counts = router.scrape_local(&keys).await?;
            Ok(TrackerReply::Counts(counts.into_iter().map(Into::into).collect()))
        });
    }

    /// Replies with the result of a query of the local owners.
    fn respond<F>(&self, reply: ReplyTo<TrackerReply>, query: impl FnOnce(Router) -> F)
    where
        F: Future<Output = Result<TrackerReply, Unavailable>> + Send + 'static,
    {
        let query = query(self.router.clone());
        tokio::spawn(async move {
            match query.await {
                Ok(result) => reply.send(&result, true),
                Err(Unavailable) => reply.reject(RejectReason::Overloaded),
            }
        });
    }
}

/// Sends the outcome of forwarded announces to the node that has forwarded them.
struct Responder(ReplyTo<TrackerReply>);

impl Completion for Responder {
    type Reply = TrackerReply;

    fn reply(&mut self, part: TrackerReply, last: bool) {
        self.0.send(&part, last);
    }

    /// This node fails a request only by declining it.
    fn failed(self: Box<Self>, _: LinkError) {
        self.0.reject(RejectReason::NotHeld);
    }
}

/// The end of a request with announces for partitions that this node does not hold.
const NOT_HELD: LinkError = LinkError::Rejected(RejectReason::NotHeld);

impl Router {
    /// Passes forwarded announces to the local owners. Returns how many they took.
    ///
    /// Each owner gives `completion` its part of the reply. The forwarding router retries the announces that are left
    /// out. If this node has declined some, the parts are followed by a rejection, so that the router can tell a moved
    /// partition from a lost announce.
    pub(super) fn apply_forwarded(
        &self,
        announces: Vec<Forwarded>,
        spans: &[(u16, TraceContext)],
        completion: Box<impl Completion<Reply = TrackerReply>>,
    ) -> usize {
        let Some(cluster) = &self.cluster else { return 0 };
        let now = cluster.clock.now();
        let oldest = HlcTime::from_millis(now.wall_millis).minus(MAX_FORWARDED_AGE.as_millis() as u64);
        // Server spans of the sampled announces, by position.
        let mut traces = BTreeMap::new();
        for &(position, caller) in spans {
            traces.extend(cluster.traces.start_server(span::CALL_ANNOUNCES, caller).map(|trace| (position, trace)));
        }
        let routes = cluster.routes.load();
        let mut has_declined = false;
        let requests = announces.into_iter().enumerate().filter_map(|(index, forwarded)| {
            let Forwarded { announce, time, user } = forwarded;
            let index = index as u16;
            let hash = self.owners.hash(&announce.info_hash);
            let mut trace = traces.remove(&index).map_or(TraceSlot::Unsampled, TraceSlot::Traced);
            let is_held = routes.table.is_held_here(self.owners.partition(hash));
            if !is_held || time < oldest {
                has_declined |= !is_held;
                if let Some(mut trace) = trace.take() {
                    trace.fail(if is_held {
                        ErrorType::Request(Reason::Late)
                    } else {
                        ErrorType::Declined(NOT_HELD.kind())
                    });
                    trace.finish();
                }
                return None;
            }
            if let Some(trace) = trace.get() {
                trace.describe(&self.outcomes.summary(&announce));
            }
            Some(AnnounceRequest {
                announce,
                hash,
                source: Source::Primary,
                time: Some(time),
                reply_to: AnnounceReplyTo::Forwarded { index },
                trace,
                user: user.map(|client| Box::new(UserAnnounce { client, counters: None })),
            })
        });
        let groups: Vec<_> = self.owners.group_by_owner(requests, |request| request.hash).collect();

        let mut completion = Some(completion);
        let replies = PartialReplies::new(groups.len(), move |part, last| {
            if let Some(completion) = &mut completion {
                completion.reply(part, last && !has_declined);
            }
            if let Some(completion) = completion.take_if(|_| last && has_declined) {
                completion.failed(NOT_HELD);
            }
        });
        if groups.is_empty() {
            replies.send(TrackerReply::Announces(Default::default()));
        }
        let times = BatchTimes::at(now.uptime);
        let mut taken = 0;
        for (owner, requests) in groups {
            let count = requests.len();
            let outcomes = self.outcomes.clone();
            let batch =
                AnnounceBatch { requests, cached: Vec::new(), times, forwarded: Some(replies.clone()), outcomes };
            // An overloaded owner sends an empty part.
            if self.send(&owner, OwnerMessage::Announces(batch)).is_ok() {
                taken += count;
            }
        }
        taken
    }
}

fn family(v6: bool) -> Family {
    if v6 { Family::V6 } else { Family::V4 }
}

impl Router {
    /// Whether to serve the RPCs of a node. A valid certificate is not enough: the node may have been removed, or be
    /// excluded by its clock or settings. Until the first member is discovered, any node is accepted.
    pub fn accepts_requests_from(&self, node: &NodeId) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            let table = &cluster.routes.load().table;
            table.nodes().len() <= 1 || table.index_of(node).is_some()
        })
    }

    /// Whether data residency forbids exchanging peers with a node.
    pub fn crosses_residency_boundary(&self, node: &NodeId) -> bool {
        let Some(routes) = self.routes() else { return false };
        match routes.table.index_of(node) {
            Some(node) => routes.table.crosses_residency_boundary(node),
            // An undiscovered node may be in any region.
            None => routes.table.replicate() != Replicate::Full,
        }
    }
}
