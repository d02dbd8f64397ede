//! Lifecycle of the thread that exports announce events.

use std::sync::mpsc;
use std::thread;

use tidings_config::Settings;
use tidings_events::Exporter;
use tidings_tracker::workers::Workers;
use tokio::sync::oneshot;

use super::core::Core;
use super::error::StartError;

/// Starts the export, if it is enabled. It ends once `workers` are stopped, after writing the queued events.
pub(super) fn start(
    settings: &Settings,
    core: &Core,
    incarnation: u64,
    cluster_key: &[u8; 16],
    workers: &Workers,
) -> Result<(), StartError> {
    let Some(queue) = core.common.events.clone() else { return Ok(()) };
    let exporter = Exporter::open(settings, queue, core.common.clock.clone(), incarnation, cluster_key)?;
    let ((keep_running, stopped), (running, mut exited)) = (mpsc::channel(), oneshot::channel::<()>());
    thread::Builder::new().name("events".into()).spawn(move || {
        let _running = running;
        exporter.run(&stopped);
    })?;
    workers.spawn_graceful("events", |stop| async move {
        if stop.run_until_cancelled(&mut exited).await.is_none() {
            drop(keep_running);
            let _ = exited.await;
        }
    });
    Ok(())
}
