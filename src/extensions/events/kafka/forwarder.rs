//! Sends the log to a topic, at least once. Only acknowledged events leave the log.

use std::collections::VecDeque;
use std::fs;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError as ClientError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext};
use tidings_common::clock::Uptime;
use tidings_config::EventForm;
use tidings_telemetry::trace::TRACEPARENT;

use super::{client_config, config_error, connection_failure, with_advice};
use crate::event::{raw_field, time_of};
use crate::log::{Log, LogReader};
use crate::{DropReason, KafkaError, KafkaOptions, Metrics};

const DEFAULTS: [(&str, &str); 6] = [
    // A mistyped topic would otherwise receive addresses, with the broker's default retention and permissions.
    ("allow.auto.create.topics", "false"),
    ("enable.idempotence", "true"),
    ("compression.type", "lz4"),
    ("linger.ms", "20"),
    // A backlog would fill the default of 1 MB, which a topic with a lower `max.message.bytes` refuses.
    ("batch.size", "65536"),
    // The partitioner of the Java client, so that other producers map an info hash to the same partition.
    ("partitioner", "murmur2_random"),
];
/// Maximum number of unacknowledged events in librdkafka's memory.
const MAX_IN_FLIGHT: u64 = 65_536;
/// Maximum events per step, so that a backlog does not delay writing new events.
const MAX_STEP: u64 = 32_768;
/// Pause after a failed delivery.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct Forwarder {
    config: ClientConfig,
    topic: String,
    form: EventForm,
    /// `None` after a failure.
    producer: Option<BaseProducer<Reports>>,
    reader: LogReader,
    /// All events before this offset are acknowledged or dropped.
    acknowledged: u64,
    /// The most events that may be unacknowledged. As in TCP's slow start, it is one after a failure and grows with each
    /// acknowledgement. Otherwise, each retry of a refused event would repeat all that the other partitions have accepted.
    window: u64,
    /// The uptime before which there is no new producer.
    retry_at: Uptime,
}

/// Collects librdkafka's callbacks.
#[derive(Default)]
struct Reports(Mutex<ReportState>);

#[derive(Default)]
struct ReportState {
    steps: VecDeque<Step>,
    callbacks: u64,
    /// The latest problem.
    error: Option<String>,
    /// Why a connection could not be made, which is often only the effect of `error`.
    disconnection: Option<String>,
    /// An event was not delivered, and librdkafka has given up on it.
    has_failed: bool,
}

/// Events that were sent together.
struct Step {
    /// The offset after the last one.
    end: u64,
    sent: u64,
    acknowledged: u64,
}

impl ClientContext for Reports {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        let mut state = self.0.lock();
        state.callbacks += 1;
        if let Some(cause) = connection_failure(facility, message) {
            state.disconnection = Some(cause);
        }
        tracing::debug!(facility, "librdkafka: {message}");
    }

    fn error(&self, error: ClientError, reason: &str) {
        let mut state = self.0.lock();
        state.callbacks += 1;
        // This summary follows the error that names the cause.
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            state.error = Some(reason.into());
        }
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, offset: usize) {
        let mut state = self.0.lock();
        state.callbacks += 1;
        if let Err((error, _)) = result {
            if !std::mem::replace(&mut state.has_failed, true) {
                state.error = Some(error.to_string());
            }
            return;
        }
        let at = state.steps.partition_point(|step| step.end <= offset as u64);
        if let Some(step) = state.steps.get_mut(at) {
            step.acknowledged += 1;
        }
    }
}

impl Forwarder {
    /// Continues from the cursor in the log's directory.
    pub(crate) fn new(options: &KafkaOptions, form: EventForm, log: &Log) -> Result<Self, KafkaError> {
        let mut config = client_config(options, &DEFAULTS)?;
        // `MAX_IN_FLIGHT` bounds the queue, and a lower limit would only cause errors.
        config.remove("queue.buffering.max.messages").remove("queue.buffering.max.kbytes");
        let producer = config.create_with_context(Reports::default()).map_err(config_error)?;
        let dir = &log.dir;
        let cursor = fs::read_to_string(dir.join("cursor")).ok().and_then(|text| text.trim().parse::<u64>().ok());
        // A power failure may have cut the log short, or emptied the cursor.
        let acknowledged = cursor.unwrap_or(log.start()).min(log.end());
        let forwarder = Self {
            config,
            topic: options.topic.clone(),
            form,
            producer: Some(producer),
            reader: LogReader::new(dir, acknowledged),
            acknowledged,
            window: MAX_IN_FLIGHT,
            retry_at: Uptime::ZERO,
        };
        forwarder.save_cursor(log);
        Ok(forwarder)
    }

    /// Collects acknowledgements and sends more events, without blocking. Returns the first offset that is still
    /// needed.
    pub(crate) fn step(&mut self, log: &Log, now: Uptime, metrics: &Metrics) -> u64 {
        let before = self.acknowledged;
        metrics.count_dropped(DropReason::SpoolFull, log.start().saturating_sub(self.acknowledged));
        self.acknowledged = self.acknowledged.max(log.start());
        if self.reader.next < self.acknowledged {
            self.reader = LogReader::new(&log.dir, self.acknowledged);
        }
        if let Err(error) = self.exchange(log, now, metrics) {
            report(error, metrics);
            self.reader = LogReader::new(&log.dir, self.acknowledged);
            self.retry_at = now + RETRY_DELAY;
            self.window = 1;
        }
        if self.acknowledged != before {
            self.save_cursor(log);
        }
        metrics.backlog.store(log.end().saturating_sub(self.acknowledged), Relaxed);
        self.acknowledged
    }

    /// After an error, the producer is gone. A new one also recovers from fatal errors of the idempotent protocol.
    fn exchange(&mut self, log: &Log, now: Uptime, metrics: &Metrics) -> Result<(), String> {
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None if now < self.retry_at => return Ok(()),
            None => self.config.create_with_context(Reports::default()).map_err(|it| config_error(it).to_string())?,
        };
        let result = self.collect(&producer, metrics).and_then(|()| self.send(&producer, log, metrics));
        match result {
            Ok(()) => self.producer = Some(producer),
            // Closing it waits for threads that may be blocked in a name lookup.
            Err(_) => drop(std::thread::Builder::new().spawn(move || drop(producer))),
        }
        result
    }

    fn collect(&mut self, producer: &BaseProducer<Reports>, metrics: &Metrics) -> Result<(), String> {
        let reports = &producer.context().0;
        // Without a timeout, each poll serves only one of the waiting reports.
        producer.poll(Duration::ZERO);
        while std::mem::take(&mut reports.lock().callbacks) > 0 {
            producer.poll(Duration::ZERO);
        }
        let mut state = reports.lock();
        let mut delivered = 0;
        // Events count once the cursor has passed them, so that resending them does not look like progress.
        while let Some(Step { end, sent, .. }) = state.steps.pop_front_if(|step| step.acknowledged == step.sent) {
            delivered += sent.min(end.saturating_sub(self.acknowledged));
            self.window = MAX_IN_FLIGHT.min(self.window + end.saturating_sub(self.acknowledged));
            self.acknowledged = self.acknowledged.max(end);
        }
        metrics.delivered.fetch_add(delivered, Relaxed);
        if delivered > 0 {
            metrics.progress.lock().error = None;
        }
        let explain = |cause| if metrics.delivered.load(Relaxed) == 0 { with_advice(cause) } else { cause };
        match state.error.take() {
            Some(error) if state.has_failed => return Err(error),
            Some(error) => report(explain(error), metrics),
            None => {}
        }
        if let Some(cause) = state.disconnection.take()
            && metrics.progress.lock().error.is_none()
        {
            report(explain(cause), metrics);
        }
        Ok(())
    }

    fn send(&mut self, producer: &BaseProducer<Reports>, log: &Log, metrics: &Metrics) -> Result<(), String> {
        let start = self.reader.next;
        let mut sent = 0;
        // librdkafka may still hold events that have left the log.
        let in_flight = (start - self.acknowledged).max(producer.in_flight_count() as u64);
        let end = log.end().min(start + self.window.saturating_sub(in_flight).min(MAX_STEP));
        while self.reader.next < end {
            let expected = self.reader.next;
            let read = self.reader.read().map_err(|error| format!("cannot read the spool: {error}"))?;
            let Some((offset, line)) = read else { break };
            metrics.count_dropped(DropReason::Invalid, offset - expected);
            // The spool may date from before a change of `events.form`.
            let is_allowed = self.form == EventForm::Recovery || raw_field(line, "\"address\":").is_none();
            let Some(key) = raw_field(line, "\"info_hash\":").filter(|_| is_allowed && time_of(line).is_some()) else {
                metrics.count_dropped(DropReason::Invalid, 1);
                continue;
            };
            // The record gets the present time. Kafka 4 would refuse an event's for good if a wrong clock had set it.
            let mut record = BaseRecord::with_opaque_to(&self.topic, offset as usize).key(key).payload(line);
            record.headers = raw_field(line, "\"traceparent\":")
                .map(|value| OwnedHeaders::new().insert(Header { key: TRACEPARENT, value: Some(value) }));
            producer.send(record).map_err(|(error, _)| error.to_string())?;
            sent += 1;
        }
        if self.reader.next > start {
            producer.context().0.lock().steps.push_back(Step { end: self.reader.next, sent, acknowledged: 0 });
        }
        Ok(())
    }

    fn save_cursor(&self, log: &Log) {
        // Without it, a restart merely sends events again.
        let _ = fs::write(log.dir.join("cursor"), format!("{}\n", self.acknowledged));
    }
}

/// Keeps an error for the health condition, and logs the first of a series.
///
/// A timeout is only an effect, so it never replaces an earlier error. While a broker refuses records for want of
/// replicas, librdkafka reports only timeouts, so a first timeout names that cause.
fn report(mut error: String, metrics: &Metrics) {
    let last = &mut metrics.progress.lock().error;
    if error.contains("timed out") {
        if last.is_some() {
            return;
        }
        error += "; the broker is silent, or a replica is missing";
    }
    if last.is_none() {
        tracing::warn!(event = "kafka_failed", %error, "cannot send announce events to Kafka; they wait on the disk");
    }
    *last = Some(error);
}
