//! The source side of a pull, which answers with digests, sketches and chunks of records.

use serde_bytes::ByteBuf;
use tidings_cluster::rpc::{PullReply, PullRequest, RejectReason, Selection, Window};
use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Record, Second};

use super::digest;
use super::scan::{self, LocalCopy, Reader, ScanCursor, ScannedSwarm, Visitor};
use super::sketch::{self, Missing, Sketch};
use crate::partition::Partitions;
use crate::partition::record_codec::RecordBatch;

/// Maximum windows per request. Exceeds the number of epochs in the longest peer TTL.
const MAX_WINDOWS: usize = 8_192;

/// Soft limit on the size of a chunk in bytes, which the last scan step may exceed.
pub const MAX_CHUNK: usize = 96 << 10;

/// Soft limit on the size of a decoded difference in bytes. Below the RPC frame limit.
const MAX_DIFFERENCE: usize = 3 << 20;

/// Maximum records per entry, and so the granularity at which the puller merges a chunk.
pub(super) const MERGE_STEP: usize = 256;

/// Answers one request of a pull.
///
/// # Errors
/// [`RejectReason::Malformed`] for invalid windows, cursors and sketches; [`RejectReason::Overloaded`] if the owner is
/// unavailable.
pub async fn serve(copy: &impl LocalCopy, request: PullRequest) -> Result<PullReply, RejectReason> {
    match request {
        PullRequest::Digest(windows) => {
            validate(&windows)?;
            let (records, completed) = digest::read(copy, windows).await?;
            Ok(PullReply::Digest { records, completed })
        }
        PullRequest::Fetch { selection, cursor } => {
            validate(&selection.windows)?;
            let cursor = ScanCursor::from_bytes(&cursor).ok_or(RejectReason::Malformed)?;
            let scope = copy.scope(selection.buckets);
            let (writer, next) = scan::read(copy, scope, cursor, ChunkWriter::new(selection, None)).await?;
            let next = next.map(ScanCursor::to_bytes).unwrap_or_default();
            Ok(PullReply::Chunk { records: writer.batch.into_bytes().into(), next: next.into() })
        }
        PullRequest::Reconcile { selection, salt, sketch } => {
            validate(&selection.windows)?;
            reconcile(copy, selection, salt, Sketch::from_bytes(&sketch).ok_or(RejectReason::Malformed)?).await
        }
    }
}

fn validate(windows: &[Window]) -> Result<(), RejectReason> {
    let is_valid = windows.len() <= MAX_WINDOWS && windows.is_sorted_by(|a, b| a.to <= b.from);
    is_valid.then_some(()).ok_or(RejectReason::Malformed)
}

async fn reconcile(
    copy: &impl LocalCopy,
    selection: Selection,
    salt: u64,
    mut sketch: Sketch,
) -> Result<PullReply, RejectReason> {
    sketch.negate();
    let decoded = match sketch::fill(copy, &selection, salt, sketch).await?.decode() {
        Ok(decoded) => decoded,
        Err(estimate) => return Ok(PullReply::SketchTooSmall { estimate: estimate.try_into().unwrap_or(u32::MAX) }),
    };
    let surplus = decoded.removed as u32;
    if decoded.added.is_empty() {
        return Ok(PullReply::Difference { records: ByteBuf::new(), surplus });
    }
    let scope = copy.scope(selection.buckets);
    let writer = ChunkWriter::new(selection, Some(Missing::new(salt, &decoded.added)));
    Ok(match scan::read(copy, scope, ScanCursor::START, writer).await? {
        (writer, None) => PullReply::Difference { records: writer.batch.into_bytes().into(), surplus },
        // The reply would not fit into a frame. This makes the puller fetch chunks instead.
        (_, Some(_)) => PullReply::SketchTooSmall { estimate: u32::MAX },
    })
}

/// Collects the unexpired records of a selection.
pub struct ChunkWriter {
    pub batch: RecordBatch,
    selection: Selection,
    missing: Option<Missing>,
    now: Second,
    ttl: u16,
}

impl ChunkWriter {
    /// Creates a writer for all of `selection`, or only for its `missing` items.
    pub(super) fn new(selection: Selection, missing: Option<Missing>) -> Self {
        Self { batch: RecordBatch::default(), selection, missing, now: Second::default(), ttl: 0 }
    }

    /// Creates a writer for everything that is alive at `now`.
    #[cfg(any(test, feature = "test-util"))]
    pub fn unfiltered(partitions: &Partitions, now: Now) -> Self {
        let mut writer = Self::new(Selection::all(), None);
        writer.prepare(partitions, now);
        writer
    }
}

impl Reader for ChunkWriter {
    fn prepare(&mut self, partitions: &Partitions, now: Now) {
        self.now = Second::new(now.uptime.as_secs());
        self.ttl = partitions.v4.ttl();
    }

    fn is_full(&self) -> bool {
        self.batch.bytes().len() >= if self.missing.is_some() { MAX_DIFFERENCE } else { MAX_CHUNK }
    }
}

impl Visitor for ChunkWriter {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { hash, info_hash, completed, records }: ScannedSwarm<'_, F>) {
        let is_missing =
            |key: Option<&F::Key>| self.missing.as_ref().is_none_or(|missing| missing.contains::<F>(hash, key));
        let settled = self.selection.completed.filter(|_| is_missing(None));
        let is_wanted = |record: &&Record<F>| {
            let backs_count = record.stamp.counted() && settled.is_some_and(|settled| !settled.contains(record.stamp));
            let is_selected = || self.selection.contains(record.stamp) && is_missing(Some(&record.key));
            !record.expired(self.now, self.ttl) && (backs_count || is_selected())
        };
        let wanted: Vec<_> = records.iter().filter(is_wanted).copied().collect();
        // The count comes last, because it must not be merged before its records.
        let mut entries = wanted.chunks(MERGE_STEP);
        let last = entries.next_back().unwrap_or_default();
        for records in entries {
            self.batch.push(&info_hash, 0, records, self.now);
        }
        let completed = settled.and(completed).unwrap_or(0);
        if !last.is_empty() || completed > 0 {
            self.batch.push(&info_hash, completed, last, self.now);
        }
    }
}
