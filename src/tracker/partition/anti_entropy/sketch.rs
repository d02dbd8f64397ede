//! Set reconciliation with invertible Bloom lookup tables (Eppstein et al., "What's the Difference?", SIGCOMM 2011).
//!
//! Each record and completed count is reduced to a 64-bit fingerprint, which is added to four cells of a table.
//! Subtracting the tables of two copies cancels everything they share, so a table needs room only for the difference.

use std::collections::BTreeSet;

use tidings_cluster::rpc::Selection;
use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Second, item_id, mix};

use super::scan::{self, LocalCopy, OwnerUnavailable, Reader, ScanCursor, ScannedSwarm, Visitor};
use crate::partition::Partitions;

/// Maximum number of differences per sketch.
pub const MAX_CAPACITY: usize = 40_000;

/// Cells per fingerprint, each in its own part of the table.
const HASHES: usize = 4;

/// Encoded size of a cell.
const CELL_BYTES: usize = 12;

/// Low bits of [`Cell::check`], which count the fingerprints in the cell.
const COUNT_BITS: u32 = 12;

/// Low bits of a fingerprint, which depend on the stamp or count. The others identify the item, so that the source
/// still finds an item that has changed since it was sketched.
const VERSION_BITS: u32 = 24;

/// Wrapping sums of fingerprints and of their check values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cell {
    sum: u64,
    check: u32,
}

impl Cell {
    fn of(fingerprint: u64) -> Self {
        Self { sum: fingerprint, check: (mix(!fingerprint) as u32) << COUNT_BITS | 1 }
    }

    fn negated(self) -> Self {
        Self { sum: self.sum.wrapping_neg(), check: self.check.wrapping_neg() }
    }
}

/// An invertible Bloom lookup table of fingerprints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sketch(Vec<Cell>);

/// The content of a sketch.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// Fingerprints inserted after [`Sketch::negate`] but not before.
    pub added: Vec<u64>,
    /// Number of fingerprints inserted only before.
    pub removed: usize,
}

impl Sketch {
    /// Creates a sketch that can most likely decode `differences` items, up to [`MAX_CAPACITY`].
    pub fn with_capacity(differences: usize) -> Self {
        Self(vec![Cell::default(); Self::cells(differences)])
    }

    /// Large tables need 1.3 cells per item, and small ones more.
    fn cells(differences: usize) -> usize {
        (differences.min(MAX_CAPACITY) * 3 / 2 + 48).next_multiple_of(HASHES)
    }

    /// Encodes the cells, 12 little-endian bytes each.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|cell| cell.sum.to_le_bytes().into_iter().chain(cell.check.to_le_bytes())).collect()
    }

    /// Parses the output of [`Sketch::to_bytes`]; `None` if its length is invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let cells = bytes.len() / CELL_BYTES;
        if !bytes.len().is_multiple_of(CELL_BYTES * HASHES) || !(1..=Self::cells(MAX_CAPACITY)).contains(&cells) {
            return None;
        }
        let cell = |bytes: &[u8]| {
            Some(Cell {
                sum: u64::from_le_bytes(*bytes.first_chunk()?),
                check: u32::from_le_bytes(*bytes.last_chunk()?),
            })
        };
        bytes.chunks(CELL_BYTES).map(cell).collect::<Option<_>>().map(Self)
    }

    /// Negates the content, so that inserting another set yields the difference.
    pub fn negate(&mut self) {
        for cell in self.0.iter_mut() {
            *cell = cell.negated();
        }
    }

    pub fn insert(&mut self, fingerprint: u64) {
        self.add(self.positions(fingerprint), Cell::of(fingerprint));
    }

    /// Lists the content by repeatedly removing fingerprints that are alone in a cell.
    ///
    /// # Errors
    /// Returns the estimated number of items if there are too many to decode.
    pub fn decode(mut self) -> Result<Decoded, usize> {
        let estimate = self.estimate();
        let mut decoded = Decoded::default();
        let mut candidates = Vec::from_iter(0..self.0.len());
        // Each item empties a cell for good, unless the table is invalid.
        while decoded.added.len() + decoded.removed < self.0.len()
            && let Some(at) = candidates.pop()
        {
            let cell = self.0[at];
            let Some(pure) = [cell, cell.negated()].into_iter().find(|signed| *signed == Cell::of(signed.sum)) else {
                continue;
            };
            let positions = self.positions(pure.sum);
            if !positions.contains(&at) {
                continue;
            }
            if pure == cell {
                decoded.added.push(pure.sum);
            } else {
                decoded.removed += 1;
            }
            self.add(positions, cell.negated());
            candidates.extend(positions);
        }
        if self.0.iter().all(|cell| *cell == Cell::default()) { Ok(decoded) } else { Err(estimate) }
    }

    /// Estimates the number of items from the variance of the cell counts, which equals the items per cell. Taking
    /// differences of neighbours removes the mean, and with it any overflow of the counts.
    fn estimate(&self) -> usize {
        let shift = u32::BITS - COUNT_BITS;
        let step = |pair: &[Cell]| (pair[0].check.wrapping_sub(pair[1].check) << shift).cast_signed() >> shift;
        let squares: u64 = self.0.windows(2).map(|pair| u64::from(step(pair).unsigned_abs()).pow(2)).sum();
        usize::try_from(squares / (2 * HASHES as u64)).unwrap_or(usize::MAX)
    }

    fn positions(&self, fingerprint: u64) -> [usize; HASHES] {
        let hash = mix(fingerprint);
        let part = self.0.len() / HASHES;
        std::array::from_fn(|at| at * part + ((usize::from((hash >> (16 * at)) as u16) * part) >> 16))
    }

    fn add(&mut self, positions: [usize; HASHES], change: Cell) {
        for at in positions {
            let Cell { sum, check } = self.0[at];
            self.0[at] = Cell { sum: sum.wrapping_add(change.sum), check: check.wrapping_add(change.check) };
        }
    }
}

fn fingerprint<F: AddressFamily>(salt: u64, swarm: u64, key: Option<&F::Key>, version: u64) -> u64 {
    let id = item_id::<F>(swarm ^ salt, key);
    id >> VERSION_BITS << VERSION_BITS | mix(id.wrapping_add(version)) >> (u64::BITS - VERSION_BITS)
}

/// The items of which a puller lacks the source's version.
pub(super) struct Missing {
    salt: u64,
    ids: BTreeSet<u64>,
}

impl Missing {
    pub(super) fn new(salt: u64, fingerprints: &[u64]) -> Self {
        Self { salt, ids: fingerprints.iter().map(|fingerprint| fingerprint >> VERSION_BITS).collect() }
    }

    /// Returns whether a peer, or the completed count if `key` is `None`, is missing.
    pub(super) fn contains<F: AddressFamily>(&self, swarm: u64, key: Option<&F::Key>) -> bool {
        self.ids.contains(&(fingerprint::<F>(self.salt, swarm, key, 0) >> VERSION_BITS))
    }
}

/// Inserts the selected records and counts of `copy` into `sketch`.
pub(super) async fn fill(
    copy: &impl LocalCopy,
    selection: &Selection,
    salt: u64,
    sketch: Sketch,
) -> Result<Sketch, OwnerUnavailable> {
    let writer = SketchWriter { sketch, selection: selection.clone(), salt, now: Second::default(), ttl: 0 };
    let (writer, _) = scan::read(copy, copy.scope(selection.buckets), ScanCursor::START, writer).await?;
    Ok(writer.sketch)
}

struct SketchWriter {
    sketch: Sketch,
    selection: Selection,
    salt: u64,
    now: Second,
    ttl: u16,
}

impl Reader for SketchWriter {
    fn prepare(&mut self, partitions: &Partitions, now: Now) {
        self.now = Second::new(now.uptime.as_secs());
        self.ttl = partitions.v4.ttl();
    }
}

impl Visitor for SketchWriter {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { hash, completed, records, .. }: ScannedSwarm<'_, F>) {
        for record in records {
            if self.selection.contains(record.stamp) && !record.expired(self.now, self.ttl) {
                self.sketch.insert(fingerprint::<F>(self.salt, hash, Some(&record.key), record.stamp.to_bits()));
            }
        }
        if let Some(completed @ 1..) = self.selection.completed.and(completed) {
            self.sketch.insert(fingerprint::<F>(self.salt, hash, None, completed.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings_cluster::link::testing::rpc_format;
    use tidings_swarm::V4;

    use super::*;

    #[test]
    fn frozen_sketch() {
        let items = [fingerprint::<V4>(1, 2, Some(&[3; 6]), 4), fingerprint::<V4>(1, 2, None, 5)];
        let mut sketch = Sketch::from_bytes(&[0; 16 * CELL_BYTES]).unwrap();
        for item in items {
            sketch.insert(item);
        }
        rpc_format().assert_unchanged("sketch.bin", sketch.to_bytes());
        for sample in rpc_format().samples("sketch.bin") {
            let decoded = Sketch::from_bytes(&sample.bytes).unwrap().decode().unwrap();
            assert_eq!(BTreeSet::from_iter(decoded.added), BTreeSet::from(items));
        }
    }

    /// Decodes the difference between two sets that share 5,000 items.
    fn difference(capacity: usize, added: u64, removed: u64) -> Result<Decoded, usize> {
        let mut sketch = Sketch::with_capacity(capacity);
        for item in added..added + 5_000 + removed {
            sketch.insert(mix(item));
        }
        let mut sketch = Sketch::from_bytes(&sketch.to_bytes()).unwrap();
        sketch.negate();
        for item in 0..added + 5_000 {
            sketch.insert(mix(item));
        }
        sketch.decode()
    }

    #[test]
    fn decodes_up_to_its_capacity() {
        for (added, removed) in [(0, 0), (1, 0), (0, 1), (7, 9), (300, 2), (20_000, 20_000)] {
            let decoded = difference((added + removed) as usize, added, removed).unwrap();
            assert_eq!(BTreeSet::from_iter(decoded.added), (0..added).map(mix).collect());
            assert_eq!(decoded.removed as u64, removed);
        }
    }

    #[test]
    fn estimates_larger_differences() {
        for (added, removed) in [(500, 0), (0, 500), (3_000, 3_000), (200_000, 10)] {
            let ratio = difference(30, added, removed).unwrap_err() as f64 / (added + removed) as f64;
            assert!((0.5..2.0).contains(&ratio), "{added} and {removed}: {ratio}");
        }
    }

    #[test]
    fn rejects_invalid_tables() {
        for length in [0, 1, CELL_BYTES, 49, (Sketch::cells(MAX_CAPACITY) + HASHES) * CELL_BYTES] {
            assert_eq!(Sketch::from_bytes(&vec![0; length]), None, "{length}");
        }
        // An item in only one of its cells is never used up.
        let mut sketch = Sketch::with_capacity(0);
        let [at, ..] = sketch.positions(7);
        sketch.0[at] = Cell::of(7);
        assert!(sketch.decode().is_err());
    }
}
