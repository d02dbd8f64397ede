//! The settings of snapshots.

use std::sync::Arc;
use std::time::Duration;

use super::sealed::SnapshotKey;
use crate::access::Emergency;

#[derive(Clone, Debug)]
pub struct SnapshotConfig {
    /// Written into the files.
    pub node_id: String,
    /// The time from the start of one round to that of the next.
    pub interval: Duration,
    /// The lifetime of peers.
    pub emergency: Arc<Emergency>,
    /// Encrypts the files; `None` leaves them plain.
    pub key: Option<SnapshotKey>,
}
