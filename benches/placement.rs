//! Placement balance, data movement on join and leave, and computation time. Prints a Markdown table with the mean and
//! the worst case over many sets of node names.

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use tidings_cluster::{Member, Members, NodeId, Placement, Region, RoutingTable, StableMember, StableMembers};
use tidings_swarm::{Partition, PartitionCount};

const REPLICAS: u8 = 2;
const REGIONS: [&str; 3] = ["ap", "eu", "us"];
/// Nodes per region, partitions and number of name sets.
const SIZES: [(usize, u16, u32); 8] = [
    (3, 256, 400),
    (10, 256, 400),
    (10, 1024, 400),
    (30, 1024, 100),
    (30, 4096, 100),
    (100, 4096, 100),
    (100, 8192, 100),
    (100, 16384, 100),
];

/// SplitMix64.
fn random(seed: u64) -> u64 {
    let z = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Samples, displayed as mean and maximum.
#[derive(Default)]
struct Samples(Vec<f64>);

impl Samples {
    fn show(&self) -> String {
        let mean = self.0.iter().sum::<f64>() / self.0.len() as f64;
        format!("{mean:.2}, {:.2}", self.0.iter().copied().fold(0.0, f64::max))
    }
}

/// Returns the nodes of a region. Even sets use sequential names, as operators do; odd sets use random names.
fn ring(set: u32, region: &str, nodes: usize) -> StableMembers {
    let name = |number: usize| match set % 2 {
        0 => format!("{region}-{set}-{number}"),
        _ => format!("{region}-{:016x}", random(u64::from(set) << 32 | number as u64)),
    };
    let member = |number| StableMember { region: region.into(), id: NodeId::from(name(number).as_str()), weight: 1 };
    (0..nodes).map(member).collect()
}

/// Ratio of maximum to mean node load, counting the first `copies` copies of each partition.
fn imbalance(placement: &Placement, region: &Region, ring: &StableMembers, copies: usize) -> f64 {
    let mut counts = vec![0usize; ring.as_slice().len()];
    for partition in placement.partitions().iter() {
        for id in placement.list(region, partition).take(copies) {
            counts[ring.as_slice().partition_point(|member| member.id < *id)] += 1;
        }
    }
    let total: usize = counts.iter().sum();
    counts.iter().copied().fold(0, usize::max) as f64 * counts.len() as f64 / total as f64
}

/// Fraction of all copies that moved to another node.
fn moved(before: &Placement, after: &Placement, region: &Region) -> f64 {
    let mut all = 0u32;
    let mut new = 0u32;
    for partition in after.partitions().iter() {
        for id in after.list(region, partition) {
            all += 1;
            new += u32::from(before.list(region, partition).all(|other| other != id));
        }
    }
    f64::from(new) / f64::from(all)
}

fn timed<T>(run: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = black_box(run());
    (start.elapsed(), result)
}

/// Build time and size in bytes of a routing table for three fully rebalanced regions.
fn table(nodes: usize, partitions: u16) -> (Duration, usize) {
    let ring: StableMembers =
        REGIONS.into_iter().flat_map(|region| ring(0, region, nodes).as_slice().to_vec()).collect();
    let placement = Placement::compute(&ring, PartitionCount::new(partitions), REPLICAS);
    let member = |member: &StableMember| Member {
        id: member.id.clone(),
        region: member.region.clone(),
        incarnation: 1,
        link: ([127, 0, 0, 1], 7000).into(),
        weight: member.weight,
        replicate: Default::default(),
        leaving: false,
        stopping: false,
        held: (0..partitions)
            .filter(|at| placement.list(&member.region, Partition(*at)).any(|id| *id == member.id))
            .map(Partition)
            .collect(),
        terms: Default::default(),
        alive: true,
    };
    let mut members = Members(ring.as_slice().iter().map(member).collect());
    members.0.sort_by(|a, b| a.id.cmp(&b.id));
    let me = members.0[0].id.clone();
    let mut times: Vec<_> = (0..9)
        .map(|_| timed(|| RoutingTable::build(&me, &members, &placement, PartitionCount::new(partitions))))
        .collect();
    times.sort_by_key(|(time, _)| *time);
    let (time, table) = &times[0];
    (*time, table.size())
}

fn row(nodes: usize, partitions: u16, sets: u32) {
    let region = Region::from("eu");
    let [mut copies, mut owned, mut join, mut leave] = [const { Samples(Vec::new()) }; 4];
    let mut times = Vec::new();
    for set in 0..sets {
        let before = ring(set, "eu", nodes);
        let after = ring(set, "eu", nodes + 1);
        let (time, assigned) = timed(|| Placement::compute(&before, PartitionCount::new(partitions), REPLICAS));
        times.push(time);
        let joined = Placement::compute(&after, PartitionCount::new(partitions), REPLICAS);
        copies.0.push(imbalance(&assigned, &region, &before, usize::from(REPLICAS)));
        owned.0.push(imbalance(&assigned, &region, &before, 1));
        join.0.push(moved(&assigned, &joined, &region) * (nodes + 1) as f64);
        // The node that joined leaves again.
        leave.0.push(moved(&joined, &assigned, &region) * (nodes + 1) as f64);
    }
    times.sort();
    let [copies, owned, join, leave] = [copies, owned, join, leave].map(|samples| samples.show());
    let compute = times[0].as_secs_f64() * 1e3;
    let (build, size) = table(nodes, partitions);
    println!(
        "| {nodes} | {partitions} | {copies} | {owned} | {join} | {leave} | {compute:.2} ms | {:.2} ms | {} KiB |",
        build.as_secs_f64() * 1e3,
        size.div_ceil(1024)
    );
}

fn main() {
    println!("| Nodes | Partitions | Copies | Ownerships | Join | Leave | Placement | Routing table | Table size |");
    println!("| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
    for (nodes, partitions, sets) in SIZES {
        row(nodes, partitions, sets);
    }
}
