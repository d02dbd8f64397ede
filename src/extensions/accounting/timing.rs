//! The periods of the ledger. All other waits are multiples of these.

use std::time::Duration;

/// Minimum time between two batches while an earlier one is not stored yet.
pub(crate) const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// Period in which the ledger looks for work. Every second tick sends a status.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// A slow write or a difference between two nodes that lasts less than this needs no reaction.
pub(crate) const HICCUP: Duration = Duration::from_secs(1);
/// Time in which a push reaches another node's disk, apart from the link's allowance for its round trip.
pub(crate) const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// Time for which an announce waits for this node's own disk.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// A node without a status for this long is silent. Background work that has failed is repeated after the same time.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);
/// Time for which a difference is normal, because every restart and lost connection causes one.
pub(crate) const REPAIR_TIME: Duration = Duration::from_secs(15);
/// Time that a slow node may need for a checkpoint or for a page of accounts.
pub(crate) const CHECKPOINT_TIME: Duration = Duration::from_mins(1);
