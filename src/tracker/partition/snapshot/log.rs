//! The two sources of a snapshot's records: the buffer in which an owner collects changes for the log, and the stepwise
//! copy of all its records for the base.

use tidings_common::clock::Now;
use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Partition, PartitionCount, Record, Second};

use crate::partition::anti_entropy::scan::{ScanCursor, ScanScope, ScannedSwarm, Visitor};
use crate::partition::record_codec::RecordBatch;
use crate::partition::{Partitions, map_stores};

/// Maximum bytes that an owner buffers while the disk is slow.
pub(super) const MAX_LOG_BUFFER: usize = 8 << 20;
/// Size at which a frame is closed. Just below a power of two, so that its buffer has little spare capacity.
const FRAME_SIZE: usize = 60 << 10;
/// Maximum records per entry, which bounds the size of a frame.
const ENTRY_RECORDS: usize = 1_024;

/// Maximum records read per step, during which announces wait.
pub(super) const MAX_STEP: usize = 768;

/// Records whose ages are relative to one moment.
#[derive(Debug)]
pub(super) struct Frame {
    pub at: Now,
    pub batch: RecordBatch,
}

impl Frame {
    pub(super) fn new(at: Now) -> Self {
        Self { at, batch: RecordBatch::default() }
    }

    pub(super) fn second(&self) -> Second {
        Second::new(self.at.uptime.as_secs())
    }
}

/// The changes of one owner since the last flush. Disabled until the first flush, so that it records neither a restore
/// nor anything on a node without a data directory.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    enabled: bool,
    bytes: usize,
    pub(super) frames: Vec<Frame>,
    /// Some changes are missing from `frames`.
    pub(super) has_gap: bool,
}

impl ChangeLog {
    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether the log has changes or a gap to report, or has yet to be enabled.
    pub(crate) fn needs_flush(&self) -> bool {
        !self.enabled || self.has_gap || !self.frames.is_empty()
    }

    /// Appends the changed records of a swarm, if any, and its completed count after the change.
    #[inline]
    pub(crate) fn push<F: AddressFamily>(&mut self, swarm: &InfoHash, completed: u32, records: &[Record<F>], now: Now) {
        if !self.enabled {
            return;
        }
        // The count comes last, because it must not be newer than the records before it.
        let (first, last) = records.split_at(records.len().saturating_sub(ENTRY_RECORDS));
        for part in first.chunks(ENTRY_RECORDS) {
            self.push_entry(swarm, 0, part, now);
        }
        self.push_entry(swarm, completed, last, now);
    }

    /// Reports a change that the log cannot express, such as a dropped partition. The snapshot will be compacted.
    pub(crate) fn invalidate(&mut self) {
        self.has_gap = true;
    }

    /// Takes the buffered changes and enables the log.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self { enabled: true, ..Self::default() })
    }

    fn push_entry<F: AddressFamily>(&mut self, swarm: &InfoHash, completed: u32, records: &[Record<F>], now: Now) {
        if self.bytes >= MAX_LOG_BUFFER {
            return self.invalidate();
        }
        let second = Second::new(now.uptime.as_secs());
        if self.frames.last().is_none_or(|frame| frame.second() != second || frame.batch.bytes().len() >= FRAME_SIZE) {
            self.frames.push(Frame::new(now));
        }
        if let Some(Frame { batch, .. }) = self.frames.last_mut() {
            let before = batch.bytes().len();
            batch.push(swarm, completed, records, second);
            self.bytes += batch.bytes().len() - before;
        }
    }
}

/// The position of a copy. A record that exists throughout the copy is visited exactly once.
#[derive(Clone, Copy, Debug)]
pub(super) struct BaseCursor {
    count: PartitionCount,
    partition: Partition,
    within: ScanCursor,
}

impl BaseCursor {
    pub(super) fn new(count: PartitionCount) -> Self {
        Self { count, partition: Partition(0), within: ScanCursor::START }
    }

    /// Copies up to `budget` records. Also returns the cursor to resume from, or `None` at the end.
    pub(super) fn step(mut self, partitions: &Partitions, now: Now, budget: usize) -> (Frame, Option<Self>) {
        let mut copier = Copier { frame: Frame::new(now), read: 0 };
        while self.count.contains(self.partition) {
            let partition = self.partition;
            if copier.read > budget / 2 {
                return (copier.frame, Some(self));
            }
            if map_stores!(partitions, |store| store.partition_len(partition) > 0).contains(&true) {
                let budget = budget - copier.read;
                let scope = ScanScope { partition, buckets: u64::MAX, budget, shareable_only: false };
                if let Some(within) = self.within.scan(partitions, scope, &mut copier) {
                    return (copier.frame, Some(Self { within, ..self }));
                }
            }
            self.partition = Partition(partition.0 + 1);
            self.within = ScanCursor::START;
        }
        (copier.frame, None)
    }
}

struct Copier {
    frame: Frame,
    read: usize,
}

impl Visitor for Copier {
    fn visit<F: AddressFamily>(&mut self, slice: ScannedSwarm<'_, F>) {
        let second = self.frame.second();
        self.read += slice.records.len().max(1);
        self.frame.batch.push(&slice.info_hash, slice.completed.unwrap_or(0), slice.records, second);
    }
}
