//! Decides from the members' suspicions which nodes give up ownership.
//!
//! Invariants:
//! * The result depends on the member list alone, so nodes that agree on the list agree on the owners.
//! * No single node demotes another, and a node that seems to be slow itself is no witness about others.
//! * At most half of a region's holders are demoted, and at most half of its gateways.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::{Level, Member, NodeId, Region, Suspicion};

#[cfg(test)]
mod tests;

/// One node's report cannot tell a slow node from a slow link.
const MIN_WITNESSES: usize = 2;

/// The verdict that a node is persistently slower than its peers. It keeps its copies, but is asked last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demotion {
    /// The share of its partitions that the node does not own.
    pub level: Level,
    /// The nodes that suspect it, sorted by id. It is among them if it is starved of CPU.
    pub witnesses: Vec<NodeId>,
    /// The share of time for which the other witnesses found it late, from 0 to 100: the median of their reports.
    pub percent: u8,
}

/// The demotions of a cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Demotions {
    pub nodes: BTreeMap<NodeId, Demotion>,
    /// Regions in which every holder is an outlier to the cluster.
    pub slow_regions: BTreeSet<Region>,
}

impl Demotions {
    /// `members` must be sorted by id.
    pub(super) fn new(members: &[Member]) -> Self {
        let mut demotions = Self::default();
        let cluster = Electorate::new(members.iter());
        let in_cluster = cluster.outliers();
        let regions: BTreeSet<&Region> = members.iter().map(|member| &member.region).collect();
        for name in regions {
            let region = Electorate::new(members.iter().filter(|member| member.region == *name));
            let staying = || region.members.iter().copied().filter(|member| !member.leaving);
            let holders: Vec<&NodeId> =
                staying().filter(|member| !is_gateway(member)).map(|member| &member.id).collect();
            let gateways: Vec<&NodeId> =
                staying().filter(|member| is_gateway(member)).map(|member| &member.id).collect();

            let in_region = region.outliers();
            let mut verdicts = vec![&in_region];
            if !holders.is_empty() && holders.iter().all(|id| in_cluster.contains_key(id)) {
                // Moving ownership within the region would help nobody outside it.
                demotions.slow_regions.insert(name.clone());
            } else {
                verdicts.push(&in_cluster);
            }
            demotions.demote_up_to_half(&holders, &verdicts);
            demotions.demote_up_to_half(&gateways, &verdicts);
        }
        demotions
    }

    fn demote_up_to_half(&mut self, nodes: &[&NodeId], verdicts: &[&Outliers<'_>]) {
        let mut outliers = Vec::new();
        for &node in nodes {
            let highest =
                verdicts.iter().filter_map(|outliers| outliers.get(node)).min_by_key(|verdict| Reverse(verdict.level));
            outliers.extend(highest.map(|demotion| (node.clone(), demotion.clone())));
        }
        // Recovering nodes come last. Ordered by level, they would swap places at every step of their recovery.
        // The sort is stable, so ties go by id.
        outliers.sort_by_key(|(_, demotion)| demotion.level < Level::FULL);
        outliers.truncate(nodes.len() / 2);
        self.nodes.extend(outliers);
    }
}

type Outliers<'a> = BTreeMap<&'a NodeId, Demotion>;

/// The live nodes of a region, or of the cluster, which judge each other.
struct Electorate<'a> {
    /// Sorted by id.
    members: Vec<&'a Member>,
    holders: usize,
}

impl<'a> Electorate<'a> {
    fn new(members: impl Iterator<Item = &'a Member>) -> Self {
        let members: Vec<&Member> = members.filter(|member| member.alive).collect();
        let holders = members.iter().filter(|member| !is_gateway(member)).count();
        Self { members, holders }
    }

    fn get(&self, id: &NodeId) -> Option<&'a Member> {
        self.members.binary_search_by(|member| member.id.cmp(id)).ok().map(|at| self.members[at])
    }

    /// Returns the number of other nodes that have a link to `member`. Gateways have none to each other.
    fn links(&self, member: &Member) -> usize {
        if is_gateway(member) { self.holders } else { self.members.len() - 1 }
    }

    /// Returns the suspicions of `observer` that count.
    fn testimony(&self, observer: &'a Member) -> Vec<(&'a NodeId, Suspicion)> {
        if let Some(own) = observer.suspicions.get(&observer.id) {
            return vec![(&observer.id, *own)];
        }
        let is_linked = |id: &NodeId| self.get(id).is_some_and(|node| !is_gateway(node) || !is_gateway(observer));
        let suspects: Vec<_> = observer
            .suspicions
            .iter()
            .map(|(id, suspicion)| (id, *suspicion))
            .filter(|entry| is_linked(entry.0))
            .collect();
        let links = self.links(observer);
        // To a slow node, all others seem slow.
        let suspects_all = links >= 2 && suspects.len() == links;
        if suspects_all { Vec::new() } else { suspects }
    }

    fn outliers(&self) -> Outliers<'a> {
        let mut reports: BTreeMap<&NodeId, Vec<(&NodeId, Suspicion)>> = BTreeMap::new();
        for &observer in &self.members {
            for (suspect, suspicion) in self.testimony(observer) {
                reports.entry(suspect).or_default().push((&observer.id, suspicion));
            }
        }
        let accusers = |node: &NodeId| reports.get(node).map_or(0, Vec::len);
        let mut outliers = Outliers::new();
        for (&suspect, all) in &reports {
            // A witness that as many nodes suspect may be the slow one.
            let is_credible =
                |(witness, _): &(&NodeId, Suspicion)| *witness == suspect || accusers(witness) < all.len();
            let credible: Vec<_> = all.iter().copied().filter(is_credible).collect();
            outliers.extend(self.verdict(suspect, &credible).map(|demotion| (suspect, demotion)));
        }
        outliers
    }

    /// Returns a demotion at the highest level that a quorum of `reports` reaches.
    fn verdict(&self, suspect: &NodeId, reports: &[(&NodeId, Suspicion)]) -> Option<Demotion> {
        let quorum = self.links(self.get(suspect)?).div_ceil(2).max(MIN_WITNESSES);
        let mut levels: Vec<Level> = reports.iter().map(|(_, suspicion)| suspicion.level).collect();
        levels.sort_unstable_by_key(|level| Reverse(*level));
        let level = *levels.get(quorum - 1)?;

        let of_others = reports.iter().filter(|(witness, _)| *witness != suspect);
        let mut percents: Vec<u8> = of_others.map(|(_, suspicion)| suspicion.percent).collect();
        percents.sort_unstable();
        let percent = *percents.get(percents.len().saturating_sub(1) / 2)?;
        Some(Demotion { level, witnesses: reports.iter().map(|(witness, _)| (*witness).clone()).collect(), percent })
    }
}

fn is_gateway(member: &Member) -> bool {
    member.weight == 0
}
