//! Hands records over to other nodes before this one gives them up.
//!
//! A node gives up records when it drops a partition that is not assigned to it, and when its process exits. In both
//! cases a *successor* has to confirm them first. It does so by showing the same digest, or else by acknowledging the
//! records that differ. Those that were new to it, it replicates like its own changes.
//!
//! Invariants:
//! * A digest counts only from a node that holds the partition, and this node has released it before it asks. Two nodes
//!   therefore never take each other's digest for a confirmation.
//! * A record that arrives during a handover, new or not, stops the drop, and is handed over in the next round.
//! * A stopping node confirms nothing and drops nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeIndex;
use tidings_cluster::link::{Class, ConnectFailure, Link, LinkError};
use tidings_cluster::rpc::{
    PullReply, PullRequest, RejectReason, ReplicationReply, ReplicationRequest, Selection, Window,
};
use tidings_swarm::Partition;
use tokio::time::{Instant, sleep, timeout_at};

use super::ManagerArguments;
use super::pull_job::{PullJob, REQUEST_TIMEOUT};
use crate::lifecycle::{Handover, Round};
use crate::partition::anti_entropy::pull::{self, PullError, PullKind};
use crate::partition::anti_entropy::{digest, source};
use crate::partition::map_stores;
use crate::partition::owner::Owners;
use crate::partition::routes::Routes;

/// Maximum partitions that are handed over at a time.
pub(super) const MAX_HANDOVERS: usize = 32;
/// Delay between the attempts of a stopping node.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Swarms dropped per owner visit.
const DROP_STEP: usize = 256;

/// The records that are left after a round of a handover.
#[derive(Clone, Copy, Debug, Default)]
pub struct Remainder {
    /// The successors have no room for these.
    pub refused: u64,
    /// No successor has answered for these. The next round offers them again.
    pub unanswered: u64,
}

/// Returns the reachable nodes that may confirm an unassigned partition: its assigned holders or, if this region has no
/// assigned nodes, the holders in other regions.
pub(super) fn successors(routes: &Routes, partition: Partition) -> Vec<Arc<Link>> {
    let assigned = routes.table.assigned(partition);
    let holders =
        routes.table.candidates(partition).iter().filter(|node| assigned.is_empty() || assigned.contains(node));
    let mut links = links_to(routes, holders.copied());
    links.retain(|link| link.is_routable());
    links
}

/// Whether a replica of the partition has yet to get old deltas from this node.
///
/// A handover carries only the latest record of each peer, from which the replica could not tell that the peer has
/// finished a download. The deltas would then arrive too late to count it. That also holds for a replica that is still
/// unreachable, because the others pass a handover on to it. It delays the handover for `cluster.rebalance_delay` at most.
pub(super) fn would_overtake_deltas(routes: &Routes, partition: Partition) -> bool {
    let mut replicas = routes.table.replicas(partition).iter().filter_map(|node| routes.remote(*node));
    replicas.any(|remote| remote.queue.has_old_deltas())
}

/// Returns the nodes that may confirm a partition to a stopping node, best first: its holders, the other nodes that it
/// is assigned to even if they are down, and then any live node. Such a node keeps the records until a holder is back.
fn successors_at_exit(routes: &Routes, partition: Partition) -> Vec<Arc<Link>> {
    let table = &routes.table;
    let preferred = [table.candidates(partition), table.replicas(partition), table.first_in_other_regions(partition)];
    let alive = table.indexes().filter(|node| table.node(*node).alive);
    links_to(routes, preferred.concat().into_iter().chain(alive))
}

/// Returns one link to each of `nodes` that can take this node's records.
fn links_to(routes: &Routes, nodes: impl Iterator<Item = NodeIndex>) -> Vec<Arc<Link>> {
    let table = &routes.table;
    let mut links = Vec::new();
    for node in nodes.filter(|node| !table.node(*node).is_stopping && !table.crosses_residency_boundary(*node)) {
        if let Some(remote) = routes.remote(node)
            && !links.iter().any(|link| Arc::ptr_eq(link, &remote.link))
        {
            links.push(remote.link.clone());
        }
    }
    links
}

/// Hands over the unconfirmed records of a partition that this node neither holds nor is assigned, and then drops it.
/// If that fails, the partition stays unconfirmed.
pub(super) async fn hand_over_and_drop(arguments: &ManagerArguments, partition: Partition, successors: &[Arc<Link>]) {
    let owners = &arguments.owners;
    let window = owners.unconfirmed.take(partition);
    match offer(arguments, partition, window, successors).await {
        None => return owners.unconfirmed.add_since(partition, window.from),
        Some(0) => {}
        // The successor is full. Kept here, the records would serve no client, because this node gives up the partition.
        Some(records) => tracing::warn!(
            event = "records_refused",
            %partition,
            records,
            "the nodes that take over a partition have no room for some of its peers, which are lost"
        ),
    }
    drop_partition(arguments, partition).await;
}

/// Hands over the records of a node that is going. The last round has only those that no node has answered for, and
/// those stored since.
///
/// It waits for nodes that do not answer, but not for those that are stopping or not running.
pub(super) async fn hand_over_all(arguments: &ManagerArguments, handover: Handover) -> Remainder {
    let mut total = Remainder::default();
    // The last round has few records, and clients wait for each of its round trips.
    let at_a_time = if handover.round == Round::Last { usize::MAX } else { MAX_HANDOVERS };
    let hand_over = |partition| offer_until_confirmed(arguments, partition, handover);
    let mut remainders = stream::iter(arguments.partitions.iter()).map(hand_over).buffer_unordered(at_a_time);
    while let Some(Remainder { refused, unanswered }) = remainders.next().await {
        total.refused += refused;
        total.unanswered += unanswered;
    }
    total
}

/// Repeats [`offer`] for as long as a successor may yet answer.
async fn offer_until_confirmed(arguments: &ManagerArguments, partition: Partition, handover: Handover) -> Remainder {
    let Handover { round, deadline, .. } = handover;
    let owners = &arguments.owners;
    // The announces that are still in the owner's mailbox belong to this round.
    owners.visit(partition, |_, _| ()).await;
    let mut window = match round {
        Round::Trial | Round::First => Window::ALL,
        Round::Last if owners.unconfirmed.contains(partition) => owners.unconfirmed.take(partition),
        Round::Last => return Remainder::default(),
    };
    loop {
        // During a trial, this node still holds the partition, so a confirmation is no reason to drop anything.
        if round != Round::Trial {
            window.from = window.from.min(owners.unconfirmed.take(partition).from);
        }
        let routes = arguments.routes.load_full();
        let successors = successors_at_exit(&routes, partition);
        if let Ok(Some(refused)) = timeout_at(deadline, offer(arguments, partition, window, &successors)).await {
            return Remainder { refused, unanswered: 0 };
        }
        if Instant::now() >= deadline || !successors.iter().any(|link| is_worth_waiting_for(link, &routes, handover)) {
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    if round == Round::First {
        owners.unconfirmed.add_since(partition, window.from);
    }
    // The count is missing if the owner is unavailable. Zero would mean that all are confirmed, so one is assumed.
    Remainder { refused: 0, unanswered: count_records(owners, partition, window).await.unwrap_or(1) }
}

/// Only a node that can neither stay nor return with its records waits for nodes that are down.
fn is_worth_waiting_for(link: &Link, routes: &Routes, handover: Handover) -> bool {
    let is_alive = routes.table.index_of(&link.target().id).is_some_and(|node| routes.table.node(node).alive);
    let waits_for_dead = handover.round == Round::First && !handover.returns_with_disk();
    (is_alive || waits_for_dead) && link.connect_failure() != Some(ConnectFailure::Refused)
}

/// Offers the records in `window` to one successor after another, until one has them all.
///
/// Returns the number that the best successor had no room for, or `None` if none has answered.
async fn offer(
    arguments: &ManagerArguments,
    partition: Partition,
    window: Window,
    successors: &[Arc<Link>],
) -> Option<u64> {
    if count_records(&arguments.owners, partition, window).await? == 0 {
        return Some(0);
    }
    let mut refused = Vec::new();
    for link in successors.iter().filter(|link| link.is_routable()) {
        match push(&PullJob::new(arguments, partition, PullKind::Handoff, link.clone()), window).await {
            Ok(0) => return Some(0),
            Ok(records) => refused.push(records),
            Err(error) => {
                tracing::debug!(event = "handover_failed", %partition, to = %link.target().id, %error, "a handover failed");
            }
        }
    }
    refused.into_iter().min()
}

/// Sends the records in `window` that the other node of `job` may lack. Returns the number that it had no room for.
async fn push(job: &PullJob, window: Window) -> Result<u64, PullError> {
    let selection = match pull::locate_surplus(job, &job.local, window, job.peer_ttl).await {
        // A node shows its digests only while it holds the partition and replicates it to this one. Without them, there is
        // no telling what it lacks, so it gets the whole window.
        Err(PullError::Declined(LinkError::Rejected(RejectReason::NotHeld))) => {
            Selection { windows: vec![window], ..Selection::all() }
        }
        selection => selection?,
    };
    if selection.windows.is_empty() && selection.completed.is_none() {
        return Ok(0);
    }

    let mut refused = 0;
    let mut cursor = ByteBuf::new();
    loop {
        let chunk = source::serve(&job.local, PullRequest::Fetch { selection: selection.clone(), cursor }).await?;
        let PullReply::Chunk { records, next } = chunk else { return Err(PullError::Malformed) };
        match job
            .link
            .call(Class::Bulk, &ReplicationRequest::Replay { dry_run: false, records }, REQUEST_TIMEOUT)
            .await?
        {
            ReplicationReply::Replayed { rejected, .. } => refused += rejected,
            _ => return Err(PullError::Malformed),
        }
        if next.is_empty() {
            return Ok(refused);
        }
        cursor = next;
    }
}

/// Counts the records in and around `window`; `None` if their owner is unavailable.
async fn count_records(owners: &Owners, partition: Partition, window: Window) -> Option<u64> {
    owners
        .visit(partition, move |partitions, _| digest::checksum(partitions, partition, window, false).count().into())
        .await
}

/// Drops the records of a partition in steps, until an unconfirmed one arrives.
async fn drop_partition(arguments: &ManagerArguments, partition: Partition) {
    let owners = &arguments.owners;
    loop {
        let routes = arguments.routes.clone();
        let unconfirmed = owners.unconfirmed.clone();
        let step = owners.visit(partition, move |partitions, _| {
            let is_empty = map_stores!(&*partitions, |store| store.partition_len(partition) == 0);
            // A stopping node clears the mark of a partition before it has sent the records, so its marks prove nothing.
            if unconfirmed.contains(partition) || routes.load().table.is_stopping() || !is_empty.contains(&false) {
                return false;
            }
            partitions.log.invalidate();
            map_stores!(partitions, |store| store.drop_partition_step(partition, DROP_STEP)).contains(&false)
        });
        // If the owner is overloaded or was replaced, the remaining records expire normally.
        let has_more = step.await.unwrap_or(false);
        if !has_more {
            return;
        }
        tokio::task::yield_now().await;
    }
}
