//! Bans and removals as replicated state that no clock orders.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_common::faults;

/// From the mildest to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) enum Level {
    SeedOnly,
    Disabled,
    Removed,
}

/// The random ID of a process that imposes restrictions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Writer(pub(super) u32);

/// The bans and removals of a user or torrent.
///
/// A write can only lift those that it has seen, as in an optimized observed-remove set (Bieniusa et al., 2012). Without
/// any, it takes 8 bytes, because a site may have millions of torrents.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(from = "Vec<Restriction>", into = "Vec<Restriction>")]
pub struct Restrictions(Option<Arc<Vec<Restriction>>>);

/// How often a writer has imposed a level, and how many of those times have been lifted.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(from = "RestrictionFields", into = "RestrictionFields")]
struct Restriction {
    writer: Writer,
    level: Level,
    imposed: u32,
    lifted: u32,
}

type RestrictionFields = (Writer, Level, u32, u32);

impl Restrictions {
    /// Returns the strictest level that is in force.
    pub(super) fn level(&self) -> Option<Level> {
        self.iter().filter(|entry| entry.imposed > entry.lifted).map(|entry| entry.level).max()
    }

    /// Returns the strictest ban that `earlier` has in force, or that has been imposed since. A removal replaces the
    /// ban before it, so nothing shows whether that had been lifted.
    pub(super) fn ban_since(&self, earlier: &Self) -> Option<Level> {
        let was_lifted = |entry: &Restriction| {
            earlier
                .iter()
                .any(|old| (old.writer, old.level) == (entry.writer, entry.level) && old.lifted >= entry.imposed)
        };
        let bans = self.iter().filter(|entry| entry.level != Level::Removed && !was_lifted(entry));
        bans.map(|entry| entry.level).max()
    }

    /// Lifts all restrictions that this copy has.
    pub(super) fn lift(&mut self) {
        let lifted: Vec<_> = self.iter().map(|entry| Restriction { lifted: entry.imposed, ..entry }).collect();
        *self = lifted.into();
    }

    /// Replaces all restrictions by one. That changes the value even at the same level, because another node may be
    /// lifting the earlier one.
    pub(super) fn impose(&mut self, level: Level, writer: Writer) {
        if faults::SKIP_REPEATED_WITHDRAWALS.is_on() && self.level() == Some(level) {
            return;
        }
        self.lift();
        let earlier =
            self.iter().find(|entry| entry.writer == writer && entry.level == level).map_or(0, |entry| entry.imposed);
        let new = Restriction { writer, level, imposed: earlier.saturating_add(1), lifted: earlier };
        self.merge(&vec![new].into());
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let all: Vec<_> = self.iter().chain(other.iter()).collect();
        *self = all.into();
    }

    fn iter(&self) -> impl Iterator<Item = Restriction> {
        self.0.iter().flat_map(|list| list.iter().copied())
    }
}

impl From<Vec<Restriction>> for Restrictions {
    /// Sorts the list and combines duplicates, so that equal values serialize to equal bytes.
    fn from(mut list: Vec<Restriction>) -> Self {
        list.sort_by_key(|entry| (entry.writer, entry.level));
        list.dedup_by(|next, kept| {
            let is_duplicate = (next.writer, next.level) == (kept.writer, kept.level);
            if is_duplicate {
                kept.imposed = kept.imposed.max(next.imposed);
                kept.lifted = kept.lifted.max(next.lifted);
            }
            is_duplicate
        });
        Self((!list.is_empty()).then(|| Arc::new(list)))
    }
}

impl From<Restrictions> for Vec<Restriction> {
    fn from(restrictions: Restrictions) -> Self {
        restrictions.iter().collect()
    }
}

impl From<RestrictionFields> for Restriction {
    fn from((writer, level, imposed, lifted): RestrictionFields) -> Self {
        Self { writer, level, imposed, lifted }
    }
}

impl From<Restriction> for RestrictionFields {
    fn from(Restriction { writer, level, imposed, lifted }: Restriction) -> Self {
        (writer, level, imposed, lifted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_restriction_outlives_any_number_of_concurrent_liftings() {
        let mut here = Restrictions::default();
        here.impose(Level::Removed, Writer(1));
        let mut there = here.clone();
        here.impose(Level::Removed, Writer(1));
        for _ in 0..5 {
            there.impose(Level::Removed, Writer(2));
            there.lift();
        }
        there.merge(&here);
        assert_eq!(there.level(), Some(Level::Removed));
        assert_eq!(there.iter().count(), 2, "repetitions take no space");

        there.lift();
        there.merge(&here);
        assert_eq!(there.level(), None, "this lifting has seen it");
    }
}
