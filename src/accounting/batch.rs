//! Batches of entries, and the vectors that describe sets of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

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

/// A version vector: for each origin, the stamp up to which a set has all entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Vector(BTreeMap<Origin, Stamp>);

impl Vector {
    pub(crate) fn get(&self, origin: Origin) -> Stamp {
        self.0.get(&origin).copied().unwrap_or_default()
    }

    pub(crate) fn advance(&mut self, origin: Origin, stamp: Stamp) {
        if stamp > self.get(origin) {
            self.0.insert(origin, stamp);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(origin, stamp)| self.advance(origin, stamp));
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.iter().all(|(origin, stamp)| stamp <= self.get(origin))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Origin, Stamp)> {
        self.0.iter().map(|(origin, stamp)| (*origin, *stamp))
    }

    /// Returns a copy in which no origin is beyond its `limit`.
    pub(crate) fn capped(&self, limit: impl Fn(Origin) -> Stamp) -> Self {
        let mut capped = Self::default();
        self.iter().for_each(|(origin, stamp)| capped.advance(origin, stamp.min(limit(origin))));
        capped
    }
}
