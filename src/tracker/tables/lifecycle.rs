//! This node's copy of the tables in a cluster: when it may be relied on, and when it may go.
//!
//! A peer that is lost announces again, but nobody repeats a list. A node without the tables therefore asks its clients
//! to retry, and a node that stops waits until another has them. In private mode, completeness and the handover also
//! involve the ledger, so that crate decides them.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_cluster::link::{Link, Links};
use tidings_common::faults;
use tokio::time::{Instant, sleep};

use super::Tables;
use super::roster::{self, Expectation};
use crate::access::Access;
use crate::metadata::MetadataService;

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

/// The tables of one node of a cluster.
#[derive(Clone)]
pub struct TableCopy {
    pub me: NodeId,
    pub origin: Origin,
    pub tables: Arc<Tables>,
    pub access: Arc<Access>,
    pub service: MetadataService,
    pub links: Arc<Links>,
}

impl TableCopy {
    /// Trusts the tables if they come from the node's disk. Call it before the node has met any other.
    pub fn open(&self) {
        let metadata = &self.tables.metadata;
        // A node that was stopped while it joined may have copied the roster, but has not added itself.
        let roster = self.tables.roster.list();
        // A standalone node has no roster. Its tables are all that there are, unless it has joined a cluster since.
        let was_alone = roster.is_empty() && self.origin == Origin::MayBeFirst;
        let was_member = was_alone || roster.iter().any(|(id, _)| NodeId::from(id.as_str()) == self.me);
        if self.origin != Origin::Private && was_member && metadata.has_history() {
            metadata.assume_complete();
        }
        self.publish();
    }

    /// Notes whether the tables have arrived, and returns whether they are still loading. Call it only once the node
    /// has looked for its cluster.
    pub fn update(&self) -> bool {
        if self.origin != Origin::Private && !self.tables.metadata.is_complete() && self.has_all() {
            self.tables.metadata.assume_complete();
        }
        self.publish()
    }

    /// Repeats [`Self::update`] for as long as it can change anything. Never returns.
    pub async fn run(self) {
        while self.update() || !self.service.has_synced() || !self.tables.metadata.is_complete() {
            sleep(POLL_INTERVAL).await;
        }
        std::future::pending().await
    }

    fn publish(&self) -> bool {
        let metadata = &self.tables.metadata;
        // Damage is a condition of its own, and the rest of a damaged list is better than no service.
        let is_loading = !(metadata.is_complete() || metadata.is_damaged()) || self.service.is_catching_up();
        self.access.set_loading(is_loading && !faults::TRUST_EMPTY_DISK.is_on());
        is_loading
    }

    /// Whether this node has copied a complete node, or else every node that it has heard of, as in a new cluster.
    fn has_all(&self) -> bool {
        let agreements = self.service.agreements();
        let has_copied = |node: &NodeId| agreements.iter().any(|it| it.node == *node && it.has_synced);
        let links = self.links.all();
        let is_old_source = |link: &Arc<Link>| link.version() < COMPLETENESS_VERSION && has_copied(&link.target().id);
        if self.service.has_copied_all() || links.iter().any(is_old_source) {
            return true;
        }
        // Only complete nodes add themselves to the roster, so an empty one means that none has been met.
        let roster = self.tables.roster.list();
        let running = roster.iter().filter(|(_, row)| *row != Expectation::Removed).map(|(id, _)| id.as_str().into());
        let mut known = running.chain(links.iter().map(|link| link.target().id.clone()));
        known.all(|node| node == self.me || has_copied(&node))
            && (self.origin == Origin::MayBeFirst || !roster.is_empty())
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
