//! Lets a withdrawal from a set outlive a concurrent lifting, whichever has the greater version.
//!
//! Rows have no metadata. Instead, a version vector that covers a change also covers all that its writer had pulled. So
//! if one covers a lifting but not a withdrawal, the lifting has not seen the withdrawal.

use super::{Result, Table, Updates};
use crate::metadata::change::{Change, ChangeKind, Version, VersionVector, keep_first_per_key};
use crate::metadata::schema::{Row, Schema};

/// A key's value in a change, or `None` if it is deleted.
type Write<'a, S> = (&'a <S as Schema>::Key, Option<&'a <S as Schema>::Value>);
type PutsAndDeletes<S> = (Vec<Row<S>>, Vec<<S as Schema>::Key>);

fn writes<S: Schema>(change: &Change<S>) -> impl Iterator<Item = Write<'_, S>> {
    let puts = change.puts.iter().map(|(key, value)| (key, Some(value)));
    puts.chain(change.deletes.iter().map(|key| (key, None)))
}

fn is_withdrawal<S: Schema>(value: Option<&S::Value>) -> bool {
    S::WITHDRAWAL == Some(if value.is_some() { ChangeKind::Put } else { ChangeKind::Delete })
}

impl<S: Schema> Table<S> {
    /// Returns the withdrawals that would lose to a lifting that has not seen them.
    ///
    /// `changes` are newest first, are not covered by this table's vector, and come from a node with the vector `source`.
    /// Only the last write of each side counts, because a side may have lifted its own withdrawal.
    pub(super) fn overridden_withdrawals(
        &self,
        changes: &[Change<S>],
        source: &VersionVector,
    ) -> Result<PutsAndDeletes<S>> {
        // As a constant, this spares the other schemas the compilation of the rest.
        if const { S::WITHDRAWAL.is_none() } {
            return Ok(Default::default());
        }
        let Some(oldest) = changes.last() else { return Ok(Default::default()) };
        let mut incoming = Vec::new();
        for change in changes {
            incoming.extend(writes(change).map(|(key, value)| (key, (change.header.version, value))));
        }
        keep_first_per_key(&mut incoming);

        let log = &self.snapshot().log;
        let unknown = Version::latest_in(&log.stored).filter(|latest| !latest.is_covered_by(source));
        let first_unknown = unknown.map(|latest| Version { stamp: source.get(latest.writer), writer: 0 });
        let start = first_unknown.fold(oldest.header.version, Version::min);
        let mut versions: Vec<_> = self.shared.store.lock()?.versions(S::NAME, start).collect();
        versions.retain(|version| *version >= oldest.header.version || !version.is_covered_by(source));

        let mut is_decided = vec![false; incoming.len()];
        let mut overridden: Updates<S> = Vec::new();
        for ours in versions.into_iter().rev() {
            let change = Change::<S>::decode(&self.read(ours)?)?;
            for (key, our_value) in writes(&change) {
                let Ok(at) = incoming.binary_search_by_key(&key, |(key, _)| key) else { continue };
                let (_, (theirs, their_value)) = incoming[at];
                if std::mem::replace(&mut is_decided[at], true) {
                    continue;
                }
                match (is_withdrawal::<S>(our_value), is_withdrawal::<S>(their_value)) {
                    (false, true) if ours > theirs && ours.is_covered_by(&log.seen) => {
                        overridden.push((key.clone(), their_value.cloned()));
                    }
                    (true, false) if theirs > ours && theirs.is_covered_by(source) && !ours.is_covered_by(source) => {
                        overridden.push((key.clone(), our_value.cloned()));
                    }
                    _ => {}
                }
            }
        }
        keep_first_per_key(&mut overridden);
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        for (key, value) in overridden {
            match value {
                Some(value) => puts.push((key, value)),
                None => deletes.push(key),
            }
        }
        Ok((puts, deletes))
    }
}
