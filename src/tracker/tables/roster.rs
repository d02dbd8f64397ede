//! The table of the nodes that the cluster expects to be running.
//!
//! Gossip forgets a dead node after the peer TTL, and a restart forgets it at once. This table keeps it missed until it
//! returns, leaves or is removed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;

use crate::metadata::{Audit, Index, Metadata, MetadataError, Mutation, RowMap, Schema, Table};

pub const TABLE: &str = "roster";
/// Maximum length of a node ID, a region or an address.
const MAX_TEXT: usize = 64;

/// What the cluster expects of a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Expectation {
    /// It should be running, in this region and at this RPC address.
    Running {
        region: String,
        address: String,
        /// Whether it has stopped after another node confirmed having all its users and totals.
        has_handed_over: bool,
    },
    /// An operator has removed it, so it is not missed even while gossip lists it as down.
    Removed,
}

struct RosterSchema;

impl Schema for RosterSchema {
    const NAME: &'static str = TABLE;
    const MAX_ROWS: usize = 4096;
    /// A node's last write says that all the others have been confirmed.
    const STAYS_OPEN: bool = true;

    type Key = String;
    type Value = Expectation;
    type Index = RowMap<String, Expectation>;

    fn is_valid(node: &String, expectation: &Expectation) -> bool {
        let is_word = |text: &str| text.len() <= MAX_TEXT && text.bytes().all(|byte| byte.is_ascii_graphic());
        match expectation {
            Expectation::Running { region, address, .. } => is_word(node) && is_word(region) && is_word(address),
            Expectation::Removed => is_word(node),
        }
    }
}

/// The expected nodes, by ID.
#[derive(Clone)]
pub struct Roster(Arc<Table<RosterSchema>>);

impl Roster {
    pub(super) fn open(metadata: &mut Metadata) -> Result<Self, MetadataError> {
        metadata.open_table(|_| {}).map(Self)
    }

    /// Returns all rows, sorted by node ID.
    pub fn list(&self) -> Vec<(String, Expectation)> {
        self.0.snapshot().index().iter().cloned().collect()
    }

    /// Returns the nodes other than `me` that should be running.
    pub fn expected(&self, me: &str) -> Vec<NodeId> {
        let is_other = |(id, expectation): &(String, _)| id != me && *expectation != Expectation::Removed;
        self.list().into_iter().filter(is_other).map(|(id, _)| id.as_str().into()).collect()
    }

    /// Returns the row of a node.
    pub fn get(&self, node: &str) -> Option<Expectation> {
        self.0.snapshot().index().get(&node.to_owned()).cloned()
    }

    /// Whether the row of a node says that it has handed over its data.
    pub fn records_handover(&self, node: &str) -> bool {
        matches!(self.get(node), Some(Expectation::Running { has_handed_over: true, .. }))
    }

    /// Sets or, with `None`, deletes the row of a node. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the change cannot be stored.
    pub fn set(&self, node: String, expectation: Option<Expectation>) -> Result<(), MetadataError> {
        let mutation = match expectation {
            Some(expectation) => Mutation::Put(vec![(node, expectation)]),
            None => Mutation::Delete(vec![node]),
        };
        self.0.write(mutation, Audit { author: "cluster".into(), reason: String::new() }).map(drop)
    }
}
