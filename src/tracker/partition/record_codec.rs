//! Binary encoding of swarm records, shared by snapshots, deltas and chunks.
//!
//! ```text
//! batch  = entry…                                               all numbers little-endian
//! entry  = layout · info hash (20) · completed (LEB128) · count (LEB128) · record…
//! layout = 4 or 6, plus 128 if the keys include a user
//! record = stamp (u64) · age in seconds (u16) · key (6 or 18, plus 8 with a user)
//! ```
//!
//! Ages are relative to the time of encoding; the reader adds the time elapsed since. A swarm may span several entries,
//! and records may repeat, since merging is idempotent.

use std::marker::PhantomData;

use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Layout, Record, Second, Stamp};
use tidings_telemetry::trace::TraceContext;

/// Maximum size of an entry header.
const MAX_HEADER_LEN: usize = 31;
/// Offset of the record count in an entry without a completed count.
const COUNT_OFFSET: usize = 22;
/// The greatest number that LEB128 encodes in one byte.
const MAX_ONE_BYTE: u8 = 0x7F;

/// Maximum spans linked to a batch; far more than fit into an RPC request.
const MAX_CAUSES: usize = 64;

/// Error for a truncated or invalid record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed record batch")]
pub struct Malformed;

/// Encoder for a batch of records.
#[derive(Clone, Debug, Default)]
pub struct RecordBatch {
    bytes: Vec<u8>,
    pub records: usize,
    pub entries: usize,
    /// Spans of up to 64 traced announces that changed these records.
    pub causes: Vec<TraceContext>,
    /// The offset of the entry that [`RecordBatch::push_one`] may extend.
    open: Option<usize>,
}

impl RecordBatch {
    /// Links the span of an announce that changed a record in this batch.
    pub(crate) fn caused_by(&mut self, span: TraceContext) {
        if self.causes.len() < MAX_CAUSES && !self.causes.contains(&span) {
            self.causes.push(span);
        }
    }

    /// Appends an entry for a swarm, with ages relative to `now`.
    pub fn push<F: AddressFamily>(&mut self, info_hash: &InfoHash, completed: u32, records: &[Record<F>], now: Second) {
        self.bytes.reserve(MAX_HEADER_LEN + records.len() * stride(F::LAYOUT));
        self.head(F::LAYOUT, info_hash, completed, records.len());
        for record in records {
            self.record(record, now);
        }
    }

    /// Appends one delta. Up to 127 consecutive deltas of the same swarm share an entry.
    pub fn push_one<F: AddressFamily>(&mut self, info_hash: &InfoHash, record: &Record<F>, now: Second) {
        match self
            .open
            .filter(|at| self.bytes[*at] == layout_tag(F::LAYOUT) && self.bytes[at + 1..at + 21] == info_hash.0)
            .filter(|at| self.bytes[at + COUNT_OFFSET] < MAX_ONE_BYTE)
        {
            Some(at) => self.bytes[at + COUNT_OFFSET] += 1,
            None => {
                let at = self.bytes.len();
                self.head(F::LAYOUT, info_hash, 0, 1);
                self.open = Some(at);
            }
        }
        self.record(record, now);
    }

    /// Appends an entry of another batch.
    pub(crate) fn push_swarm(&mut self, swarm: &SwarmRecords<'_>) {
        self.head(swarm.layout, &swarm.info_hash, swarm.completed, swarm.len());
        self.bytes.extend_from_slice(swarm.records);
        self.records += swarm.len();
    }

    /// Returns the batch for reading. This node has encoded it, so it needs no validation.
    pub fn checked(&self) -> CheckedBatch<'_> {
        CheckedBatch(&self.bytes)
    }

    /// Returns the encoded batch.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    fn head(&mut self, layout: Layout, info_hash: &InfoHash, completed: u32, records: usize) {
        self.bytes.push(layout_tag(layout));
        self.bytes.extend_from_slice(&info_hash.0);
        write_varint(&mut self.bytes, completed);
        write_varint(&mut self.bytes, records as u32);
        self.entries += 1;
        self.open = None;
    }

    fn record<F: AddressFamily>(&mut self, record: &Record<F>, now: Second) {
        self.bytes.extend_from_slice(&record.stamp.to_bits().to_le_bytes());
        self.bytes.extend_from_slice(&record.seen.age(now).to_le_bytes());
        self.bytes.extend_from_slice(record.key.as_ref());
        self.records += 1;
    }
}

/// A decoded record, with a relative age instead of a local time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgedRecord<F: AddressFamily> {
    pub stamp: Stamp,
    /// Age in seconds at the time of encoding.
    pub age: u16,
    pub key: F::Key,
}

/// A borrowed entry of an encoded batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SwarmRecords<'a> {
    pub layout: Layout,
    pub info_hash: InfoHash,
    /// The completed count of the swarm; 0 if the entry does not contain one.
    pub completed: u32,
    records: &'a [u8],
}

impl<'a> SwarmRecords<'a> {
    pub fn len(&self) -> usize {
        self.records.len() / stride(self.layout)
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns whether data residency confines any of the records to its region.
    pub(crate) fn has_region_local(&self) -> bool {
        let stamps = self.records.chunks_exact(stride(self.layout)).filter_map(|record| record.first_chunk());
        stamps.into_iter().any(|stamp| Stamp::from_bits(u64::from_le_bytes(*stamp)).is_region_local())
    }

    /// Iterates over the records; empty if `F` is not the entry's layout.
    pub fn records<F: AddressFamily>(&self) -> AgedRecords<'a, F> {
        let bytes = if self.layout == F::LAYOUT { self.records } else { &[] };
        AgedRecords { bytes, family: PhantomData }
    }
}

/// Iterator returned by [`SwarmRecords::records`].
#[derive(Clone, Debug)]
pub struct AgedRecords<'a, F> {
    bytes: &'a [u8],
    family: PhantomData<F>,
}

impl<F: AddressFamily> Iterator for AgedRecords<'_, F> {
    type Item = AgedRecord<F>;

    fn next(&mut self) -> Option<AgedRecord<F>> {
        let (stamp, rest) = self.bytes.split_first_chunk()?;
        let (age, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(F::LAYOUT.key_len())?;
        self.bytes = rest;
        let stamp = Stamp::from_bits(u64::from_le_bytes(*stamp));
        let age = u16::from_le_bytes(*age);
        Some(AgedRecord { stamp, age, key: F::key_from(key)? })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.bytes.len() / stride(F::LAYOUT);
        (left, Some(left))
    }
}

/// A validated batch, whose decoding cannot fail.
#[derive(Clone, Copy, Debug)]
pub struct CheckedBatch<'a>(&'a [u8]);

impl<'a> CheckedBatch<'a> {
    /// Validates an encoded batch.
    ///
    /// # Errors
    /// Fails if an entry is truncated or has an unknown layout.
    pub fn new(bytes: &'a [u8]) -> Result<Self, Malformed> {
        check(bytes).map(|_| Self(bytes))
    }

    pub fn swarms(self) -> impl Iterator<Item = SwarmRecords<'a>> {
        swarms(self.0).map_while(Result::ok)
    }
}

/// Iterates over the entries of an unvalidated batch, without copying. Ends after the first error.
pub fn swarms(mut bytes: &[u8]) -> impl Iterator<Item = Result<SwarmRecords<'_>, Malformed>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let (entry, rest) = split_entry(bytes).unzip();
        bytes = rest.unwrap_or_default();
        Some(entry.ok_or(Malformed))
    })
}

/// Validates an encoded batch and returns its record count.
///
/// # Errors
/// Fails if an entry is truncated or has an unknown layout.
pub fn check(bytes: &[u8]) -> Result<usize, Malformed> {
    swarms(bytes).try_fold(0, |records, swarm| Ok(records + swarm?.len()))
}

/// Returns the first entry of a batch, and the bytes after it.
fn split_entry(bytes: &[u8]) -> Option<(SwarmRecords<'_>, &[u8])> {
    let (&tag, rest) = bytes.split_first()?;
    let layout = Layout::ALL.into_iter().find(|layout| layout_tag(*layout) == tag)?;
    let (info_hash, rest) = rest.split_first_chunk()?;
    let (completed, rest) = read_varint(rest)?;
    let (count, rest) = read_varint(rest)?;
    let length = usize::try_from(count).ok()?.checked_mul(stride(layout))?;
    let (records, rest) = rest.split_at_checked(length)?;
    Some((SwarmRecords { layout, info_hash: InfoHash(*info_hash), completed, records }, rest))
}

fn write_varint(out: &mut Vec<u8>, mut value: u32) {
    while value > MAX_ONE_BYTE.into() {
        out.push(value as u8 | !MAX_ONE_BYTE);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Reads a number in its shortest LEB128 encoding, and returns it with the remaining bytes.
fn read_varint(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let last = bytes.iter().take(5).position(|byte| *byte <= MAX_ONE_BYTE)?;
    let (number, rest) = bytes.split_at(last + 1);
    let value = number.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & MAX_ONE_BYTE));
    (last == 0 || number[last] != 0).then_some((u32::try_from(value).ok()?, rest))
}

/// Encoded size of a record.
fn stride(layout: Layout) -> usize {
    10 + layout.key_len()
}

/// The first byte of an entry.
fn layout_tag(layout: Layout) -> u8 {
    match layout {
        Layout::V4 => 4,
        Layout::V6 => 6,
        Layout::UserV4 => 128 + 4,
        Layout::UserV6 => 128 + 6,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings_swarm::{V4, V6};

    use super::*;
    use crate::partition::with_layout;

    fn record<F: AddressFamily>(stamp: u64, age: u16, key: u8, now: Second) -> Record<F> {
        let key = F::key_from(&vec![key; F::FAMILY.stride()]).unwrap();
        Record { stamp: Stamp::from_bits(stamp), seen: now.minus(age), key }
    }

    fn encoded_stamp() -> impl Strategy<Value = u64> {
        any::<u64>().prop_map(|bits| Stamp::from_bits(bits).to_bits())
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn decodes_or_rejects_arbitrary_bytes(
            bytes in prop::collection::vec(
                prop_oneof![prop::sample::select(Layout::ALL.map(layout_tag).to_vec()), Just(0), Just(4), any::<u8>()],
                0..400,
            ),
        ) {
            let mut whole = RecordBatch::default();
            for part in swarms(&bytes) {
                let Ok(part) = part else { break };
                let read_as = |layout| with_layout!(layout, F => part.records::<F>().count());
                let records: usize = Layout::ALL.into_iter().map(read_as).sum();
                prop_assert_eq!(records, part.len());
                whole.push_swarm(&part);
            }
            let read = whole.bytes().len();
            prop_assert_eq!(whole.bytes(), &bytes[..read]);
            prop_assert_eq!(check(&bytes).ok(), (read == bytes.len()).then_some(whole.records));
        }

        #[test]
        fn rejects_truncated_batch(cut in 1usize..100) {
            let (now, mut batch) = (Second::new(9), RecordBatch::default());
            batch.push(&InfoHash([1; 20]), 7, &[record::<V6>(5, 3, 1, now), record(6, 4, 2, now)], now);
            let bytes = batch.bytes();
            prop_assume!(cut < bytes.len());
            prop_assert_eq!(check(&bytes[..cut]), Err(Malformed));
            prop_assert_eq!(swarms(&bytes[..cut]).count(), 1, "nothing follows the error");
        }

        #[test]
        fn batch_round_trips(
            records in prop::collection::vec((0u8..3, any::<bool>(), encoded_stamp(), 0u16..3_000, any::<u8>()), 0..60),
        ) {
            let (now, mut batch) = (Second::new(70_000), RecordBatch::default());
            for (swarm, v6, stamp, age, key) in &records {
                match v6 {
                    false => batch.push_one(&InfoHash([*swarm; 20]), &record::<V4>(*stamp, *age, *key, now), now),
                    true => batch.push_one(&InfoHash([*swarm; 20]), &record::<V6>(*stamp, *age, *key, now), now),
                }
            }
            let runs = records.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).count();
            prop_assert_eq!((batch.records, batch.entries), (records.len(), runs));
            let mut read = Vec::new();
            for part in swarms(batch.bytes()) {
                let part = part.unwrap();
                prop_assert_eq!(part.completed, 0);
                let swarm = part.info_hash.0[0];
                read.extend(part.records::<V4>().map(|it| (swarm, false, it.stamp.to_bits(), it.age, it.key[5])));
                read.extend(part.records::<V6>().map(|it| (swarm, true, it.stamp.to_bits(), it.age, it.key[17])));
            }
            prop_assert_eq!(read, records);
        }
    }

    #[test]
    fn varints_have_one_encoding() {
        for value in [0, 127, 128, 16_383, 16_384, u32::MAX] {
            let mut bytes = Vec::new();
            write_varint(&mut bytes, value);
            assert_eq!(read_varint(&bytes), Some((value, &[][..])));
        }
        for invalid in [&[][..], &[0x80], &[0x80, 0], &[0xFF, 0xFF, 0xFF, 0xFF, 0x10], &[0x80; 12]] {
            assert_eq!(read_varint(invalid), None);
        }
    }

    #[test]
    fn long_run_of_deltas_spans_entries() {
        let now = Second::new(300);
        let mut batch = RecordBatch::default();
        for stamp in 0..300 {
            batch.push_one(&InfoHash([9; 20]), &record::<V4>(stamp, 0, 1, now), now);
        }
        assert_eq!((check(batch.bytes()), batch.entries), (Ok(300), 3));
    }

    #[test]
    fn only_consecutive_deltas_share_an_entry() {
        let now = Second::new(300);
        let mut batch = RecordBatch::default();
        let swarm = InfoHash([9; 20]);
        batch.push(&swarm, 5, &[record::<V4>(1, 0, 1, now)], now);
        batch.push_one(&swarm, &record::<V4>(2, 0, 2, now), now);
        batch.push(&swarm, 5, &[record::<V4>(3, 0, 3, now)], now);
        batch.push_one(&swarm, &record::<V4>(4, 0, 4, now), now);
        batch.push_one(&swarm, &record::<V4>(5, 0, 5, now), now);
        let lengths: Vec<_> =
            swarms(batch.bytes()).map(|part| part.unwrap()).map(|it| (it.completed, it.len())).collect();
        assert_eq!(lengths, [(5, 1), (0, 1), (5, 1), (0, 2)]);
    }
}
