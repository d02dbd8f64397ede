//! Resumable scan of a partition in keyed-hash [order](scan_order), used for sketches, chunks and snapshots.
//!
//! A swarm's position depends only on its info hash, and a peer's position within the swarm only on its key. A scan
//! therefore visits every record that exists throughout it exactly once, regardless of concurrent changes. Its only
//! state is a cursor, which the pulling node keeps.

use std::ops::RangeInclusive;
use std::time::Duration;

use tidings_cluster::rpc::{BUCKETS, RejectReason};
use tidings_common::clock::Now;
use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Layout, Partition, Record, Store, scan_order};

use crate::partition::{Partitions, StoredFamily, with_layout};

/// Quarters of the scan order. A bucket is one stripe of one quarter.
const QUARTERS: u32 = BUCKETS as u32 / 16;
/// Bits of the order below the quarter.
const QUARTER_SHIFT: u32 = 32 - QUARTERS.ilog2();
/// Target number of swarms per store lookup.
const SWARMS_PER_LOOKUP: u64 = 256;

/// Maximum records read per owner visit, which bounds the delay of announces.
pub const SCAN_STEP: usize = 2_048;

/// The owner of a partition has stopped or does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("local owner actor is unavailable")]
pub struct OwnerUnavailable;

impl From<OwnerUnavailable> for RejectReason {
    fn from(_: OwnerUnavailable) -> Self {
        Self::Overloaded
    }
}

/// This node's copy of a partition, as seen by one other node.
pub trait LocalCopy: Sync {
    fn partition(&self) -> Partition;

    /// Whether data residency restricts the records exchanged with the other node.
    fn shareable_only(&self) -> bool;

    /// Runs a closure on the partition's owner, with a timeout.
    fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, OwnerUnavailable>> + Send;

    fn now(&self) -> Now;

    fn pause(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Returns the scope of one scan step over the `buckets` bit mask.
    fn scope(&self, buckets: u64) -> ScanScope {
        ScanScope { partition: self.partition(), buckets, budget: SCAN_STEP, shareable_only: self.shareable_only() }
    }
}

/// A visitor that spans several owner visits.
pub(super) trait Reader: Visitor + Send + 'static {
    /// Called before each step.
    fn prepare(&mut self, _partitions: &Partitions, _now: Now) {}

    /// Whether to stop before the end of the scan.
    fn is_full(&self) -> bool {
        false
    }
}

/// Scans from `cursor` until `reader` is full. Returns it with the cursor to resume from, or `None` at the end.
pub(super) async fn read<R: Reader>(
    copy: &impl LocalCopy,
    scope: ScanScope,
    mut cursor: ScanCursor,
    mut reader: R,
) -> Result<(R, Option<ScanCursor>), OwnerUnavailable> {
    loop {
        let step = copy.visit(move |partitions, now| {
            reader.prepare(partitions, now);
            let next = cursor.scan(partitions, scope, &mut reader);
            (reader, next)
        });
        (reader, cursor) = match step.await? {
            (reader, Some(next)) if !reader.is_full() => (reader, next),
            done => return Ok(done),
        };
    }
}

/// The bucket of the swarm with this keyed hash.
pub fn bucket(hash: u64) -> usize {
    (hash >> (64 - BUCKETS.ilog2())) as usize
}

/// The position of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanCursor {
    layout: Layout,
    at: Position,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    Start,
    /// This swarm and all before it are done.
    After(InfoHash),
    /// Earlier swarms are done, as are this swarm's peers with a key hash below `from`. `completed` is captured when
    /// the scan enters the swarm, because a later count could include peers that were read before they completed.
    Inside {
        info_hash: InfoHash,
        from: u32,
        completed: u32,
    },
}

/// Filter and budget for one scan step.
#[derive(Clone, Copy, Debug)]
pub struct ScanScope {
    pub partition: Partition,
    /// Bitmask of the buckets to scan.
    pub buckets: u64,
    /// Maximum records to read. An empty swarm counts as one record.
    pub budget: usize,
    /// Excludes records that data residency confines to their region.
    pub shareable_only: bool,
}

/// A whole swarm, or one slice of a large swarm.
#[derive(Debug)]
pub struct ScannedSwarm<'a, F: AddressFamily> {
    /// The keyed hash of the info hash.
    pub hash: u64,
    pub info_hash: InfoHash,
    /// The swarm's completed count; `None` if more slices follow.
    pub completed: Option<u32>,
    /// Records of this slice, including expired records.
    pub records: &'a [Record<F>],
}

/// Receives the swarms of a scan.
pub trait Visitor {
    fn visit<F: AddressFamily>(&mut self, slice: ScannedSwarm<'_, F>);
}

/// Visitor adapter that filters out records confined to their region.
struct ResidencyFilter<'a, V>(&'a mut V);

impl<V: Visitor> Visitor for ResidencyFilter<'_, V> {
    fn visit<F: AddressFamily>(&mut self, slice: ScannedSwarm<'_, F>) {
        let records: Vec<_> = slice.records.iter().filter(|record| !record.stamp.is_region_local()).copied().collect();
        // The count includes peers that stay in their region.
        let completed = slice.completed.map(|_| 0);
        self.0.visit(ScannedSwarm { records: &records, completed, ..slice });
    }
}

impl ScanCursor {
    pub const START: Self = Self { layout: Layout::V4, at: Position::Start };

    /// Scans until the budget is exhausted. Returns the cursor to resume from, or `None` at the end.
    pub fn scan(self, partitions: &Partitions, scope: ScanScope, visitor: &mut impl Visitor) -> Option<Self> {
        if scope.shareable_only {
            return self.scan_all(partitions, scope, &mut ResidencyFilter(visitor));
        }
        self.scan_all(partitions, scope, visitor)
    }

    fn scan_all(self, partitions: &Partitions, scope: ScanScope, visitor: &mut impl Visitor) -> Option<Self> {
        let ScanScope { partition, buckets, budget, .. } = scope;
        let budget_total = budget.max(1);
        let mut left = budget_total;
        let mut at = self.at;
        for layout in Layout::ALL.into_iter().filter(|layout| *layout >= self.layout) {
            with_layout!(layout, F => {
                let mut pass = Pass { store: F::store(partitions), partition, buckets, budget_total, left };
                if let Some(at) = pass.scan(at, visitor) {
                    return Some(Self { layout, at });
                }
                left = pass.left;
            });
            at = Position::Start;
        }
        None
    }

    /// Encodes the cursor. The result is never empty.
    pub fn to_bytes(self) -> Vec<u8> {
        let tag = self.layout.key_len() as u8;
        match self.at {
            Position::Start => vec![tag],
            Position::After(info_hash) => [&[tag][..], &info_hash.0].concat(),
            Position::Inside { info_hash, from, completed } => {
                [&[tag][..], &info_hash.0, &from.to_le_bytes(), &completed.to_le_bytes()].concat()
            }
        }
    }

    /// Decodes a cursor; `None` if malformed. Empty input decodes to [`ScanCursor::START`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let Some((&tag, rest)) = bytes.split_first() else { return Some(Self::START) };
        let layout = Layout::ALL.into_iter().find(|layout| layout.key_len() == usize::from(tag))?;
        let Some((info_hash, rest)) = rest.split_first_chunk() else {
            return rest.is_empty().then_some(Self { layout, at: Position::Start });
        };
        let info_hash = InfoHash(*info_hash);
        let Some((from, rest)) = rest.split_first_chunk() else {
            return rest.is_empty().then_some(Self { layout, at: Position::After(info_hash) });
        };
        let from = u32::from_le_bytes(*from);
        let completed = u32::from_le_bytes(rest.try_into().ok()?);
        Some(Self { layout, at: Position::Inside { info_hash, from, completed } })
    }
}

/// The scan of one store.
struct Pass<'a, F: AddressFamily> {
    store: &'a Store<F>,
    partition: Partition,
    buckets: u64,
    /// The budget of the step.
    budget_total: usize,
    /// Remaining budget.
    left: usize,
}

impl<F: AddressFamily> Pass<'_, F> {
    fn scan(&mut self, at: Position, visitor: &mut impl Visitor) -> Option<Position> {
        let mut after = match at {
            Position::Start => None,
            Position::After(info_hash) => Some(info_hash),
            Position::Inside { info_hash, from, completed } => {
                if let Some(at) = self.slice(info_hash, from, completed, visitor) {
                    return Some(at);
                }
                Some(info_hash)
            }
        }
        .map(|info_hash| (scan_order(self.store.hash(&info_hash)), info_hash));
        let width = (SWARMS_PER_LOOKUP << 32) / (self.store.partition_len(self.partition) as u64).max(1);
        let mut next = Some(after.map_or(0, |(order, _)| order));
        while let Some(from) = next
            && let Some((range, stripes)) = next_range(self.buckets, from, width)
        {
            for (hash, info_hash) in self.store.swarms_between(self.partition, &range, stripes) {
                if after.is_some_and(|after| (scan_order(hash), info_hash) <= after) {
                    continue;
                }
                let Some((completed, records)) = self.store.swarm_of(hash, &info_hash) else { continue };
                // Defer a swarm that does not fit to the next step, which may be able to visit it whole.
                if records.len().max(1) > self.left && self.left < self.budget_total {
                    return Some(after.map_or(Position::Start, |(_, info_hash)| Position::After(info_hash)));
                }
                if records.len() > self.left {
                    if let Some(at) = self.slice(info_hash, 0, completed, visitor) {
                        return Some(at);
                    }
                } else {
                    self.left -= records.len().max(1);
                    visitor.visit(ScannedSwarm { hash, info_hash, completed: Some(completed), records });
                }
                after = Some((scan_order(hash), info_hash));
            }
            next = range.end().checked_add(1);
        }
        None
    }

    /// Visits the peers of a large swarm from `from` on, as many as fit, and returns where to continue.
    fn slice(
        &mut self,
        info_hash: InfoHash,
        from: u32,
        completed: u32,
        visitor: &mut impl Visitor,
    ) -> Option<Position> {
        let hash = self.store.hash(&info_hash);
        let (now_completed, records) = self.store.swarm_of(hash, &info_hash)?;
        // The swarm may have been removed and recreated.
        let completed = completed.min(now_completed);
        // Aim for three quarters of the budget, since key hashes are not perfectly uniform.
        let share = ((self.left.min(1 << 28) as u64) << 32) / 4 * 3;
        let mut width = (share / (records.len() as u64).max(1)).clamp(1, 1 << 32);
        loop {
            let end = u32::try_from(u64::from(from) + (width - 1)).unwrap_or(u32::MAX);
            let found = self.store.records_between(hash, &info_hash, &(from..=end));
            if found.len() <= self.left || end == from {
                let next = end.checked_add(1);
                let last = next.is_none().then_some(completed);
                self.left = self.left.saturating_sub(found.len().max(1));
                visitor.visit(ScannedSwarm { hash, info_hash, completed: last, records: &found });
                return next.map(|from| Position::Inside { info_hash, from, completed });
            }
            width = (width / 2).max(1);
        }
    }
}

/// Returns the next range of the scan order at or after `from`, and a bitmask of its selected stripes.
///
/// The range widens as fewer stripes are selected, to cover as many swarms as `width` does with all stripes.
fn next_range(buckets: u64, from: u32, width: u64) -> Option<(RangeInclusive<u32>, u16)> {
    let stripes = |quarter: u32| {
        let bucket = |stripe: u32| buckets >> (stripe * QUARTERS + quarter) & 1 == 1;
        (0..16).filter(|stripe| bucket(*stripe)).fold(0u16, |bits, stripe| bits | 1 << stripe)
    };
    let first = from >> QUARTER_SHIFT;
    let quarter = (first..QUARTERS).find(|quarter| stripes(*quarter) != 0)?;
    let stripes = stripes(quarter);
    let start = if quarter == first { from } else { quarter << QUARTER_SHIFT };
    let width = (width * 16 / u64::from(stripes.count_ones())).max(1);
    let end = (u64::from(start) + width).min(u64::from(quarter + 1) << QUARTER_SHIFT) - 1;
    Some((start..=u32::try_from(end).unwrap_or(u32::MAX), stripes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn info_hash() -> impl Strategy<Value = InfoHash> {
        any::<[u8; 20]>().prop_map(InfoHash)
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn cursor_round_trips(layout in 0..Layout::ALL.len(), info_hash in info_hash(), from: u32, completed: u32) {
            let layout = Layout::ALL[layout];
            for at in [Position::Start, Position::After(info_hash), Position::Inside { info_hash, from, completed }] {
                let cursor = ScanCursor { layout, at };
                prop_assert_eq!(ScanCursor::from_bytes(&cursor.to_bytes()), Some(cursor));
            }
        }

        #[test]
        fn cursor_decoding_is_canonical(
            bytes in prop::collection::vec(prop_oneof![Just(6u8), Just(18), any::<u8>()], 0..40),
        ) {
            if let Some(cursor) = ScanCursor::from_bytes(&bytes) {
                prop_assert!(bytes.is_empty() || cursor.to_bytes() == bytes);
            }
        }

        #[test]
        fn ranges_cover_exactly_selected_buckets(buckets: u64, width in 1u64 << 22..1 << 34, hash: u64) {
            let (mut next, mut found) = (Some(0), 0);
            while let Some(from) = next && let Some((range, stripes)) = next_range(buckets, from, width) {
                prop_assert!(*range.start() >= from && !range.is_empty());
                found += u32::from(range.contains(&scan_order(hash)) && stripes >> (hash >> 60) & 1 == 1);
                next = range.end().checked_add(1);
            }
            prop_assert_eq!(found, u32::from(buckets >> bucket(hash) & 1 == 1));
        }
    }
}
