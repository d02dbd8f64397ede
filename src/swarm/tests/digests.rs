//! Incremental digests. The model-based tests also verify them after every step.

use super::*;

const PARTITIONS: PartitionCount = PartitionCount::new(4);

fn recompute<F: AddressFamily>(store: &Store<F>, partition: Partition) -> Digest {
    let mut digest = Digest::default();
    for (hash, info_hash) in store.swarms_between(partition, &(0..=u32::MAX), u16::MAX) {
        let (completed, records) = store.swarm_of(hash, &info_hash).unwrap();
        digest.update_completed::<F>(hash, 0, completed);
        for record in records {
            digest.insert(hash, record);
        }
    }
    digest
}

/// Scrubs all digests and returns whether any was corrupt.
pub(super) fn scrub<F: AddressFamily>(store: &mut Store<F>) -> bool {
    let is_corrupt = |partition: &Partition| {
        let recomputed = recompute(store, *partition);
        let digest = store.digest_mut(*partition).unwrap();
        digest.begin_scrub();
        digest.finish_scrub(&recomputed)
    };
    PARTITIONS.iter().filter(is_corrupt).count() > 0
}

fn partition_of(swarm: u32) -> Partition {
    PARTITIONS.partition(keyed_hash().info_hash(&info_hash(swarm)))
}

#[test]
fn scrub_repairs_corruption_and_keeps_concurrent_writes() {
    let mut tracker = Tracker::<V4>::new();
    let partition = partition_of(0);
    for number in 0..10 {
        tracker.now += 10;
        tracker.leecher(0, number);
    }
    let digest = tracker.store.digest_mut(partition).unwrap();
    digest.insert(1, &tracker.change.unwrap());
    digest.begin_scrub();
    let recomputed = recompute(&tracker.store, partition);
    tracker.now += 10;
    tracker.seeder(0, 3);
    tracker.stop(0, 4);
    assert!(tracker.store.digest_mut(partition).unwrap().finish_scrub(&recomputed));
    assert!(!scrub(&mut tracker.store));
}

#[test]
fn follow_dropped_partitions_and_clearing() {
    let mut tracker = Tracker::<V6>::new();
    for number in 0..20_000 {
        tracker.leecher(number % 2 * (number % 50), number);
    }
    tracker.seeder(0, 0);
    while !tracker.store.drop_partition_step(partition_of(0), 3) {
        assert!(!scrub(&mut tracker.store));
    }
    assert!(!scrub(&mut tracker.store));
    tracker.store.clear();
    assert!(!scrub(&mut tracker.store));
}

#[test]
fn separate_region_local_records() {
    let mut tracker = Tracker::<V4>::new();
    tracker.leecher(0, 1);
    tracker.store.keep_in_region();
    tracker.leecher(0, 2);
    let digest = tracker.store.digest(partition_of(0)).unwrap();
    assert_eq!([true, false].map(|shareable_only| digest.records(0..u64::MAX, shareable_only).count()), [1, 2]);
}
