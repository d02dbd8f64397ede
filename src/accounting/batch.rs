//! Batches of entries, and the vectors that describe sets of them.

use serde::{Deserialize, Serialize};
use tidings_cluster::VersionVector;

use crate::entry::{Entry, Stamp};

/// The random ID of the process that stamped an entry. It is new on every start, so that a node which has lost the end
/// of its journal never reuses a position.
pub type Origin = u64;

/// Consecutive entries of one origin: the unit of storage and replication.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Batch {
    pub(crate) origin: Origin,
    /// The stamp of the origin's preceding entry; zero for its first batch.
    pub(crate) after: Stamp,
    /// Not empty, and in the order of their stamps.
    pub(crate) entries: Vec<Entry>,
}

impl Batch {
    /// Decodes and validates untrusted MessagePack.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let batch: Self = tidings_cluster::rpc::decode(bytes).ok()?;
        let is_sorted = batch.entries.is_sorted_by(|a, b| a.stamp < b.stamp);
        (is_sorted && batch.entries.first()?.stamp > batch.after).then_some(batch)
    }

    /// Returns the entries, in the order of their stamps.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn last(&self) -> Stamp {
        self.entries.last().map_or(self.after, |entry| entry.stamp)
    }
}

/// Encodes as MessagePack without field names, which would triple the size.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    rmp_serde::encode::write(&mut bytes, value).expect("these types always serialize");
    bytes
}

/// For each origin, the stamp up to which a set has all entries.
pub(crate) type Vector = VersionVector<Stamp>;
