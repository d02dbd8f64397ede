//! What the announces of a batch have waited for, to explain a slow or failed one.

use std::ops::Range;
use std::time::Duration;

use tidings_cluster::NodeId;

/// The timestamps of a batch until it is stored. All times are uptimes.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// When the batch was closed and sent.
    pub sealed: Duration,
    /// The writes that had ended when the announces were released, in that order.
    pub writes: Vec<Write>,
}

/// The wait for one node to store a batch.
#[derive(Clone, Debug)]
pub struct Write {
    /// `None` for this node, which is awaited only if no other has stored the batch.
    pub node: Option<NodeId>,
    /// From the start of the wait to the answer.
    pub during: Range<Duration>,
    /// A short label, such as `timeout`; `None` if the batch was stored.
    pub error: Option<&'static str>,
}

impl Timeline {
    /// Whether some node has stored the batch.
    pub fn is_stored(&self) -> bool {
        self.writes.iter().any(|write| write.error.is_none())
    }
}
