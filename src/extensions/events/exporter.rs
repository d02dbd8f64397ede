//! The thread that writes queued announces to the log, and forwards the log to Kafka.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_config::Settings;
use tidings_protocol::health_check;
use tidings_tracker::partition::ExportedAnnounce;

use crate::encoder::Encoder;
use crate::kafka::Forwarder;
use crate::kafka_options::{KafkaError, KafkaOptions};
use crate::log::Log;
use crate::queue::{DropReason, Queue};

/// Interval between writes, and so the time span that a kill can lose.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Events per write, so that the buffer stays in the CPU cache.
const WRITE_LEN: usize = 256;
/// Capacity that the buffers keep after a burst, in announces.
const IDLE_CAPACITY: usize = 16_384;
/// Time for which a stopping node waits for the broker. The next start sends the rest.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the export cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The directory is locked, or cannot be created or read.
    #[error("cannot use {} for events: {}; check events.dir", path.display(), describe(error))]
    Dir {
        /// The directory.
        path: PathBuf,
        /// The cause; `WouldBlock` if it is locked.
        error: io::Error,
    },
    /// The Kafka settings are invalid. An unreachable broker is not an error.
    #[error(transparent)]
    Kafka(#[from] KafkaError),
}

fn describe(error: &io::Error) -> String {
    if error.kind() == ErrorKind::WouldBlock { "another node is using it".into() } else { error.to_string() }
}

/// Exports the announces of a [`Queue`].
pub struct Exporter {
    queue: Arc<Queue>,
    clock: Arc<dyn Clock>,
    encoder: Encoder,
    cluster_key: Box<dyn Fn() -> [u8; 16] + Send>,
    log: Log,
    forwarder: Option<Forwarder>,
    /// The first offset that the broker has not acknowledged.
    needed: u64,
    announces: Vec<ExportedAnnounce>,
    lines: Vec<u8>,
    is_failing: bool,
}

impl Exporter {
    /// Opens the log and the producer, which blocks on disk I/O. `cluster_key` returns the current key for
    /// pseudonyms, which must be secret and the same on all nodes.
    ///
    /// # Errors
    /// If the directory is unusable, or the Kafka settings are invalid.
    pub fn open(
        settings: &Settings,
        queue: Arc<Queue>,
        clock: Arc<dyn Clock>,
        cluster_key: Box<dyn Fn() -> [u8; 16] + Send>,
    ) -> Result<Self, ExportError> {
        let events = &settings.events;
        let path = settings.events_dir().unwrap_or_default();
        let log = Log::open(&path, events.max_size as u64, events.retention);
        let log = log.map_err(|error| ExportError::Dir { path, error })?;
        let forward = |options| Forwarder::new(&options, events.form, &log);
        let forwarder = KafkaOptions::from_settings(events).map(forward).transpose()?;
        let encoder = Encoder::new(settings, &cluster_key());
        queue.metrics.progress.lock().at = clock.uptime();
        Ok(Self {
            queue,
            clock,
            encoder,
            cluster_key,
            log,
            forwarder,
            needed: 0,
            announces: Vec::new(),
            lines: Vec::new(),
            is_failing: false,
        })
    }

    /// Exports until the sender of `stop` is dropped. Then writes the rest, and waits up to three seconds for Kafka.
    pub fn run(mut self, stop: &Receiver<()>) {
        while stop.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.step();
        }
        let deadline = self.clock.uptime() + DRAIN_TIMEOUT;
        self.step();
        while self.queue.metrics.backlog.load(Relaxed) > 0 && self.clock.uptime() < deadline {
            std::thread::sleep(WRITE_INTERVAL);
            self.step();
        }
    }

    pub(crate) fn step(&mut self) {
        let now = self.clock.now();
        let metrics = &self.queue.metrics;
        self.encoder.set_key(&(self.cluster_key)());
        self.queue.swap(&mut self.announces);
        self.announces.retain(|it| !health_check::is_probe(&it.announce.info_hash));
        if self.log.detect_deletion() {
            tracing::warn!(event = "event_log_deleted", "the current event file was deleted; starting another");
        }
        let mut failure = None;
        let has_events = !self.announces.is_empty();
        for announces in self.announces.chunks(WRITE_LEN) {
            self.lines.clear();
            for announce in announces {
                serde_json::to_writer(&mut self.lines, &self.encoder.event(announce)).expect("events always serialize");
                self.lines.push(b'\n');
            }
            let count = announces.len() as u64;
            match self.log.append(&self.lines, count, now.wall_millis) {
                Ok(()) => _ = metrics.written.fetch_add(count, Relaxed),
                Err(error) => {
                    metrics.count_dropped(DropReason::WriteError, count);
                    failure = Some(error);
                }
            }
        }
        self.announces.clear();
        self.announces.shrink_to(IDLE_CAPACITY);

        match self.log.trim(self.needed, now.wall_millis).err().or(failure) {
            Some(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    tracing::error!(event = "event_log_failed", %error, "cannot write announce events; dropping them");
                }
                metrics.progress.lock().error = Some(format!("cannot write to events.dir: {error}"));
            }
            None if has_events && std::mem::take(&mut self.is_failing) => {
                metrics.progress.lock().error = None;
                tracing::info!(event = "event_log_recovered", "announce events are written again");
            }
            _ => {}
        }
        metrics.bytes.store(self.log.bytes(), Relaxed);
        let delivered = metrics.delivered.load(Relaxed);
        self.needed = self.forwarder.as_mut().map_or(0, |forwarder| forwarder.step(&self.log, now.uptime, metrics));
        let is_waiting = metrics.backlog.load(Relaxed) > 0 && metrics.delivered.load(Relaxed) == delivered;
        if !self.is_failing && !is_waiting {
            metrics.progress.lock().at = now.uptime;
        }
    }
}
