//! Debounces membership for placement, so that a brief outage moves no partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::{Members, NodeId, Region};

#[cfg(test)]
mod tests;

/// A node that is eligible for placement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StableMember {
    pub region: Region,
    pub id: NodeId,
    /// Relative share of the region's partitions.
    pub weight: u16,
}

/// The input to placement, sorted by region and id. Equal sets give equal placements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StableMembers(Vec<StableMember>);

impl StableMembers {
    /// The members, sorted by region and then by id.
    pub fn as_slice(&self) -> &[StableMember] {
        &self.0
    }
}

impl FromIterator<StableMember> for StableMembers {
    fn from_iter<I: IntoIterator<Item = StableMember>>(members: I) -> Self {
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort();
        members.dedup_by(|a, b| a.region == b.region && a.id == b.id);
        Self(members)
    }
}

/// Tracks the members eligible for placement: live members, and members dead for less than `rebalance_delay`.
///
/// - A leaving member is removed immediately. A restart within the delay changes nothing.
/// - The delay starts when this node detects the failure, or first sees an already dead member.
/// - A member that is no longer listed counts as dead.
/// - If all members of a region are dead, they remain for as long as they are listed. No node could take their
///   partitions, and changes are queued only for nodes that are assigned some.
#[derive(Debug)]
pub struct StableMembership {
    rebalance_delay: Duration,
    known: BTreeMap<NodeId, TrackedMember>,
}

#[derive(Debug)]
struct TrackedMember {
    region: Region,
    weight: u16,
    /// The uptime until which a dead member counts for placement; `None` while it is alive.
    dead_until: Option<Uptime>,
}

impl TrackedMember {
    fn counts(&self, uptime: Uptime) -> bool {
        self.dead_until.is_none_or(|until| uptime < until)
    }
}

impl StableMembership {
    /// Creates an empty set in which dead members remain for `rebalance_delay`.
    pub fn new(rebalance_delay: Duration) -> Self {
        Self { rebalance_delay, known: BTreeMap::new() }
    }

    /// Applies the current member list and returns the eligible members. Call on every change, and periodically.
    pub fn update(&mut self, uptime: Uptime, members: &Members) -> StableMembers {
        self.record(uptime, members);
        let served: BTreeSet<&Region> =
            self.known.values().filter(|it| it.counts(uptime)).map(|it| &it.region).collect();
        let is_cut_off = |id, region| members.get(id).is_some() && !served.contains(region);
        let counting = self.known.iter().filter(|(id, known)| known.counts(uptime) || is_cut_off(id, &known.region));
        counting
            .map(|(id, known)| StableMember { region: known.region.clone(), id: id.clone(), weight: known.weight })
            .collect()
    }

    fn record(&mut self, uptime: Uptime, members: &Members) {
        let deadline = uptime + self.rebalance_delay;
        for member in &members.0 {
            // Gateway nodes are never assigned partitions.
            if member.leaving || member.weight == 0 {
                self.known.remove(&member.id);
                continue;
            }
            let earlier = self.known.get(&member.id).and_then(|known| known.dead_until);
            let dead_until = if member.alive { None } else { Some(earlier.unwrap_or(deadline)) };
            let known = TrackedMember { region: member.region.clone(), weight: member.weight, dead_until };
            self.known.insert(member.id.clone(), known);
        }
        self.known.retain(|id, known| {
            let listed = members.get(id).is_some();
            if !listed {
                known.dead_until.get_or_insert(deadline);
            }
            // A removed member is remembered for another delay, so that it does not count as newly dead if it is listed again.
            listed || known.counts(uptime.saturating_sub(self.rebalance_delay))
        });
    }
}
