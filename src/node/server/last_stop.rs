//! Remembers that a node has stopped without reaching any other, so that it need not wait for them if it restarts at once.

use std::fs;
use std::path::PathBuf;

use tidings_common::clock::Clock;
use tidings_config::Settings;

/// A node that starts this soon after its stop assumes that the cluster is as it was.
const MAX_RESTART_MILLIS: u64 = 10_000;

/// Returns the file with the Unix time of that stop, in milliseconds.
fn marker(settings: &Settings) -> Option<PathBuf> {
    Some(settings.node.data_dir.path()?.join("stopped-alone"))
}

/// A failure costs only the wait.
pub(super) fn mark_alone(settings: &Settings, clock: &dyn Clock) {
    if let Some(marker) = marker(settings) {
        let _ = fs::write(marker, clock.now().wall_millis.to_string());
    }
}

/// Whether the node has stopped alone moments ago. It removes the mark.
pub(super) fn take_alone(settings: &Settings, clock: &dyn Clock) -> bool {
    let take = |marker: PathBuf| {
        let text = fs::read_to_string(&marker).ok()?;
        fs::remove_file(marker).ok()?;
        text.parse().ok()
    };
    marker(settings).and_then(take).is_some_and(|at| clock.now().wall_millis.abs_diff(at) < MAX_RESTART_MILLIS)
}
