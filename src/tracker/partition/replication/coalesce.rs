//! Removes queued deltas that a later delta of the same peer supersedes.

use std::collections::HashMap;
use std::hash::BuildHasher;

use tidings_swarm::{AddressFamily, Record, Second, Stamp};

use crate::partition::record_codec::{self, AgedRecord, RecordBatch, SwarmRecords};
use crate::partition::with_layout;

/// Maximum peers tracked in one pass, which takes 17 MiB. Further peers keep all their deltas.
const MAX_PEERS: usize = 900_000;

/// Filters the batches of a backlog, from the newest to the oldest.
pub(super) struct Coalescer {
    /// Indexed by a keyed 64-bit hash of the peer. A collision loses one delta, which anti-entropy repairs.
    latest: HashMap<u64, Stamp>,
}

impl Coalescer {
    /// Allocates for `records` up front, because rehashing would block the queue.
    pub(super) fn new(records: usize) -> Self {
        Self { latest: HashMap::with_capacity(records.min(MAX_PEERS)) }
    }

    /// Returns the records of `batch` that are not superseded by one seen earlier with the same `forward` flag.
    pub(super) fn filter(&mut self, batch: &[u8], forward: bool) -> RecordBatch {
        let mut kept = RecordBatch::default();
        for swarm in record_codec::swarms(batch).map_while(Result::ok) {
            with_layout!(swarm.layout, F => self.filter_swarm::<F>(&swarm, forward, &mut kept));
        }
        kept
    }

    fn filter_swarm<F: AddressFamily>(&mut self, swarm: &SwarmRecords<'_>, forward: bool, kept: &mut RecordBatch) {
        // Any reference time preserves the ages.
        let now = Second::new(0);
        for AgedRecord { stamp, age, key } in swarm.records::<F>() {
            let peer = self.latest.hasher().hash_one((swarm.info_hash.0, key.as_ref(), forward));
            if let Some(latest) = self.latest.get_mut(&peer) {
                // The receiver counts a completion when it first sees the flag, so both sides of that change must survive.
                if *latest > stamp && latest.counted() == stamp.counted() {
                    continue;
                }
                *latest = stamp.max(*latest);
            } else if self.latest.len() < MAX_PEERS {
                self.latest.insert(peer, stamp);
            }
            kept.push_one(&swarm.info_hash, &Record::<F> { stamp, seen: now.minus(age), key }, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings_protocol::InfoHash;
    use tidings_swarm::V6;
    use tidings_swarm::{HlcTime, Role};

    use super::*;

    fn delta(swarm: u8, peer: u8, millis: u64, counted: bool) -> Vec<u8> {
        let stamp = Stamp::new(HlcTime::from_millis(millis), Role::Seeder, counted);
        let record = Record::<V6> { stamp, seen: Second::new(3), key: [peer; 18] };
        let mut batch = RecordBatch::default();
        batch.push_one(&InfoHash([swarm; 20]), &record, Second::new(10));
        batch.into_bytes()
    }

    #[test]
    fn removes_only_superseded_deltas() {
        for (case, counted, later, is_kept) in [
            ("superseded", false, delta(1, 1, 6, false), false),
            ("completion carried on", true, delta(1, 1, 6, true), false),
            ("completion not carried on", true, delta(1, 1, 6, false), true),
            ("before the completion", false, delta(1, 1, 6, true), true),
            ("queued out of order", false, delta(1, 1, 4, false), true),
            ("same stamp", false, delta(1, 1, 5, false), true),
            ("other peer", false, delta(1, 2, 6, false), true),
            ("other swarm", false, delta(2, 1, 6, false), true),
        ] {
            let mut coalescer = Coalescer::new(2);
            let earlier = delta(1, 1, 5, counted);
            assert_eq!(coalescer.filter(&later, true).bytes(), later, "{case}");
            let expected = if is_kept { &earlier[..] } else { &[] };
            assert_eq!(coalescer.filter(&earlier, true).bytes(), expected, "{case}");
        }
    }
}
