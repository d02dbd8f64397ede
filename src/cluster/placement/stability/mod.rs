//! Debounces membership for placement, so that a brief outage moves no partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Members, NodeId, Region};

#[cfg(test)]
mod tests;

/// Multiplier for `rebalance_delay` when much of a region fails at once.
const MASS_FAILURE_FACTOR: u32 = 3;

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

    pub fn contains(&self, id: &NodeId) -> bool {
        self.0.iter().any(|member| member.id == *id)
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
/// - **Mass failure guard**: if more than a third of a region is dead or was removed within the last delay, the delay
///   is tripled. Most likely this node is partitioned or a rack will come back, and moving that much data would do
///   more harm than one missing copy. The guard always applies in a two-node region, where nothing can move anyway.
#[derive(Debug)]
pub struct StableMembership {
    rebalance_delay: Duration,
    known: BTreeMap<NodeId, TrackedMember>,
}

#[derive(Debug)]
struct TrackedMember {
    region: Region,
    weight: u16,
    state: Presence,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Presence {
    Alive,
    /// Counts for placement until `until`.
    Dead {
        until: Duration,
        guarded: bool,
    },
    /// Removed from placement, but remembered so that it is not treated as newly dead.
    Gone {
        since: Duration,
    },
}

impl TrackedMember {
    fn counts(&self) -> bool {
        !matches!(self.state, Presence::Gone { .. })
    }
}

impl StableMembership {
    /// Creates an empty set in which dead members remain for `rebalance_delay`.
    pub fn new(rebalance_delay: Duration) -> Self {
        Self { rebalance_delay, known: BTreeMap::new() }
    }

    /// Applies the current member list and returns the eligible members. Call on every change, and periodically.
    pub fn update(&mut self, uptime: Duration, members: &Members) -> StableMembers {
        self.record(uptime, members);
        for (id, guarded) in self.due(uptime) {
            if let Some(known) = self.known.get_mut(&id) {
                known.state = match known.state {
                    Presence::Dead { until, .. } if guarded => {
                        Presence::Dead { until: until + self.rebalance_delay * (MASS_FAILURE_FACTOR - 1), guarded }
                    }
                    _ => Presence::Gone { since: uptime },
                };
            }
        }
        // After a long gap between calls, the extended delay may have expired too.
        for known in self.known.values_mut() {
            if matches!(known.state, Presence::Dead { until, guarded: true } if until <= uptime) {
                known.state = Presence::Gone { since: uptime };
            }
        }
        let counting = self.known.iter().filter(|(_, known)| known.counts());
        counting
            .map(|(id, known)| StableMember { region: known.region.clone(), id: id.clone(), weight: known.weight })
            .collect()
    }

    fn record(&mut self, uptime: Duration, members: &Members) {
        let dead = Presence::Dead { until: uptime + self.rebalance_delay, guarded: false };
        for member in &members.0 {
            // Gateway nodes are never assigned partitions.
            if member.leaving || member.weight == 0 {
                self.known.remove(&member.id);
                continue;
            }
            let state = match self.known.get(&member.id).map(|known| known.state) {
                _ if member.alive => Presence::Alive,
                None | Some(Presence::Alive) => dead,
                Some(state) => state,
            };
            let known = TrackedMember { region: member.region.clone(), weight: member.weight, state };
            self.known.insert(member.id.clone(), known);
        }
        self.known.retain(|id, known| {
            let listed = members.get(id).is_some();
            if !listed && known.state == Presence::Alive {
                known.state = dead;
            }
            listed || known.counts() || self.rebalance_delay > Self::removed_for(uptime, known)
        });
    }

    /// The members due for removal, and whether the guard keeps them.
    fn due(&self, uptime: Duration) -> Vec<(NodeId, bool)> {
        let due = |known: &TrackedMember| matches!(known.state, Presence::Dead { until, .. } if until <= uptime);
        let due = self.known.iter().filter(|(_, known)| due(known));
        due.map(|(id, known)| {
            let fresh = matches!(known.state, Presence::Dead { guarded: false, .. });
            (id.clone(), fresh && self.too_many_dead(uptime, &known.region))
        })
        .collect()
    }

    fn too_many_dead(&self, uptime: Duration, region: &Region) -> bool {
        let mut dead = 0;
        let mut all = 0;
        for known in self.known.values().filter(|known| known.region == *region) {
            // A member removed longer ago no longer belongs to the region.
            if known.counts() || self.rebalance_delay > Self::removed_for(uptime, known) {
                all += 1;
                dead += usize::from(known.state != Presence::Alive);
            }
        }
        dead * 3 > all
    }

    /// Time since the member was removed from placement.
    fn removed_for(uptime: Duration, known: &TrackedMember) -> Duration {
        match known.state {
            Presence::Gone { since } => uptime.saturating_sub(since),
            _ => Duration::ZERO,
        }
    }
}
