//! Differences between current and desired records, and their safety checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::records::{RecordKey, RecordSet, RecordType};

/// Record sets by name and type.
pub type Records = BTreeMap<RecordKey, RecordSet>;

/// First word of the TXT record that lists a tracker's ports (BEP 34).
pub(super) const SERVICES_PREFIX: &str = "BITTORRENT";

/// Adds to `desired` the records of `current` that belong to others: TXT values at the tracker's name other than the
/// BEP 34 record, such as SPF policies, and addresses at the marker's name.
pub(super) fn keep_foreign(mut desired: Records, current: &Records, marker: &RecordKey) -> Records {
    for (record, set) in current {
        let foreign: Vec<_> = set.values.iter().filter(|value| !is_managed(record, value, marker)).collect();
        if !foreign.is_empty() {
            let merged = desired.entry(record.clone()).or_insert_with(|| set.clone());
            merged.values.extend(foreign.into_iter().cloned());
            // All records of a set share one TTL (RFC 2181, section 5.2).
            merged.ttl = set.ttl;
        }
    }
    desired
}

fn is_managed(record: &RecordKey, value: &str, marker: &RecordKey) -> bool {
    if record.name == marker.name {
        return record == marker;
    }
    record.kind != RecordType::Txt || value.split([' ', '"']).next() == Some(SERVICES_PREFIX)
}

/// A record set before and after an update. `None` means absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordChange {
    pub record: RecordKey,
    pub from: Option<RecordSet>,
    pub to: Option<RecordSet>,
}

/// An atomic update of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeSet {
    pub changes: Vec<RecordChange>,
    /// Additional preconditions: record sets that must be unchanged for the update to apply.
    pub unchanged: Records,
}

/// Safety limits for a change set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SafetyLimits<'a> {
    /// The managed-by marker record and its expected value.
    pub marker: (&'a RecordKey, &'a str),
    /// Maximum percentage of a family's addresses to remove at once. Removing one address is always allowed.
    pub max_remove_percent: usize,
    /// All configured addresses. They are the base of the percentage if fewer are published.
    pub configured: &'a [IpAddr],
    /// Addresses drained by operators, which do not count toward the limit.
    pub drained: &'a BTreeSet<String>,
    /// Whether to modify records whose marker is missing or different.
    pub adopt: bool,
}

/// A violated safety limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeChange {
    #[error("would leave {0} without any address")]
    Empty(String),
    #[error("would leave {name} without any {kind} record; override with --max-remove 100")]
    EmptyFamily { name: String, kind: RecordType },
    #[error("would remove {removed} of {all} addresses of {name}, more than {max}%; override with --max-remove")]
    TooMany { name: String, removed: usize, all: usize, max: usize },
    #[error("records of {name} are managed by {manager}; override with --adopt")]
    Foreign { name: String, manager: String },
}

impl ChangeSet {
    /// Computes the changes from `current` to `desired`.
    pub fn new(current: &Records, desired: &Records) -> Self {
        let names: BTreeSet<&String> = current.keys().chain(desired.keys()).map(|record| &record.name).collect();
        let all = names.into_iter().flat_map(|name| RecordType::ALL.map(|kind| RecordKey { name: name.clone(), kind }));
        let mut change_set = Self::default();
        for record in all {
            let from = current.get(&record).cloned();
            let to = desired.get(&record).cloned();
            match from {
                from if from != to => change_set.changes.push(RecordChange { record, from, to }),
                Some(same) => _ = change_set.unchanged.insert(record, same),
                None => {}
            }
        }
        change_set
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns what a server must hold for the changes to apply. `None` means that a record must be absent.
    pub(super) fn expected(&self) -> impl DoubleEndedIterator<Item = (&RecordKey, Option<&RecordSet>)> {
        let changed = self.changes.iter().map(|change| (&change.record, change.from.as_ref()));
        changed.chain(self.unchanged.iter().map(|(record, set)| (record, Some(set))))
    }

    pub(super) fn check(&self, limits: SafetyLimits<'_>) -> Result<(), UnsafeChange> {
        let (marker, own) = limits.marker;
        let before = self.changes.iter().find(|change| change.record == *marker).map(|change| change.from.as_ref());
        let found = before.flatten().and_then(|set| set.values.first());
        let mut existing = self.expected().filter_map(|(record, set)| Some((record, set?)));
        let managed = existing.rfind(|(record, set)| set.values.iter().any(|value| is_managed(record, value, marker)));
        if let Some((record, _)) = managed
            && before.is_some()
            && !limits.adopt
            && found.is_none_or(|found| found != own)
        {
            let manager = found.cloned().unwrap_or_else(|| "an unknown party".into());
            return Err(UnsafeChange::Foreign { name: record.name.clone(), manager });
        }
        for name in self.changes.iter().map(|change| &change.record.name).collect::<BTreeSet<_>>() {
            self.check_addresses(name, limits)?;
        }
        Ok(())
    }

    fn check_addresses(&self, name: &String, limits: SafetyLimits<'_>) -> Result<(), UnsafeChange> {
        let is_address = |record: &RecordKey| record.name == *name && record.kind != RecordType::Txt;
        let changed = || self.changes.iter().filter(|change| is_address(&change.record));
        let has_addresses = self.unchanged.keys().any(is_address);
        if !has_addresses
            && changed().any(|change| change.from.is_some())
            && changed().all(|change| change.to.is_none())
        {
            return Err(UnsafeChange::Empty(name.clone()));
        }
        // The limit is per family, because a failed region loses an address in each.
        for RecordChange { record, from, to } in changed() {
            if from.is_some() && to.is_none() && limits.max_remove_percent < 100 {
                return Err(UnsafeChange::EmptyFamily { name: name.clone(), kind: record.kind });
            }
            let [before, after] = [from, to].map(|set| set.as_ref().map(|set| set.values.clone()).unwrap_or_default());
            let removed = before.difference(&after).filter(|value| !limits.drained.contains(*value)).count();
            let is_kind = |address: &&IpAddr| address.is_ipv4() == (record.kind == RecordType::A);
            let configured = limits.configured.iter().filter(is_kind).count();
            let all = before.len().max(configured);
            let max = limits.max_remove_percent;
            if removed > (all * max / 100).max(1) {
                return Err(UnsafeChange::TooMany { name: name.clone(), removed, all, max });
            }
        }
        Ok(())
    }
}

impl fmt::Display for ChangeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for RecordChange { record, from, to } in &self.changes {
            let ttls = [from, to].map(|set| set.as_ref().map(|set| set.ttl));
            let ttl = match ttls {
                [Some(from), Some(to)] if from != to => format!("{from} → {to} s"),
                [_, Some(ttl)] | [Some(ttl), None] => format!("{ttl} s"),
                [None, None] => String::new(),
            };
            writeln!(f, "  {} {} ({ttl})", record.name, record.kind)?;
            let [from, to] = [from, to].map(|set| set.as_ref().map(RecordSet::texts).unwrap_or_default());
            from.difference(&to).try_for_each(|value| writeln!(f, "    - {value}"))?;
            to.difference(&from).try_for_each(|value| writeln!(f, "    + {value}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::dns::reconciler::select_addresses;

    const NAME: &str = "tracker.example.org";

    fn record(kind: RecordType) -> RecordKey {
        RecordKey { name: NAME.into(), kind }
    }

    fn marker() -> RecordKey {
        RecordKey { name: format!("_marker.{NAME}"), kind: RecordType::Txt }
    }

    fn set(values: impl IntoIterator<Item = String>) -> RecordSet {
        RecordSet::new(30, values)
    }

    fn records(v4: u8, v6: u8, managed_by: &str) -> Records {
        let mut records = Records::from([(marker(), set([managed_by.to_owned()]))]);
        for (kind, count) in [(RecordType::A, v4), (RecordType::Aaaa, v6)] {
            if count > 0 {
                records.insert(record(kind), set((0..count).map(|number| format!("{kind}{number}"))));
            }
        }
        records
    }

    fn check(current: &Records, desired: &Records, adopt: bool) -> Result<ChangeSet, UnsafeChange> {
        let change_set = ChangeSet::new(current, desired);
        let drained = BTreeSet::new();
        let marker = (&marker(), "us");
        change_set
            .check(SafetyLimits { marker, max_remove_percent: 30, configured: &[], drained: &drained, adopt })
            .map(|()| change_set)
    }

    #[test]
    fn contains_only_differences() {
        let change_set = check(&records(4, 1, "us"), &records(3, 2, "us"), false).unwrap();
        let text = "  tracker.example.org A (30 s)\n    - A3\n  tracker.example.org AAAA (30 s)\n    + AAAA1\n";
        assert_eq!(change_set.to_string(), text);
        assert!(check(&records(4, 1, "us"), &records(4, 1, "us"), false).unwrap().is_empty());
        assert!(check(&Records::new(), &records(1, 0, "us"), false).is_ok(), "an empty zone needs no marker");
    }

    #[test]
    fn rejects_excessive_removals() {
        assert_eq!(check(&records(3, 1, "us"), &records(0, 0, "us"), false), Err(UnsafeChange::Empty(NAME.into())));
        // 31 of 100.
        let rejected = check(&records(100, 0, "us"), &records(69, 0, "us"), false).unwrap_err();
        assert!(matches!(rejected, UnsafeChange::TooMany { removed: 31, all: 100, .. }), "{rejected}");
        assert!(check(&records(100, 0, "us"), &records(70, 0, "us"), false).is_ok());
        assert!(check(&records(2, 0, "us"), &records(1, 0, "us"), false).is_ok(), "one removal is always allowed");
        assert!(check(&records(2, 2, "us"), &records(1, 1, "us"), false).is_ok(), "the limit is per family");
        let rejected = check(&records(1, 1, "us"), &records(0, 1, "us"), false).unwrap_err();
        assert_eq!(rejected, UnsafeChange::EmptyFamily { name: NAME.into(), kind: RecordType::A });
    }

    #[test]
    fn drained_addresses_bypass_removal_limit() {
        let change_set = ChangeSet::new(&records(4, 0, "us"), &records(1, 0, "us"));
        let drained = ["A1", "A2", "A3"].map(str::to_owned).into();
        let marker = (&marker(), "us");
        let limits = SafetyLimits { marker, max_remove_percent: 30, configured: &[], drained: &drained, adopt: false };
        assert_eq!(change_set.check(limits), Ok(()));
        let none = ChangeSet::new(&records(4, 0, "us"), &records(0, 0, "us"));
        assert_eq!(none.check(limits), Err(UnsafeChange::Empty(NAME.into())));
    }

    #[test]
    fn limit_is_relative_to_configured_addresses() {
        let all: Vec<IpAddr> = (1..=10).map(|number| [192, 0, 2, number].into()).collect();
        let published: BTreeSet<IpAddr> = all[..9].iter().copied().collect();
        let failing = [all[0], all[1], all[2], all[9]].into();
        let selected = select_addresses(&all, &published, &failing, &BTreeSet::new(), 30);
        assert_eq!(selected, all[2..9], "the removed address must not return");
        let records = |addresses: Vec<IpAddr>| {
            let mut records = records(0, 0, "us");
            records.insert(record(RecordType::A), set(addresses.iter().map(IpAddr::to_string)));
            records
        };
        let change_set = ChangeSet::new(&records(all[..9].to_vec()), &records(selected));
        let marker = marker();
        let drained = BTreeSet::new();
        let limits = |configured| SafetyLimits {
            marker: (&marker, "us"),
            max_remove_percent: 30,
            configured,
            drained: &drained,
            adopt: false,
        };
        assert_eq!(change_set.check(limits(&all)), Ok(()));
        // Three of the nine that are left.
        let three = ChangeSet::new(&records(all[..9].to_vec()), &records(all[3..9].to_vec()));
        assert_eq!(three.check(limits(&all)), Ok(()));
        assert!(matches!(three.check(limits(&[])), Err(UnsafeChange::TooMany { removed: 3, all: 9, .. })));
    }

    #[test]
    fn foreign_records_require_adopt() {
        let foreign = check(&records(1, 0, "them"), &records(2, 0, "us"), false).unwrap_err();
        assert!(foreign.to_string().contains("managed by them"), "{foreign}");
        let mut unknown = records(1, 0, "");
        unknown.remove(&marker());
        assert!(matches!(check(&unknown, &records(2, 0, "us"), false), Err(UnsafeChange::Foreign { .. })));
        assert!(check(&unknown, &records(2, 0, "us"), true).is_ok());
    }

    #[test]
    fn other_txt_values_are_kept_and_need_no_adoption() {
        let spf = "v=spf1 mx -all".to_owned();
        let current = Records::from([(record(RecordType::Txt), RecordSet::new(3600, [spf.clone()]))]);
        let mut desired = records(1, 0, "us");
        desired.insert(record(RecordType::Txt), set(["BITTORRENT UDP:1".to_owned()]));
        let merged = keep_foreign(desired.clone(), &current, &marker());
        assert_eq!(merged[&record(RecordType::Txt)], RecordSet::new(3600, ["BITTORRENT UDP:1".into(), spf.clone()]));
        assert!(check(&current, &merged, false).is_ok());

        desired.insert(record(RecordType::Txt), set(["BITTORRENT UDP:2".to_owned()]));
        let replaced = keep_foreign(desired, &merged, &marker());
        assert_eq!(replaced[&record(RecordType::Txt)], RecordSet::new(3600, ["BITTORRENT UDP:2".into(), spf]));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn accepted_changes_leave_an_address(from in (0u8..20, 0u8..20), to in (0u8..20, 0u8..20)) {
            let current = records(from.0, from.1, "us");
            let desired = records(to.0, to.1, "us");
            if check(&current, &desired, false).is_ok() {
                prop_assert!((from.0 == 0 || to.0 > 0) && (from.1 == 0 || to.1 > 0));
                for (before, after) in [(from.0, to.0), (from.1, to.1)] {
                    let [before, after] = [before, after].map(usize::from);
                    prop_assert!(after + (before * 30 / 100).max(1) >= before, "{from:?} {to:?}");
                }
            }
        }
    }
}
