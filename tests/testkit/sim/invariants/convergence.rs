//! Convergence: after the faults end, all copies of a partition have equal records, counts and digests, and each
//! partition is held by exactly its assigned nodes.
//!
//! Copies of a record may differ in age by a quarter of the TTL, so a record older than three quarters may have expired
//! in only some copies. Such records and the counts of their swarms are not compared.

use std::collections::BTreeMap;

use tidings_api::MemberState;
use tidings_swarm::{Partition, Role};

use crate::sim::World;
use crate::sim::dump::{Dump, PartitionCopy};
use crate::sim::plan::TTL;

pub const NAME: &str = "convergence";
const MAX_COMPARED_AGE: u16 = TTL * 3 / 4 - 3;

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    for (node, dump) in dumps {
        let ups = dump.status.members.iter().filter(|member| member.state == MemberState::Up).count();
        if ups != dumps.len() {
            world.violated(NAME, format!("n{node} sees {ups} of {} nodes: {:?}", dumps.len(), dump.status.members));
        }
        if dump.held != dump.assigned {
            world.violated(NAME, format!("n{node} holds {:?} but is assigned {:?}", dump.held, dump.assigned));
        }
    }
    for partition in 0..world.plan.partitions {
        let holders: Vec<_> = dumps.iter().filter(|(_, dump)| dump.held.contains(Partition(partition))).collect();
        let Some(((first, dump), others)) = holders.split_first() else {
            world.violated(NAME, format!("no node holds partition {partition}"));
            continue;
        };
        let copy = &dump.copies[&partition];
        for (node, other) in others {
            let other = &other.copies[&partition];
            world.checked(NAME);
            let differs = [differ(copy, other), differ(other, copy)].concat();
            if !differs.is_empty() {
                world.violated(NAME, format!("partition {partition} on n{first} and n{node}: {}", differs.join("; ")));
            } else if copy.digest != other.digest || copy.completed != other.completed {
                let completed = [&copy.completed, &other.completed];
                let message =
                    format!("the digests of partition {partition} on n{first} and n{node} differ: {completed:?}");
                world.violated(NAME, message);
            }
        }
    }
}

/// Describes the records and counts of `one` that are missing or different in `other`.
fn differ(one: &PartitionCopy, other: &PartitionCopy) -> Vec<String> {
    let mut differs = Vec::new();
    for ((info_hash, peer), held) in one.records.iter().filter(|(_, held)| held.age < MAX_COMPARED_AGE) {
        let theirs = other.records.get(&(*info_hash, *peer));
        if theirs.is_none_or(|theirs| theirs.stamp != held.stamp) {
            let ago = |held: &crate::sim::dump::StoredRecord| {
                format!(
                    "{:?} {} s old, stamped {}",
                    held.role,
                    held.age,
                    held.stamp.time().millis().cast_signed() - crate::sim::EPOCH.cast_signed()
                )
            };
            let theirs = theirs.map_or("missing".to_owned(), ago);
            differs.push(format!("{peer:?} is {} here, {theirs} there", ago(held)));
        }
    }
    for ((info_hash, v6), counts) in &one.counts {
        let old = |copy: &PartitionCopy| {
            let of = copy.records.iter().filter(|((of, _), _)| of == info_hash);
            let living: Vec<_> = of.filter(|(_, held)| held.role != Role::Stopped).collect();
            living.is_empty() || living.iter().any(|(_, held)| held.age >= MAX_COMPARED_AGE)
        };
        if !old(one) && !old(other) && other.counts.get(&(*info_hash, *v6)) != Some(counts) {
            differs.push(format!("{counts:?} here, {:?} there", other.counts.get(&(*info_hash, *v6))));
        }
    }
    differs
}
