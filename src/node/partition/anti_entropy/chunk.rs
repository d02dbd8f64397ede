//! Encodes a partition as a sequence of chunks for a pulling node.

use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Record, Second};

use crate::partition::Partitions;
use crate::partition::anti_entropy::scan::{ScanCursor, ScanScope, ScannedSwarm, Visitor};
use crate::partition::record_codec::RecordBatch;

/// Maximum records per chunk, which keeps a chunk below 256 KiB. An empty swarm counts as one record.
pub const MAX_CHUNK: usize = 4_096;

/// One page of a partition transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// Records in the [`record_codec`](crate::partition::record_codec) format.
    pub batch: Vec<u8>,
    /// The cursor of the next chunk; empty at the end.
    pub next: Vec<u8>,
}

/// Error for a cursor that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed scan cursor")]
pub struct InvalidCursor;

/// Encodes up to [`MAX_CHUNK`] records starting at `cursor`, which is empty for the first chunk.
///
/// An empty chunk is not necessarily the last one.
///
/// # Errors
/// Fails if the cursor is malformed.
pub fn chunk(partitions: &Partitions, now: Now, cursor: &[u8], scope: ScanScope) -> Result<Chunk, InvalidCursor> {
    let cursor = ScanCursor::from_bytes(cursor).ok_or(InvalidCursor)?;
    let scope = ScanScope { budget: scope.budget.min(MAX_CHUNK), ..scope };
    let now = Second::new(now.uptime.as_secs());
    let mut writer = ChunkWriter { batch: RecordBatch::default(), now, ttl: partitions.v4.ttl() };
    let next = cursor.scan(partitions, scope, &mut writer);
    Ok(Chunk { batch: writer.batch.into_bytes(), next: next.map(ScanCursor::to_bytes).unwrap_or_default() })
}

struct ChunkWriter {
    batch: RecordBatch,
    now: Second,
    ttl: u16,
}

impl Visitor for ChunkWriter {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { info_hash, completed, records, .. }: ScannedSwarm<'_, F>) {
        let expired = |record: &Record<F>| record.expired(self.now, self.ttl);
        let completed = completed.unwrap_or(0);
        if records.iter().any(expired) {
            let live: Vec<_> = records.iter().filter(|record| !expired(record)).copied().collect();
            self.batch.push(&info_hash, completed, &live, self.now);
        } else if !records.is_empty() || completed > 0 {
            self.batch.push(&info_hash, completed, records, self.now);
        }
    }
}
