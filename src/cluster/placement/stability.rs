//! Which members count for placement. It changes slowly: a member that is briefly away keeps its place.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Members, NodeId, Region};

#[cfg(test)]
mod tests;

/// How many times `stable_after` dead members are kept if too many of a region died at once.
const GUARDED: u32 = 3;

/// One node that counts for placement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StableMember {
    pub region: Region,
    pub id: NodeId,
    /// Its share of the partitions, relative to the other nodes of its region.
    pub weight: u16,
}

/// All nodes that count for placement, sorted by region and then by id. Equal sets give equal placements.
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

/// Decides which members count for placement: those that are alive, and those that died less than `stable_after` ago.
///
/// - A member that leaves is removed at once. A restart within `stable_after` changes nothing.
/// - Time counts from when this node noticed. A member that it has never seen alive counts as noticed when first heard of.
/// - A member that is no longer listed counts as dead.
/// - **Guard**: if more than a third of a region's members are dead or were removed within the last `stable_after`, a
///   member that is due for removal stays for another 2 × `stable_after`. Most likely this node is cut off, or a whole
///   rack is down and will be back; moving a third of the data onto the rest would do more harm than one copy fewer.
///   After 3 × `stable_after` from its death it is removed in any case. In a region of two the guard always holds, but
///   there is nothing to move there anyway.
#[derive(Debug)]
pub struct StableMembership {
    stable_after: Duration,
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
    /// No longer counts, but is remembered, so that it does not count as newly dead.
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
    /// Starts without members; dead ones stay for `stable_after`.
    pub fn new(stable_after: Duration) -> Self {
        Self { stable_after, known: BTreeMap::new() }
    }

    /// Records the members as they are at this uptime, and returns those that count for placement. Called when the
    /// members change, and periodically.
    pub fn update(&mut self, uptime: Duration, members: &Members) -> StableMembers {
        self.record(uptime, members);
        for (id, guarded) in self.due(uptime) {
            if let Some(known) = self.known.get_mut(&id) {
                known.state = match known.state {
                    Presence::Dead { until, .. } if guarded => {
                        Presence::Dead { until: until + self.stable_after * (GUARDED - 1), guarded }
                    }
                    _ => Presence::Gone { since: uptime },
                };
            }
        }
        // If this was not called for long, the guard's time may be over as well.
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
        let dead = Presence::Dead { until: uptime + self.stable_after, guarded: false };
        for member in &members.0 {
            // An edge node holds nothing.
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
            listed || known.counts() || self.stable_after > Self::removed_for(uptime, known)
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
        let (mut dead, mut all) = (0, 0);
        for known in self.known.values().filter(|known| known.region == *region) {
            // A member removed longer ago no longer belongs to the region.
            if known.counts() || self.stable_after > Self::removed_for(uptime, known) {
                all += 1;
                dead += usize::from(known.state != Presence::Alive);
            }
        }
        dead * 3 > all
    }

    /// How long ago the member was removed from placement.
    fn removed_for(uptime: Duration, known: &TrackedMember) -> Duration {
        match known.state {
            Presence::Gone { since } => uptime.saturating_sub(since),
            _ => Duration::ZERO,
        }
    }
}
