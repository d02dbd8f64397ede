//! This node's copy of the tables in a cluster: when the node may answer, when it may be relied on, and when it may go.
//!
//! A peer that is lost announces again, but nobody repeats a list. On the other hand, some clients give an announce URL
//! up after one refusal. A node that lacks the access lists therefore decides two questions separately:
//!
//! * **May it answer its clients?** An open tracker refuses them only while it knows of a node that may have lists, and
//!   never for more than [`PATIENCE`] without progress. Once that has run out, it answers for as long as it runs. With
//!   an allow list and in private mode, no answer would be right, so the node goes on refusing.
//! * **May an operator rely on it?** Only once it has copied the lists, or knows that no other node has any. Until then,
//!   it is not ready, and the admin API does not pass its lists off as those of the cluster.
//!
//! A node that stops waits until another has the tables. In private mode, completeness and the handover also involve
//! the ledger, so that crate decides them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidings_api::AclName;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Link, Links};
use tidings_common::faults;
use tokio::time::{Instant, sleep};

use super::Tables;
use super::roster::{self, Expectation};
use crate::access::{Access, MissingCause, MissingLists};
use crate::metadata::MetadataService;

/// Time without progress after which an open tracker stops waiting for its lists.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// The least that counts as progress of a transfer. Pings and comparisons alone take far less within [`PATIENCE`].
const PROGRESS_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The first protocol version in which a public node says whether its tables are complete.
const COMPLETENESS_VERSION: u16 = 3;

/// How a node has come into its cluster, which tells whether empty tables can be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It may be the first node.
    MayBeFirst,
    /// It has joined with a token, so the cluster has existed before it.
    Joined,
    /// It is a node of a private tracker.
    Private,
}

/// What gossip tells a node about the lists of the others.
pub trait Discovery: Send + Sync {
    /// Whether the node has looked for others for long enough, and has found none.
    fn is_alone(&self) -> bool;
    /// Whether `node` says that it has no access lists. Any other node may have some.
    fn is_without_lists(&self, node: &NodeId) -> bool;
}

/// The tables of one node of a cluster.
#[derive(Clone)]
pub struct TableCopy {
    pub me: NodeId,
    pub origin: Origin,
    pub tables: Arc<Tables>,
    pub access: Arc<Access>,
    pub service: MetadataService,
    pub links: Arc<Links>,
    pub discovery: Arc<dyn Discovery>,
    /// When the node began to look for its cluster.
    pub started: Instant,
}

/// The time for which a node is still willing to wait for its lists.
struct Patience {
    ends: Instant,
    /// The most bytes that one pull has received. A pull that fails starts over, which is no progress.
    received: u64,
}

impl Patience {
    /// Notes that the current pull has `received` so many bytes. Returns false once the patience has run out.
    fn update(&mut self, received: u64, now: Instant) -> bool {
        if now < self.ends && received >= self.received + PROGRESS_BYTES {
            *self = Self { ends: now + PATIENCE, received };
        }
        now < self.ends
    }
}

impl TableCopy {
    /// Trusts the tables if they come from the node's disk. Call it before the node has met any other. Blocks on disk I/O.
    pub fn open(&self) {
        let metadata = &self.tables.metadata;
        match self.origin {
            Origin::Private => {}
            // A standalone node has no roster. Its tables were all that there are, but it has joined a cluster since.
            Origin::Joined if self.tables.roster.list().is_empty() => metadata.note_incomplete(),
            Origin::Joined | Origin::MayBeFirst => metadata.resume(),
        }
        self.access.set_missing(self.missing(true).as_ref());
    }

    /// Notes whether the tables have arrived. `is_patient` tells whether an open tracker may still refuse its clients.
    async fn update(&self, is_patient: bool) {
        if self.origin != Origin::Private && !self.tables.metadata.is_complete() {
            self.service.pull_from_silent_nodes(&self.links);
            if self.has_all() {
                let metadata = self.tables.metadata.clone();
                self.tables.metadata.volume().run(move || metadata.assume_complete()).await;
            }
        }
        self.access.set_missing(self.missing(is_patient).as_ref());
    }

    /// Follows the arrival of the tables until they are complete and in sync. Never returns.
    pub async fn run(self) {
        let mut patience = Patience { ends: self.started + PATIENCE, received: 0 };
        loop {
            let is_settled = self.tables.metadata.is_complete() && self.service.has_synced();
            self.update(patience.update(self.service.received_bytes(), Instant::now())).await;
            if is_settled {
                return std::future::pending().await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether any access list has ever had an entry on this node.
    pub fn has_lists(&self) -> bool {
        self.tables.metadata.written_tables().any(|table| AclName::ALL.iter().any(|list| list.as_str() == table))
    }

    /// Whether the node lacks its lists, but may well get them within moments.
    pub fn expects_lists(&self) -> bool {
        self.origin != Origin::Private && self.access.lists().missing().is_some_and(|missing| !missing.is_overdue)
    }

    /// Decides whether the node may answer its clients. Returns `None` if it has its lists.
    fn missing(&self, is_patient: bool) -> Option<MissingLists> {
        let metadata = &self.tables.metadata;
        // Damage is a condition of its own, and the rest of a damaged list is better than no service.
        let is_usable = (metadata.is_complete() || metadata.is_damaged()) && !self.service.is_catching_up();
        if is_usable || faults::TRUST_EMPTY_DISK.is_on() {
            return None;
        }
        if self.origin == Origin::Private {
            return Some(MissingLists { cause: MissingCause::NotCopied, refuses_clients: true, is_overdue: false });
        }
        let sources = self.sources();
        let links: Vec<_> = sources.iter().filter_map(|node| self.links.link(node)).collect();
        let is_waiting = is_patient && !links.is_empty();
        let refuses_clients = is_waiting || self.access.lists().is_closed() || faults::WAIT_FOR_LISTS.is_on();
        let cause = if links.iter().any(|link| link.is_routable()) {
            MissingCause::NotCopied
        } else if !sources.is_empty() {
            MissingCause::Unreachable(sources.into_iter().collect())
        } else if self.origin == Origin::Joined {
            MissingCause::NoCluster
        } else {
            MissingCause::Searching
        };
        Some(MissingLists { cause, refuses_clients, is_overdue: !is_patient })
    }

    /// Decides whether an operator may rely on the node: it has copied a complete node, or else all nodes that may have
    /// lists, as in a new cluster.
    fn has_all(&self) -> bool {
        let is_old_source =
            |link: &Arc<Link>| link.version() < COMPLETENESS_VERSION && self.service.has_copied(&link.target().id);
        if self.service.has_copied_all() || self.links.all().iter().any(is_old_source) {
            return true;
        }
        // Only complete nodes add themselves to the roster, so an empty one means that none has been met.
        let has_met_cluster = self.origin == Origin::MayBeFirst || !self.tables.roster.list().is_empty();
        let has_searched = !self.links.all().is_empty() || self.discovery.is_alone();
        has_met_cluster && has_searched && self.sources().is_empty()
    }

    /// Returns the nodes that gossip or the roster knows of, and that may have lists which this node has not copied.
    fn sources(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.links.all().iter().map(|link| link.target().id.clone()).collect();
        for (id, expectation) in self.tables.roster.list() {
            let node = NodeId::from(id.as_str());
            if expectation == Expectation::Removed {
                nodes.remove(&node);
            } else {
                nodes.insert(node);
            }
        }
        nodes.retain(|node| {
            *node != self.me && !self.service.has_copied(node) && !self.discovery.is_without_lists(node)
        });
        nodes
    }

    /// Ends all writes, and waits until a node that `is_staying` has the same tables. Returns false if there is no such
    /// node by the `deadline`.
    pub async fn hand_over(&self, is_staying: impl Fn(&NodeId) -> bool, deadline: Instant) -> bool {
        let metadata = self.tables.metadata.clone();
        self.tables.metadata.volume().run(move || metadata.close()).await;
        while !self.tables.is_blank() && !faults::LEAVE_AT_ONCE.is_on() {
            let mut successors = self.links.all();
            successors.retain(|link| link.is_routable() && is_staying(&link.target().id));
            // The roster changes as this node goes, and the others can do without its last row.
            if successors.iter().any(|link| self.service.agrees_with(&link.target().id, |name| name != roster::TABLE)) {
                break;
            }
            if successors.is_empty() || Instant::now() >= deadline || self.tables.metadata.is_damaged() {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_bytes_within_the_patience_extend_it() {
        let start = Instant::now();
        let mut patience = Patience { ends: start + Duration::from_secs(15), received: 0 };
        let mut waits = |second, received| patience.update(received, start + Duration::from_secs(second));
        assert!(waits(14, 100_000) && waits(28, 200_000), "a slow transfer");
        assert!(waits(42, 150_000), "the pull has started over");
        assert!(!waits(43, 201_000), "only pings have arrived since");
        assert!(!waits(44, 900_000), "a node that answers does not begin to refuse again");
    }
}
