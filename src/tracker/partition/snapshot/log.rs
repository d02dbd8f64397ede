//! The buffer in which an owner collects changed records for the snapshot thread.

use tidings_common::clock::Now;
use tidings_protocol::InfoHash;
use tidings_swarm::{AddressFamily, Record, Second};

use crate::partition::record_codec::RecordBatch;

/// Maximum bytes that an owner buffers while the disk is slow.
pub(super) const MAX_LOG_BUFFER: usize = 8 << 20;
/// Size at which a frame is closed. Just below a power of two, so that its buffer has little spare capacity.
const FRAME_SIZE: usize = 60 << 10;
/// Maximum records per entry, which bounds the size of a frame.
const ENTRY_RECORDS: usize = 1_024;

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
