//! Lifecycle of the thread that exports announce events.

use std::sync::{Arc, mpsc};
use std::thread;

use arc_swap::ArcSwap;
use tidings_config::Settings;
use tidings_events::Exporter;
use tidings_tracker::frontend::udp::ConnectionIds;
use tidings_tracker::workers::Workers;
use tokio::sync::oneshot;

use super::core::Core;
use super::error::StartError;

/// Starts the export, if it is enabled. It ends once `workers` are stopped, after writing the queued events.
pub(super) fn start(
    settings: &Settings,
    core: &Core,
    connection_ids: Arc<ArcSwap<ConnectionIds>>,
    workers: &Workers,
) -> Result<(), StartError> {
    let Some(queue) = core.common.events.clone() else { return Ok(()) };
    let key = Box::new(move || derive_key(&connection_ids.load()));
    let exporter = Exporter::open(settings, queue, core.common.clock.clone(), key)?;
    let (keep_running, stopped) = mpsc::channel();
    let (running, mut exited) = oneshot::channel::<()>();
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

/// The placement key cannot be rotated in a running cluster, so with it a revoked node would keep reversing pseudonyms.
fn derive_key(connection_ids: &ConnectionIds) -> [u8; 16] {
    connection_ids.derive_key("tidings: key for events")
}

#[cfg(test)]
mod frozen {
    use tidings_common::frozen::Format;

    use super::*;

    #[test]
    fn key_of_ids_and_pseudonyms() {
        let key = derive_key(&ConnectionIds::new(&[[2; 16]]));
        Format::new("events", tidings_events::VERSION).assert_unchanged("key.txt", hex::encode(key));
    }
}
