//! Batches of entries.

use serde::{Deserialize, Serialize};

use crate::entry::{Entry, LedgerTime};

/// Consecutive entries of one node: the unit of the journal and of pushes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Batch {
    /// Not empty, and in the order of their stamps.
    pub(crate) entries: Vec<Entry>,
}

impl Batch {
    /// Decodes and validates untrusted MessagePack.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let batch: Self = tidings_cluster::rpc::decode(bytes).ok()?;
        let is_sorted = batch.entries.is_sorted_by(|a, b| a.stamp < b.stamp);
        (is_sorted && !batch.entries.is_empty()).then_some(batch)
    }

    /// Returns the entries, in the order of their stamps.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entries up to `through`, and the later ones.
    pub(crate) fn split_at(&self, through: LedgerTime) -> (&[Entry], &[Entry]) {
        self.entries.split_at(self.entries.partition_point(|entry| entry.stamp <= through))
    }

    pub(crate) fn last(&self) -> LedgerTime {
        self.entries.last().map_or(LedgerTime::ZERO, |entry| entry.stamp)
    }
}

/// Encodes as MessagePack without field names, which would triple the size.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    rmp_serde::encode::write(&mut bytes, value).expect("these types always serialize");
    bytes
}
