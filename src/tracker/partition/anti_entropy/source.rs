//! The source side of a pull.

use serde_bytes::ByteBuf;
use tidings_cluster::rpc::{PullReply, PullRequest, RejectReason, Selection, Window};

use super::chunk::ChunkWriter;
use super::copy::{self, LocalCopy};
use super::digest;
use super::scan::ScanCursor;
use super::sketch::{self, Missing, Sketch};

/// Maximum windows per request. Exceeds the number of epochs in the longest peer TTL.
const MAX_WINDOWS: usize = 8_192;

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
            let (writer, next) = copy::read(copy, scope, cursor, ChunkWriter::new(selection, None)).await?;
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
    Ok(match copy::read(copy, scope, ScanCursor::START, writer).await? {
        (writer, None) => PullReply::Difference { records: writer.batch.into_bytes().into(), surplus },
        // The reply would not fit into a frame. This makes the puller fetch chunks instead.
        (_, Some(_)) => PullReply::SketchTooSmall { estimate: u32::MAX },
    })
}
