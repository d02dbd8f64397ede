//! Assigns partitions to nodes, as a pure function of the stable membership.
//!
//! Each region has its own hash ring, so changes in one region never move data in another. A node has 128 × weight
//! virtual nodes. Partitions are spaced evenly and assigned in ascending order, each to the next R distinct nodes with
//! spare capacity ("Consistent Hashing with Bounded Loads", Mirrokni, Thorup, Zadimoghaddam 2016). A node's capacity is
//! 1.2 times its share of the copies.
//!
//! The bound increases data movement, because overflow spills to the next node. Even spacing reduces that: with hashed
//! positions, chance alone would fill some nodes. `cargo bench --bench placement` measures the balance and the movement.

use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher};
use std::iter::successors;

use hashring::{DefaultHashBuilder, HashRing};
use tidings_swarm::{Partition, PartitionCount};

use crate::{NodeId, Region, StableMember, StableMembers};

#[cfg(test)]
mod tests;

/// Virtual nodes of a node with weight 1.
const VIRTUAL_NODES: u32 = 128;

/// Maximum effective weight. Bounds the time to compute a placement.
pub(crate) const MAX_WEIGHT: u16 = 100;

/// A node's capacity relative to its fair share, as numerator and denominator.
const LOAD_FACTOR: (u64, u64) = (6, 5);

/// Identifies this algorithm in the fingerprint. Must change whenever the algorithm does.
const ALGORITHM: &[u8] = b"tidings placement 1";

/// The assignment of partitions to nodes in every region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    regions: Vec<RegionPlacement>,
    partitions: PartitionCount,
    fingerprint: u64,
}

/// The placement in one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RegionPlacement {
    pub(super) region: Region,
    /// Sorted by id.
    pub(super) nodes: Vec<NodeId>,
    /// Copies of each partition: R, or fewer if there are fewer nodes.
    copies: usize,
    /// Indexes into `nodes`, `copies` for each partition.
    table: Vec<u16>,
}

impl RegionPlacement {
    /// The nodes of a partition, as indexes; empty if there is no such partition.
    pub(super) fn row(&self, partition: Partition) -> &[u16] {
        let start = partition.index() * self.copies;
        self.table.get(start..start + self.copies).unwrap_or_default()
    }
}

impl Placement {
    /// Assigns `replicas` copies of each partition per region, or one per node in smaller regions.
    pub fn compute(stable: &StableMembers, partitions: PartitionCount, replicas: u8) -> Self {
        let regions = stable.as_slice().chunk_by(|a, b| a.region == b.region);
        let regions = regions.map(|members| place(members, partitions, replicas)).collect();
        Self { regions, partitions, fingerprint: fingerprint(stable, partitions, replicas) }
    }

    /// The regions that have members, sorted by name.
    #[cfg(test)]
    pub fn regions(&self) -> impl ExactSizeIterator<Item = &Region> {
        self.regions.iter().map(|placement| &placement.region)
    }

    /// Returns the distinct nodes of `region` that are assigned `partition`, primary first. Empty for an unknown region
    /// or partition.
    #[cfg(any(test, feature = "test-util"))]
    pub fn list(&self, region: &Region, partition: Partition) -> impl Iterator<Item = &NodeId> {
        let placement = self.region(region);
        placement
            .into_iter()
            .flat_map(move |placement| placement.row(partition).iter().map(|at| &placement.nodes[usize::from(*at)]))
    }

    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// Identifies this placement: nodes with equal members, partitions, copies and algorithm have equal fingerprints.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(super) fn region(&self, region: &Region) -> Option<&RegionPlacement> {
        self.regions.binary_search_by(|placement| placement.region.cmp(region)).ok().map(|at| &self.regions[at])
    }
}

/// A region's virtual nodes. Its keys are positions, so that a lookup can continue behind the node that it has found.
type Ring = HashRing<VirtualNode, BuildHasherDefault<Position>>;

struct VirtualNode {
    position: u64,
    node: u16,
}

impl Hash for VirtualNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.position.hash(state);
    }
}

/// Passes a `u64` through.
#[derive(Default)]
struct Position(u64);

impl Hasher for Position {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.try_into().map_or(0, u64::from_ne_bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// SipHash-2-4 with a fixed key, which need not be secret, as operators choose the names of nodes. It takes bytes,
/// because the output of `Hash` varies between platforms and Rust versions.
fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHashBuilder.build_hasher();
    hasher.write(bytes);
    hasher.finish()
}

/// Returns the position of a node's virtual node with this `number`.
fn position(id: &str, number: u32) -> u64 {
    hash(&[&number.to_le_bytes(), id.as_bytes()].concat())
}

/// Assigns all partitions within one region.
fn place(members: &[StableMember], partitions: PartitionCount, replicas: u8) -> RegionPlacement {
    let members = &members[..members.len().min(usize::from(u16::MAX))];
    let weights: Vec<u64> = members.iter().map(|member| u64::from(member.weight.min(MAX_WEIGHT))).collect();
    let copies = usize::from(replicas).min(weights.iter().filter(|weight| **weight > 0).count());
    let nodes = members.iter().map(|member| member.id.clone()).collect();
    let region = members[0].region.clone();
    if copies == 0 {
        return RegionPlacement { region, nodes, copies, table: Vec::new() };
    }

    let ring = ring(members);
    let mut table = Vec::with_capacity(usize::from(partitions.get()) * copies);
    let max_held = bounds(&weights, u64::from(partitions.get()), copies as u64);
    let max_owned = bounds(&weights, u64::from(partitions.get()), 1);
    let mut held = vec![0u64; members.len()];
    let mut owned = vec![0u64; members.len()];
    for partition in partitions.iter() {
        let place = ((u128::from(partition.0) << 64) / u128::from(partitions.get())) as u64;
        let at = table.len();
        // Near the end, every node with spare capacity may already be in the list. A second lap then takes full ones.
        let with_room = walk(&ring, place).filter(|node| held[usize::from(*node)] < max_held[usize::from(*node)]);
        for node in with_room.chain(walk(&ring, place)) {
            if !table[at..].contains(&node) {
                table.push(node);
            }
            if table.len() == at + copies {
                break;
            }
        }
        let list = &mut table[at..];
        for node in list.iter() {
            held[usize::from(*node)] += 1;
        }
        // Reordering the list moves no data, so primaries can be balanced too: the primary is the first node below its
        // bound, or the node that exceeds it least.
        let excess = |node: &u16| (owned[usize::from(*node)] + 1).saturating_sub(max_owned[usize::from(*node)]);
        let first = (0..copies).min_by_key(|at| excess(&list[*at])).unwrap_or_default();
        list[..=first].rotate_right(1);
        owned[usize::from(list[0])] += 1;
    }
    RegionPlacement { region, nodes, copies, table }
}

fn ring(members: &[StableMember]) -> Ring {
    let virtual_nodes = (0..).zip(members).flat_map(|(node, member)| {
        let count = u32::from(member.weight.min(MAX_WEIGHT)) * VIRTUAL_NODES;
        (0..count).map(move |number| VirtualNode { position: position(member.id.as_str(), number), node })
    });
    let mut ring = Ring::with_hasher(BuildHasherDefault::default());
    ring.batch_add(virtual_nodes.collect());
    ring
}

/// Returns the nodes of one lap around the ring, from the position `start`.
fn walk(ring: &Ring, start: u64) -> impl Iterator<Item = u16> {
    let lap = successors(ring.get(&start), |found| ring.get(&found.position.wrapping_add(1)));
    lap.take(ring.len()).map(|found| found.node)
}

/// Returns node capacities: [`LOAD_FACTOR`] times the weighted share of `copies` × `partitions`. A node whose share
/// exceeds one copy of every partition is capped there, and the other nodes divide the rest.
fn bounds(weights: &[u64], partitions: u64, copies: u64) -> Vec<u64> {
    let mut bounds = vec![partitions; weights.len()];
    let mut by_weight: Vec<usize> = (0..weights.len()).collect();
    by_weight.sort_by_key(|node| std::cmp::Reverse(weights[*node]));
    let mut copies = copies;
    let mut total = weights.iter().sum::<u64>();
    for node in by_weight {
        let weight = weights[node];
        if weight * copies >= total {
            copies = copies.saturating_sub(1);
            total -= weight;
        } else {
            bounds[node] =
                (LOAD_FACTOR.0 * partitions * copies * weight).div_ceil(LOAD_FACTOR.1 * total).min(partitions);
        }
    }
    bounds
}

fn fingerprint(stable: &StableMembers, partitions: PartitionCount, replicas: u8) -> u64 {
    let mut bytes = ALGORITHM.to_vec();
    bytes.extend_from_slice(&partitions.get().to_le_bytes());
    bytes.push(replicas);
    for member in stable.as_slice() {
        for name in [member.region.as_str(), member.id.as_str()] {
            bytes.extend_from_slice(&(name.len() as u64).to_le_bytes());
            bytes.extend_from_slice(name.as_bytes());
        }
        bytes.extend_from_slice(&member.weight.to_le_bytes());
    }
    hash(&bytes)
}
