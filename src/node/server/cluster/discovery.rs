//! How long a starting node keeps its clients waiting for a sign of other nodes.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_config::Settings;

use super::{JOIN_TIMEOUT, seeds};

/// Time for a distant seed to answer one of the first three attempts.
const SEED_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that starts this soon after its stop assumes that the cluster is as it was.
const MAX_RESTART_MILLIS: u64 = 10_000;

/// Returns the file with the Unix time, in milliseconds, at which the node stopped without reaching any other.
fn marker(settings: &Settings) -> Option<PathBuf> {
    Some(settings.node.data_dir.path()?.join("stopped-alone"))
}

/// Notes that the node has no other to wait for if it restarts now. A failure costs only that wait.
pub(crate) fn mark_stopped_alone(settings: &Settings, clock: &dyn Clock) {
    if let Some(marker) = marker(settings) {
        let _ = fs::write(marker, clock.now().wall_millis.to_string());
    }
}

fn take_stopped_alone(settings: &Settings) -> Option<u64> {
    let marker = marker(settings)?;
    let text = fs::read_to_string(&marker).ok()?;
    fs::remove_file(marker).ok()?;
    text.parse().ok()
}

/// Returns the time after which a starting node that has heard of no other begins to serve.
pub(super) fn timeout(settings: &Settings, clock: &dyn Clock) -> Duration {
    if take_stopped_alone(settings).is_some_and(|at| clock.now().wall_millis.abs_diff(at) < MAX_RESTART_MILLIS) {
        // The restart may have cured a cut, during which the others revoked credentials.
        if settings.private.enabled { SEED_TIMEOUT } else { Duration::ZERO }
    } else if (settings.cluster.seeds.is_empty() && seeds::read(settings).is_empty()) || settings.private.enabled {
        // The former has to be found by the others, and the latter would miss their revocations.
        JOIN_TIMEOUT
    } else {
        SEED_TIMEOUT
    }
}
