//! Status of a node's background workers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Response of `GET /api/v1/workers`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct WorkersReport {
    /// The workers of this node, sorted by name.
    pub workers: Vec<WorkerStatus>,
}

/// Status of a long-running task.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct WorkerStatus {
    /// Unique name, also used as the `worker` label of metrics.
    pub name: String,
    /// Current lifecycle state.
    pub state: WorkerState,
    /// Number of panics and unexpected exits since the node started.
    pub failures: u64,
    /// Cause of the last failure; null if there was none.
    pub last_error: Option<String>,
}

/// Lifecycle state of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WorkerState {
    /// Working, or waiting for work.
    Running,
    /// Failed, and will restart after a backoff.
    Restarting,
    /// Failed, and stays down until the node is restarted.
    Failed,
    /// Stopped because the node is shutting down.
    Stopped,
}
