//! Requests of other nodes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use ractor::ActorRef;
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;

use super::lateness::Lateness;
use super::{ClusterRouting, Router};
use crate::access::shared::{ChangeId, ChangeLog};
use crate::partition::anti_entropy::chunk::Chunk;
use crate::partition::anti_entropy::digest::Window;
use crate::partition::{
    AnnounceBatch, AnnounceReplyTo, AnnounceRequest, ManagerMessage, Message, PartialReplies, PeerBatch, serving,
    summary,
};
use tidings_cluster::NodeId;
use tidings_cluster::link::{ReplyTo, Service};
use tidings_cluster::rpc::announces;
use tidings_cluster::rpc::{MAX_REPORT, Refusal, Reply, Request, Topic};
use tidings_common::config::Replicate;
use tidings_common::telemetry::trace::{BatchTimes, ErrorType, RequestTrace, names::span};
use tidings_protocol::{Family, InfoHash, Source};
use tidings_swarm::Partition;

/// The most info hashes in one scrape from another node.
const MAX_SCRAPE: usize = 10_000;

/// Makes the reports that operators want of this node.
pub trait Reports: Send + Sync {
    /// A report in MessagePack; `None` if there is none now.
    fn report(&self, topic: Topic) -> BoxFuture<'static, Option<Vec<u8>>>;
}

/// The changes of the shared lists, and where to report nodes whose lists differ.
pub struct SharedListLog {
    pub log: Arc<ChangeLog>,
    pub differing: mpsc::Sender<NodeId>,
}

/// Answers other nodes from the owners of this one.
pub struct ClusterService {
    router: Router,
    manager: OnceLock<ActorRef<ManagerMessage>>,
    reports: OnceLock<Box<dyn Reports>>,
    lists: OnceLock<SharedListLog>,
    lateness: Lateness,
}

impl ClusterService {
    /// Answers from the owners of this router.
    pub fn new(router: Router) -> Self {
        Self {
            router,
            manager: OnceLock::new(),
            reports: OnceLock::new(),
            lists: OnceLock::new(),
            lateness: Lateness::default(),
        }
    }

    /// Passes on what concerns the partition manager, from now on.
    pub fn set_manager(&self, manager: ActorRef<ManagerMessage>) {
        // Called once, by the node that makes both.
        let _ = self.manager.set(manager);
    }

    /// Answers requests for reports, from now on.
    pub fn set_reports(&self, reports: Box<dyn Reports>) {
        // Called once, by the node that makes both.
        let _ = self.reports.set(reports);
    }

    /// Answers requests about the shared lists, from now on.
    pub fn set_lists(&self, lists: SharedListLog) {
        // Called once, by the node that makes both.
        let _ = self.lists.set(lists);
    }

    /// Compares the shared lists of another node with those of this one.
    fn list_digest(&self, from: &NodeId, digest: u64, reply: &ReplyTo) {
        let Some(lists) = self.lists.get() else { return refuse(reply, Refusal::Overloaded) };
        if digest != *lists.log.digest().borrow() {
            // If the channel is full, the next digest of that node reports it again.
            let _ = lists.differing.try_send(from.clone());
        }
        reply.send(&Reply::Done, true);
    }

    /// The change with this id, or the ids of all.
    fn list_changes(&self, id: Option<ByteBuf>, reply: ReplyTo) {
        let Some(log) = self.lists.get().map(|lists| lists.log.clone()) else {
            return refuse(&reply, Refusal::Overloaded);
        };
        let id = id.map(|id| <[u8; 16]>::try_from(&id[..]));
        // It may wait for the disk.
        tokio::task::spawn_blocking(move || match id {
            None => {
                let ids: Vec<u8> = log.ids().into_iter().flat_map(|id| id.0).collect();
                reply.send(&Reply::ListChanges(ids.into()), true);
            }
            Some(Err(_)) => refuse(&reply, Refusal::Malformed),
            Some(Ok(id)) => match log.read(ChangeId(id)) {
                Ok(Some(change)) => reply.send(&Reply::ListChange(change.into()), true),
                Ok(None) => refuse(&reply, Refusal::NotHeld),
                Err(_) => refuse(&reply, Refusal::Overloaded),
            },
        });
    }

    fn report(&self, topic: Topic, reply: ReplyTo) {
        let Some(reports) = self.reports.get() else { return refuse(&reply, Refusal::Overloaded) };
        let report = reports.report(topic);
        tokio::spawn(async move {
            match report.await.filter(|report| report.len() <= MAX_REPORT) {
                Some(report) => reply.send(&Reply::Report(report.into()), true),
                None => refuse(&reply, Refusal::Overloaded),
            }
        });
    }

    /// Announces of another node's clients: sorts them by owner, each of which sends a part of the reply.
    fn announces(&self, cluster: &ClusterRouting, from: &NodeId, packed: &[u8], reply: ReplyTo) {
        let Ok((sent, announces)) = announces::announces(packed) else { return refuse(&reply, Refusal::Malformed) };
        let now = cluster.clock.uptime();
        let mut traces = OpenTraces::start(cluster, &reply);
        if self.lateness.is_late(from, sent, now, cluster.deadline) {
            traces.fail(ErrorType::Late);
            return refuse(&reply, Refusal::Overloaded);
        }

        let owners = &self.router.owners;
        let routes = cluster.routes.load();
        let requests = announces.iter().enumerate().filter_map(|(index, announce)| {
            let (index, hash) = (index as u16, owners.hash(&announce.info_hash));
            let partition = owners.partition(hash);
            // What is not held here is left without an answer, and the other node asks the next one.
            if !routes.table.is_held_here(partition) {
                return None;
            }
            let mut trace = traces.take(index);
            if let Some(trace) = &mut trace {
                trace.describe(&summary(announce, partition));
            }
            let reply_to = AnnounceReplyTo::Peer(index);
            Some(AnnounceRequest { announce: *announce, hash, source: Source::Owner, reply_to, trace })
        });
        let groups: Vec<_> = owners.group_by_owner(requests, |request| request.hash).collect();
        traces.fail(ErrorType::NotHeld);
        if groups.is_empty() {
            return refuse(&reply, Refusal::NotHeld);
        }

        let peer = PeerBatch { replies: PartialReplies::new(reply, groups.len()) };
        let until = now + cluster.deadline;
        let times = BatchTimes { received: now, handed: now, began: now };
        for (owner, requests) in groups {
            let count = requests.len() as u64;
            let batch = AnnounceBatch { requests, times, until, peer: Some(peer.clone()) };
            // An owner that is overloaded sends an empty part.
            if self.router.send(&owner, Message::Announces(batch)).is_ok() {
                cluster.metrics.served.fetch_add(count, Relaxed);
            }
        }
    }

    fn scrape(&self, v6: bool, packed: &[u8], reply: ReplyTo) {
        let (info_hashes, rest) = packed.as_chunks::<20>();
        if !rest.is_empty() || info_hashes.len() > MAX_SCRAPE {
            return refuse(&reply, Refusal::Malformed);
        }
        let info_hashes = info_hashes.iter().map(|bytes| InfoHash(*bytes));
        let keys: Vec<_> = info_hashes.map(|info_hash| self.router.owners.key(info_hash)).collect();
        let router = self.router.clone();
        tokio::spawn(async move {
            let family = if v6 { Family::V6 } else { Family::V4 };
            match router.scrape_here(family, &keys).await {
                Err(_) => refuse(&reply, Refusal::Overloaded),
                Ok(counts) => {
                    let counts = counts.iter().map(|it| [it.seeders, it.leechers, it.partial_seeds, it.completed]);
                    reply.send(&Reply::Counts(counts.collect()), true);
                }
            }
        });
    }

    /// Whether another node may copy a partition: it is held here, and if that node is in this region, this one already
    /// replicates all changes to it. Otherwise changes between the copy and the first delta could be lost.
    fn may_copy(&self, cluster: &ClusterRouting, partition: Partition, from: &NodeId) -> bool {
        let routes = cluster.routes.load();
        let table = &routes.table;
        let Some(node) = table.index_of(from) else { return false };
        let replicated = table.replicas(partition).contains(&node) || !table.is_in_own_region(node);
        self.router.owners.partitions().contains(partition) && table.is_held_here(partition) && replicated
    }
}

impl Service for ClusterService {
    fn handle(&self, from: &NodeId, request: Request, reply: ReplyTo) {
        let Some(cluster) = self.router.cluster.as_ref() else { return };
        let Some(across_border) = is_across_border(cluster, from) else {
            // Of a change to a list, `NotHeld` would say that it has become void.
            let is_change = matches!(request, Request::ListChange(_));
            return refuse(&reply, if is_change { Refusal::Overloaded } else { Refusal::NotHeld });
        };
        let owners = self.router.owners.clone();
        match request {
            // Announces do not cross the border, and counts only if this region shares them.
            Request::Announces(_) if across_border => refuse(&reply, Refusal::NotHeld),
            Request::Scrape { .. } if across_border && cluster.routes.load().table.replicate() == Replicate::None => {
                refuse(&reply, Refusal::NotHeld);
            }
            Request::Deltas { pieces, .. } if across_border && serving::some_stay(&pieces) => {
                cluster.metrics.border_violations.fetch_add(1, Relaxed);
                refuse(&reply, Refusal::Malformed);
            }
            Request::Announces(packed) => self.announces(cluster, from, &packed, reply),
            Request::Scrape { v6, info_hashes } => self.scrape(v6, &info_hashes, reply),
            Request::Report(topic) => self.report(topic, reply),
            Request::ListDigest(digest) => self.list_digest(from, digest, &reply),
            Request::ListChanges => self.list_changes(None, reply),
            Request::ListChange(id) => self.list_changes(Some(id), reply),
            Request::Compare => {
                if let Some(manager) = self.manager.get() {
                    let _ = manager.cast(ManagerMessage::Compare(from.clone()));
                }
                reply.send(&Reply::Done, true);
            }
            Request::Deltas { forward, waited, pieces } => {
                let caller = reply.traces().first().copied();
                let mut trace = caller.and_then(|(_, caller)| cluster.traces.start_server(span::CALL_DELTAS, caller));
                let steps = trace.as_mut().map(|trace| trace.lend());
                serving::merge_deltas(&owners, forward, waited, &pieces, steps.as_deref(), move |done| match done {
                    Ok(()) => {
                        // Before the other node can have the reply.
                        trace.into_iter().for_each(|trace| trace.finish());
                        reply.send(&Reply::Done, true);
                    }
                    Err(refusal) => {
                        if let Some(trace) = &mut trace {
                            trace.fail(ErrorType::NotMerged);
                        }
                        refuse(&reply, refusal);
                    }
                });
            }
            Request::Digest { partition, .. } | Request::Fetch { partition, .. }
                if !self.may_copy(cluster, partition, from) =>
            {
                refuse(&reply, Refusal::NotHeld);
            }
            Request::Digest { partition, from, to } => {
                tokio::spawn(async move {
                    match serving::digest(&owners, partition, Window { from, to }, across_border).await {
                        Some(digest) => reply.send(&Reply::Digest(digest), true),
                        None => refuse(&reply, Refusal::Overloaded),
                    }
                });
            }
            Request::Fetch { partition, buckets, cursor } => {
                tokio::spawn(async move {
                    match serving::chunk(&owners, partition, buckets, cursor.into_vec(), across_border).await {
                        Ok(Chunk { batch, next }) => {
                            reply.send(&Reply::Chunk { pieces: batch.into(), next: next.into() }, true);
                        }
                        Err(refusal) => refuse(&reply, refusal),
                    }
                });
            }
        }
    }
}

/// Whether there is a border between this node and another one; `None` if that is no member. A node that was removed, or whose
/// clock or settings keep it out, may still have a valid certificate.
fn is_across_border(cluster: &ClusterRouting, node: &NodeId) -> Option<bool> {
    let table = &cluster.routes.load().table;
    match table.index_of(node) {
        Some(node) => Some(table.is_across_border(node)),
        // This node has just started and knows no other yet: that one may be anywhere.
        None if table.nodes().len() <= 1 => Some(table.replicate() != Replicate::Full),
        None => None,
    }
}

fn refuse(reply: &ReplyTo, refusal: Refusal) {
    reply.send(&Reply::Refused(refusal), true);
}

/// The traces of those announces of a request that the other node traces, by their position.
struct OpenTraces(Vec<(u16, Box<RequestTrace>)>);

impl OpenTraces {
    fn start(cluster: &ClusterRouting, reply: &ReplyTo) -> Self {
        let start = |(position, caller): &(u16, _)| {
            Some((*position, cluster.traces.start_server(span::CALL_ANNOUNCES, *caller)?))
        };
        Self(reply.traces().iter().filter_map(start).collect())
    }

    fn take(&mut self, index: u16) -> Option<Box<RequestTrace>> {
        let at = self.0.iter().position(|(position, _)| *position == index)?;
        Some(self.0.swap_remove(at).1)
    }

    /// Marks the traces that were not taken as failed.
    fn fail(&mut self, error: ErrorType) {
        self.0.iter_mut().for_each(|(_, trace)| trace.fail(error));
    }
}
