//! The event stream in a node: its thread, its metrics and its health.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use tidings_admin::Context;
use tidings_admin::features::Feature;
use tidings_admin::health::{Kind, Raised};
use tidings_common::clock::Clock;
use tidings_common::task::run_blocking;
use tidings_config::Settings;
use tidings_node::server::StartError;
use tidings_node::server::features::EventStream;
use tidings_telemetry::exposition::Exposition;
use tidings_telemetry::metrics as metric;
use tidings_tracker::frontend::udp::ConnectionIds;
use tidings_tracker::workers::Workers;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::log::Log;
use crate::{ExportError, Exporter, Queue};

/// Maximum time by which an event outlives the retention while the stream is off.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the export. It ends once `workers` are stopped, after writing the queued events. If the stream is off, this
/// returns `None`, and only lets the files of earlier events expire.
///
/// # Errors
/// If the directory is unusable, or the Kafka settings are invalid.
pub fn start(
    settings: &Settings,
    clock: Arc<dyn Clock>,
    connection_ids: Arc<ArcSwap<ConnectionIds>>,
    workers: &Workers,
) -> Result<Option<Arc<dyn EventStream>>, StartError> {
    if !settings.events.enabled {
        if let Some(dir) = settings.events_dir().filter(|dir| dir.exists()) {
            workers.spawn("events-expiry", (dir, settings.events.retention, clock), |(dir, retention, clock)| {
                expire(dir, retention, clock)
            });
        }
        return Ok(None);
    }
    let queue = Arc::<Queue>::default();
    let key = Box::new(move || derive_key(&connection_ids.load()));
    let exporter = Exporter::open(settings, queue.clone(), clock, key)?;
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
    Ok(Some(queue))
}

/// Deletes the expired files of a log that is no longer written. Never returns.
async fn expire(dir: PathBuf, retention: Duration, clock: Arc<dyn Clock>) {
    let mut is_failing = false;
    loop {
        let dir = dir.clone();
        let now = clock.now().wall_millis;
        match run_blocking(move || Log::expire(&dir, retention, now)).await {
            Err(error) if !is_failing => {
                tracing::warn!(event = "event_log_failed", %error, "cannot delete expired announce events");
                is_failing = true;
            }
            result => is_failing = result.is_err(),
        }
        sleep(EXPIRY_INTERVAL).await;
    }
}

impl From<ExportError> for StartError {
    fn from(error: ExportError) -> Self {
        let is_transient = matches!(&error, ExportError::Dir { error, .. } if Self::is_transient_io(error));
        Self::Feature { error: error.into(), is_transient }
    }
}

impl EventStream for Queue {}

impl Feature for Queue {
    fn metrics(&self, out: &mut Exposition) {
        let metrics = &self.metrics;
        out.single(&metric::EVENTS_WRITTEN, metrics.written.load(Relaxed) as f64);
        out.single(&metric::EVENTS_DELIVERED, metrics.delivered.load(Relaxed) as f64);
        out.by_label(&metric::EVENTS_DROPPED, metrics.dropped().map(|(reason, count)| ([reason], count as f64)));
        out.single(&metric::EVENTS_BACKLOG, metrics.backlog.load(Relaxed) as f64);
        out.single(&metric::EVENTS_SIZE, metrics.bytes.load(Relaxed) as f64);
    }

    fn check(&self, context: &Context, _: bool, raised: &mut Raised<'_>) {
        if let Some(cause) = self.metrics.stall(context.outcomes.now()) {
            raised.own(Kind::EventExport, format!("{} has exported no event for a minute: {cause}", raised.me));
        }
    }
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
        Format::new("events", crate::VERSION).assert_unchanged("key.txt", hex::encode(key));
    }
}
