//! Status published by the manager.
//!
//! Invariant: readers never message the manager. They see a consistent snapshot from its last tick, and monotonic
//! counters.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use tidings_api::{ManagerStatus, MemberState, MemberStatus};
use tidings_cluster::Members;

use crate::partition::anti_entropy::pull::PullReport;
use crate::partition::routes::Routes;

/// The manager's latest status, and counters since node startup.
#[derive(Default)]
pub struct SharedStatus {
    /// Cluster status at the manager's last tick.
    pub now: ArcSwap<ManagerStatus>,
    /// This node and the members authenticated over a link, at the manager's last tick.
    pub proven: ArcSwap<Members>,
    /// Whether this node has held all its assigned partitions at some time. Until then, it is not ready.
    pub has_loaded: AtomicBool,
    /// Whether the manager has had nothing to reconcile or to watch for some seconds, and so needs fewer ticks.
    pub is_steady: AtomicBool,
    /// Whether this node has been starved of CPU for eight seconds, and has not been well for long enough since.
    pub is_demoted: AtomicBool,
    /// Partitions that failed over to this node.
    pub failovers: AtomicU64,
    /// Completed handoff pulls.
    pub pulls: AtomicU64,
    /// Completed anti-entropy comparisons.
    pub comparisons: AtomicU64,
    /// Comparisons that found a digest mismatch.
    pub digest_mismatches: AtomicU64,
    /// Digests that were found corrupt and rebuilt.
    pub digest_rebuilds: AtomicU64,
    /// Records that were queued for a node when it left.
    pub discarded_records: AtomicU64,
    /// Records received by handoff.
    pub pulled_records: AtomicU64,
    /// Bytes received by handoff.
    pub pulled_bytes: AtomicU64,
    /// Records received by anti-entropy repair.
    pub repaired_records: AtomicU64,
    /// Bytes received by anti-entropy repair.
    pub repaired_bytes: AtomicU64,
}

impl SharedStatus {
    /// Counts a pull for a handoff, or a comparison.
    pub(super) fn count_pull(&self, pulled: &PullReport, handoff: bool) {
        let (times, records, bytes) = if handoff {
            (&self.pulls, &self.pulled_records, &self.pulled_bytes)
        } else {
            (&self.comparisons, &self.repaired_records, &self.repaired_bytes)
        };
        times.fetch_add(1, Relaxed);
        records.fetch_add(pulled.merged.kept, Relaxed);
        bytes.fetch_add(pulled.bytes, Relaxed);
        self.digest_rebuilds.fetch_add(pulled.digest_rebuilt.into(), Relaxed);
        if !handoff && pulled.differed() {
            self.digest_mismatches.fetch_add(1, Relaxed);
        }
    }
}

/// Builds the status of every node. `owned` is the number of partitions each node owns, in routing table order.
pub(super) fn member_statuses(routes: &Routes, members: &Members, owned: &[usize]) -> Vec<MemberStatus> {
    let table = &routes.table;
    let status = |at| {
        let node = table.node(at);
        let member = members.get(&node.id);
        let remote = routes.remote(at);
        // Without a link, as for the local node, rely on gossip.
        let reachable = remote.is_none_or(|remote| remote.link.is_routable());
        let state = match (node.alive, member.is_some_and(|member| member.leaving)) {
            (false, true) => MemberState::Left,
            (false, false) => MemberState::Down,
            (true, true) => MemberState::Leaving,
            (true, false) if reachable => MemberState::Up,
            (true, false) => MemberState::Unreachable,
        };
        let queue = remote.map(|remote| remote.queue.status());
        MemberStatus {
            id: node.id.to_string(),
            region: node.region.to_string(),
            address: node.link.to_string(),
            state,
            replicate: node.replicate,
            incarnation: node.incarnation,
            // The admin API fills this in, because the manager does not know which other nodes are starved.
            demoted: false,
            owned: owned.get(at.index()).copied().unwrap_or_default(),
            held: member.filter(|_| node.alive).map_or(0, |member| member.held.len()),
            lag_seconds: queue.map(|queue| queue.lag.as_secs_f64()),
            queued_bytes: queue.map_or(0, |queue| queue.bytes),
            dropped_records: queue.map_or(0, |queue| queue.dropped),
            delivered_records: queue.map_or(0, |queue| queue.delivered),
            delivered_bytes: queue.map_or(0, |queue| queue.delivered_bytes),
        }
    };
    table.indexes().map(status).collect()
}
