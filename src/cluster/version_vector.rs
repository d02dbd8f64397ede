//! Version vectors, which describe the changes that a copy contains.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// For each writer, identified by a random ID, the stamp `S` up to which a copy has all of its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct VersionVector<S>(BTreeMap<u64, S>);

impl<S: Copy + Default + Ord> VersionVector<S> {
    /// Returns a writer's stamp, or the default stamp if the writer is unknown.
    pub fn get(&self, writer: u64) -> S {
        self.0.get(&writer).copied().unwrap_or_default()
    }

    /// Returns the greatest stamp of any writer, or the default stamp if there is none.
    pub fn max_stamp(&self) -> S {
        self.0.values().copied().max().unwrap_or_default()
    }

    /// Raises a writer's stamp. An older stamp is ignored.
    pub fn advance(&mut self, writer: u64, stamp: S) {
        if stamp > self.get(writer) {
            self.0.insert(writer, stamp);
        }
    }

    /// Raises each writer's stamp to that in `other`.
    pub fn merge(&mut self, other: &Self) {
        for (writer, stamp) in other.iter() {
            self.advance(writer, stamp);
        }
    }

    /// Returns the writers and their stamps, ordered by writer.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (u64, S)> {
        self.0.iter().map(|(writer, stamp)| (*writer, *stamp))
    }
}
