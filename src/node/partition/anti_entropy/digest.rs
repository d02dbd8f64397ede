//! Partition digests: 512-byte summaries that locate the differences between two copies.
//!
//! The cluster-wide keyed hash maps each swarm to one of [`BUCKETS`] buckets. A bucket's value is a sum of 64-bit
//! hashes: one per record of either family (over swarm, peer and stamp) and one per completed count. Sums are
//! order-independent and can be computed incrementally. Ages are excluded, because copies of a record may differ in
//! age by up to a quarter of the peer TTL ([`Record::renewal_due`]).
//!
//! Only records stamped within a [`Window`] are included: newer records may still be in flight, and older records may
//! have expired on one side. Both nodes use the same absolute window, so clock skew is harmless as long as deltas
//! arrive within the window's lag.

use std::time::Duration;

pub(crate) use tidings_cluster::rpc::BUCKETS;
use tidings_common::clock::Now;
use tidings_common::faults;
use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Partition, Record, Second};

use crate::partition::Partitions;
use crate::partition::anti_entropy::scan::{ScanCursor, ScanScope, ScannedSwarm, Visitor, bucket};

/// Half-open range `from..to` of stamps included in a digest, in hybrid logical clock milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub from: u64,
    pub to: u64,
}

impl Window {
    /// Returns the window of stamps that, at `wall_millis`, are older than `lag` and younger than `peer_ttl - margin`.
    ///
    /// `lag` covers replication delay; `margin` covers copies that expire at different times. `peer_ttl` is in seconds.
    pub fn at(wall_millis: u64, peer_ttl: u16, lag: Duration, margin: Duration) -> Self {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let lag = if faults::DIGEST_UNSTABLE.is_on() { 0 } else { millis(lag) };
        let lifetime = (u64::from(peer_ttl) * 1_000).saturating_sub(millis(margin));
        Self { from: wall_millis.saturating_sub(lifetime), to: wall_millis.saturating_sub(lag) }
    }

    fn contains<F: AddressFamily>(&self, record: &Record<F>) -> bool {
        (self.from..self.to).contains(&record.stamp.time().millis())
    }
}

/// The value of each bucket.
pub type Digest = [u64; BUCKETS];

/// Incremental digest computation. Each step is one visit to the owner; the store may change between steps.
#[derive(Debug)]
pub struct DigestWalk {
    partition: Partition,
    cursor: Option<ScanCursor>,
    shareable_only: bool,
    sums: Sums,
}

#[derive(Debug)]
struct Sums {
    window: Window,
    digest: Digest,
    now: Second,
    ttl: u16,
    /// The large swarm in progress, if one of its earlier slices had a record in the window.
    partial_swarm: Option<InfoHash>,
}

impl DigestWalk {
    /// Maximum records and swarms per step; takes about half a millisecond.
    pub const STEP: usize = 2_048;

    pub fn new(partition: Partition, window: Window) -> Self {
        let sums = Sums { window, digest: [0; BUCKETS], now: Second::default(), ttl: 0, partial_swarm: None };
        Self { partition, cursor: Some(ScanCursor::START), shareable_only: false, sums }
    }

    /// If set, excludes records that data residency confines to their region.
    pub fn shareable_only(self, shareable_only: bool) -> Self {
        Self { shareable_only, ..self }
    }

    /// Adds up to `budget` records and swarms. Returns true after the last step.
    pub fn step(&mut self, partitions: &Partitions, now: Now, budget: usize) -> bool {
        self.sums.now = Second::new(now.uptime.as_secs());
        self.sums.ttl = partitions.v4.ttl();
        let (partition, shareable_only) = (self.partition, self.shareable_only);
        let scope = ScanScope { partition, buckets: u64::MAX, budget, shareable_only };
        self.cursor = self.cursor.take().and_then(|cursor| cursor.scan(partitions, scope, &mut self.sums));
        self.cursor.is_none()
    }

    /// The digest, complete after the last step.
    pub fn digest(&self) -> &Digest {
        &self.sums.digest
    }
}

impl Visitor for Sums {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { hash, info_hash, completed, records }: ScannedSwarm<'_, F>) {
        let swarm = mix(hash ^ F::FAMILY.stride() as u64);
        let (mut sum, mut any) = (0u64, self.partial_swarm == Some(info_hash));
        for record in records {
            if self.window.contains(record) && !record.expired(self.now, self.ttl) {
                sum = sum.wrapping_add(value(swarm, record.key.as_ref(), record.stamp.to_bits()));
                any = true;
            }
        }
        match completed {
            Some(completed) if any && completed > 0 => sum = sum.wrapping_add(value(swarm, &[], completed.into())),
            _ => {}
        }
        self.partial_swarm = (any && completed.is_none()).then_some(info_hash);
        self.digest[bucket(hash)] = self.digest[bucket(hash)].wrapping_add(sum);
    }
}

/// Hashes one record. Clients choose keys but cannot force collisions, because the swarm's keyed hash is secret.
fn value(swarm: u64, key: &[u8], last: u64) -> u64 {
    let mut value = swarm;
    for part in key.chunks(8) {
        let mut bytes = [0; 8];
        bytes[..part.len()].copy_from_slice(part);
        value = mix(value ^ u64::from_le_bytes(bytes));
    }
    mix(value.wrapping_add(last))
}

/// The finalizer of MurmurHash3 with the constants of Stafford's variant 13.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings_protocol::Event;
    use tidings_swarm::{Partition, PartitionCount};

    use super::*;
    use crate::partition::testing::*;

    fn window(node: &Node) -> Window {
        Window::at(node.now.wall_millis, TTL, Duration::from_secs(3), Duration::from_secs(60))
    }

    fn differing(a: &[u64], b: &[u64]) -> usize {
        a.iter().zip(b).filter(|(a, b)| a != b).count()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn digest_is_independent_of_step_size(
            announces in prop::collection::vec((any::<bool>(), 0u32..20, 0u32..300, any::<bool>()), 1..600),
            budget in 1usize..80,
        ) {
            let mut node = Node::new(PartitionCount::new(2), 5, WALL);
            for (v6, swarm, number, seeder) in announces {
                node.announce(v6, if number > 100 { 0 } else { swarm }, number, Event::None, seeder);
                node.advance(20);
            }
            node.advance(5_000);
            for partition in 0..2 {
                let whole = node.digest(Partition(partition), window(&node), usize::MAX);
                prop_assert_eq!(&node.digest(Partition(partition), window(&node), budget), &whole);
            }
        }
    }

    #[test]
    fn difference_affects_exactly_one_bucket() {
        let (mut a, mut b) =
            (Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 60_000, WALL));
        for number in 0..2_000u32 {
            let delta = a.announce(number % 2 == 0, number % 70, number, Event::Started, number % 3 == 0).unwrap();
            b.merge_deltas(&delta, 0);
        }
        [&mut a, &mut b].into_iter().for_each(|node| node.advance(5_000));
        let equal = |a: &Node, b: &Node| {
            differing(&a.digest(Partition(0), window(a), 100), &b.digest(Partition(0), window(a), 100))
        };
        assert_eq!(equal(&a, &b), 0);
        let set = a.digest(Partition(0), window(&a), 100).iter().filter(|value| **value != 0).count();
        assert!(set > 35, "70 swarms occupy only {set} buckets");
        // A role change, tombstone, new peer or new stamp changes the digest once it is older than the lag.
        let steps: [(u32, Event, bool); 4] = [
            (1, Event::None, true),
            (2, Event::Stopped, false),
            (9_000, Event::None, false),
            (4, Event::Started, false),
        ];
        for (number, event, seeder) in steps {
            let delta = a.announce(number % 2 == 0, number % 70, number, event, seeder).unwrap();
            let before = a.now;
            [&mut a, &mut b].into_iter().for_each(|node| node.advance(5_000));
            assert_eq!(equal(&a, &b), 1, "{number}");
            b.merge_deltas(&delta, (a.now.uptime - before.uptime).as_secs() as u32);
            assert_eq!(equal(&a, &b), 0, "{number}");
        }
        // So does a completed count.
        let swarm = info_hash(1);
        b.partitions.v4.merge_completed(&swarm, 1_000);
        assert_eq!(equal(&a, &b), 1);
    }

    #[test]
    fn excludes_recent_and_expiring_records() {
        let (mut a, b) = (Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 5, WALL));
        a.announce(false, 0, 1, Event::Started, false);
        let compare = |a: &Node, wall| {
            let window = Window::at(wall, TTL, Duration::from_secs(3), Duration::from_secs(60));
            differing(&a.digest(Partition(0), window, 100), &b.digest(Partition(0), window, 100))
        };
        for (seconds, expected) in [(0, 0), (3, 0), (4, 1), (2_639, 1), (2_640, 1), (2_641, 0), (2_700, 0)] {
            assert_eq!(compare(&a, WALL + seconds * 1_000), expected, "after {seconds} s on the remote clock");
        }
        a.advance(2_701_000);
        assert_eq!(compare(&a, WALL + 5_000), 0, "expired records must be excluded from every window");
    }

    #[test]
    fn unreplicated_renewal_keeps_digests_equal() {
        let (mut a, mut b) = (Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 5, WALL));
        let mut quiet = 0;
        for _ in 0..40 {
            if let Some(delta) = a.announce(false, 0, 1, Event::None, false) {
                b.merge_deltas(&delta, 0);
            } else {
                quiet += 1;
            }
            [&mut a, &mut b].into_iter().for_each(|node| node.advance(60_000));
            assert_eq!(a.digest(Partition(0), window(&a), 9), b.digest(Partition(0), window(&a), 9));
            assert_ne!(a.digest(Partition(0), window(&a), 9), [0; BUCKETS]);
        }
        assert!(quiet > 30);
    }
}
