//! Reads all partitions of a topic. It joins no consumer group and commits nothing: the caller keeps the offsets.
//!
//! A group's offsets would outlive the restored peers, so a replay after a second loss would skip everything.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError as ClientError, RDKafkaErrorCode};
use rdkafka::{ClientContext, Message, Offset, TopicPartitionList};
use tidings_common::clock::{Clock, Uptime};

use super::{client_config, config_error, connection_failure, with_advice};
use crate::{Gap, Item, KafkaError, KafkaOptions, Offsets, ReadOptions, Source, SourceError, time_of};

const DEFAULTS: [(&str, &str); 5] = [
    // librdkafka requires a group even for a fixed assignment.
    ("group.id", "tidings"),
    // By default, it stops fetching for a second whenever its queue is full.
    ("fetch.queue.backoff.ms", "20"),
    ("fetch.wait.max.ms", "200"),
    // A short queue reuses its memory, which saves most of the page faults.
    ("queued.min.messages", "16000"),
    ("max.partition.fetch.bytes", "262144"),
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_READ_TIME: Duration = Duration::from_millis(500);
/// Time without an event after which reading up to the end fails.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Interval at which a follower looks for added partitions.
const REFRESH_INTERVAL: Duration = Duration::from_mins(1);

/// Keeps the latest error, which explains a timeout better than the timeout does.
#[derive(Default)]
struct LastError(Mutex<Option<String>>);

impl ClientContext for LastError {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        if let Some(cause) = connection_failure(facility, message) {
            self.0.lock().get_or_insert(cause);
        }
    }

    fn error(&self, error: ClientError, reason: &str) {
        use RDKafkaErrorCode::{AllBrokersDown, GroupAuthorizationFailed, PartitionEOF};
        if !matches!(error.rdkafka_error_code(), Some(AllBrokersDown | GroupAuthorizationFailed | PartitionEOF)) {
            *self.0.lock() = Some(reason.into());
        }
    }
}

impl ConsumerContext for LastError {}

struct Partition {
    name: String,
    start: i64,
    next: i64,
    /// The high watermark when the partition was opened.
    end: i64,
    /// Everything that it held then has been read. `end` alone cannot tell: the last offsets may be transaction markers,
    /// and Tansu 0.6.0 reports too low a watermark.
    is_caught_up: bool,
    /// The offsets from this one up to `next` were deleted before they were read.
    deleted_from: Option<i64>,
}

struct KafkaSource {
    consumer: BaseConsumer<LastError>,
    topic: String,
    brokers: String,
    options: ReadOptions,
    clock: Arc<dyn Clock>,
    partitions: Vec<Partition>,
    /// When it was opened, in milliseconds since the Unix epoch.
    opened: u64,
    /// Uptimes of the last event and of the last look at the partitions.
    progressed: Uptime,
    refreshed: Uptime,
    /// Uptime before which there is no further warning.
    warn_at: Cell<Uptime>,
    /// A partition has stopped, because its offset is out of range.
    must_reassign: bool,
}

pub(crate) fn consume(
    kafka: &KafkaOptions,
    options: ReadOptions,
    clock: Arc<dyn Clock>,
) -> Result<Box<dyn Source>, KafkaError> {
    let mut config = client_config(kafka, &DEFAULTS)?;
    config.set("enable.auto.commit", "false").set("enable.auto.offset.store", "false");
    config.set("auto.offset.reset", "error").set("enable.partition.eof", "true");
    let mut source = KafkaSource {
        consumer: config.create_with_context(LastError::default()).map_err(config_error)?,
        topic: kafka.topic.clone(),
        brokers: kafka.brokers.clone(),
        options,
        warn_at: Cell::default(),
        partitions: Vec::new(),
        opened: clock.now().wall_millis,
        progressed: Uptime::ZERO,
        refreshed: Uptime::ZERO,
        must_reassign: true,
        clock,
    };
    source.refresh().map_err(|error| {
        // The cause is among the queued errors and log messages.
        let _ = std::iter::from_fn(|| source.consumer.poll(POLL_TIMEOUT)).take(10).count();
        source.failure(&error)
    })?;
    source.progressed = source.clock.uptime();
    Ok(Box::new(source))
}

impl KafkaSource {
    /// A broker's refusal speaks for itself. librdkafka's own errors, which have negative codes, follow an earlier cause.
    fn failure(&self, error: &ClientError) -> KafkaError {
        let is_refusal = error.rdkafka_error_code().is_some_and(|code| code as i32 > 0);
        let cause = self.consumer.context().0.lock().take().filter(|_| !is_refusal);
        let cause = if self.partitions.is_empty() { cause.map(with_advice) } else { cause };
        let reason = cause.unwrap_or_else(|| error.to_string());
        KafkaError::Request { topic: self.topic.clone(), brokers: self.brokers.clone(), reason }
    }

    fn warn(&self, error: &ClientError, each: &mut dyn FnMut(Item<'_>)) {
        let now = self.clock.uptime();
        if now >= self.warn_at.get() {
            self.warn_at.set(now + WARNING_INTERVAL);
            each(Item::Warning(self.failure(error).to_string()));
        }
    }

    /// Assigns all partitions, if there are new ones or one has stopped.
    fn refresh(&mut self) -> Result<(), ClientError> {
        self.refreshed = self.clock.uptime();
        let metadata = self.consumer.fetch_metadata(Some(&self.topic), REQUEST_TIMEOUT)?;
        let unknown = ClientError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition);
        let count = match metadata.topics().first().map(|topic| (topic.error(), topic.partitions().len())) {
            Some((Some(error), _)) => return Err(ClientError::MetadataFetch(error.into())),
            None | Some((None, 0)) => return Err(unknown),
            Some((None, count)) => count.max(self.partitions.len()),
        };
        if count == self.partitions.len() && !self.must_reassign {
            return Ok(());
        }
        self.must_reassign = true;
        let mut times = TopicPartitionList::new();
        let mut assignment = TopicPartitionList::new();
        for id in 0..count as i32 {
            times.add_partition_offset(&self.topic, id, Offset::Offset(self.options.since as i64))?;
        }
        let by_time = if_available(self.consumer.offsets_for_times(times, REQUEST_TIMEOUT))?.unwrap_or_default();
        for id in 0..count {
            let watermarks = if_available(self.consumer.fetch_watermarks(&self.topic, id as i32, REQUEST_TIMEOUT))?;
            let (low, high) = watermarks.unwrap_or((0, i64::MAX));
            if id == self.partitions.len() {
                let name = format!("{}/{id}", self.topic);
                let saved = self.options.offsets.get(&name).map_or(0, |offset| *offset as i64);
                // "No event is that recent" is also the answer of a broker that cannot seek by time, so it is ignored.
                let recent = match by_time.find_partition(&self.topic, id as i32).map(|it| it.offset()) {
                    Some(Offset::Offset(offset)) if offset > low && offset < high => offset,
                    _ => 0,
                };
                let start = if saved > high { recent } else { saved.max(recent) };
                self.partitions.push(Partition {
                    name,
                    start: start.max(low),
                    next: start,
                    end: high,
                    is_caught_up: false,
                    deleted_from: None,
                });
            }
            let partition = &mut self.partitions[id];
            if partition.next > high {
                // The topic was recreated or truncated.
                (partition.start, partition.next, partition.end) = (low, 0, high);
            }
            let lacks_offset = watermarks.is_none() && partition.next == 0;
            if partition.next < low || lacks_offset {
                partition.deleted_from.get_or_insert(partition.next);
                partition.next = low;
            }
            let offset = if lacks_offset { Offset::Beginning } else { Offset::Offset(partition.next) };
            assignment.add_partition_offset(&self.topic, id as i32, offset)?;
        }
        self.consumer.assign(&assignment)?;
        self.must_reassign = false;
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        self.partitions.iter().all(|it| it.is_caught_up)
    }
}

/// A new leader without enough replicas does not tell where a partition ends (KIP-207), but serves it from its beginning.
fn if_available<T>(offsets: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match offsets {
        Err(error) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::OffsetNotAvailable) => Ok(None),
        offsets => offsets.map(Some),
    }
}

impl Partition {
    /// `event` is the first one after the deleted offsets, or empty if there is none.
    fn report_gap(&mut self, event: &[u8], since: u64, each: &mut dyn FnMut(Item<'_>)) {
        if let Some(first) = self.deleted_from.take()
            && let Some(gap) = Gap::before(&self.name, first as u64, self.next as u64, event, since)
        {
            each(Item::Gap(gap));
        }
    }
}

impl Source for KafkaSource {
    fn read(&mut self, max_events: usize, each: &mut dyn FnMut(Item<'_>)) -> Result<bool, SourceError> {
        let started = self.clock.uptime();
        let ReadOptions { since, follow, .. } = &self.options;
        let since = *since;
        let follow = *follow;
        let mut count = 0;
        if (self.must_reassign || (follow && started >= self.refreshed + REFRESH_INTERVAL))
            && let Err(error) = self.refresh()
        {
            self.warn(&error, each);
        }
        while count < max_events {
            // Waiting is slower than polling even if there is an event, and a follower must not wait to fill a batch.
            let may_wait = || (follow || !self.is_at_end()) && self.clock.uptime() < started + MAX_READ_TIME;
            let wait = || may_wait().then(|| self.consumer.poll(POLL_TIMEOUT)).flatten();
            let Some(polled) = self.consumer.poll(Duration::ZERO).or_else(wait) else { break };
            match polled {
                Ok(message) => {
                    let Some(partition) = self.partitions.get_mut(message.partition() as usize) else { continue };
                    let offset = message.offset();
                    let bytes = message.payload().unwrap_or_default();
                    partition.next = offset;
                    partition.report_gap(bytes, since, each);
                    (partition.next, count) = (offset + 1, count + 1);
                    // A busy partition may never be at its end.
                    partition.is_caught_up |= offset >= partition.end && time_of(bytes) > Some(self.opened);
                    each(Item::Event { partition: &partition.name, offset: offset as u64, bytes });
                }
                Err(ClientError::PartitionEOF(id)) => {
                    let has_events = self.partitions.iter().any(|it| it.start < it.end);
                    let Some(partition) = self.partitions.get_mut(id as usize) else { continue };
                    // An idle partition ends up empty. If retention is too short, the others show that.
                    partition.deleted_from.take_if(|first| *first == 0 && has_events);
                    partition.report_gap(&[], since, each);
                    partition.is_caught_up = true;
                }
                Err(error) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::AutoOffsetReset) => {
                    self.must_reassign = true;
                    break;
                }
                // librdkafka looks for the coordinator of the group, which is never joined.
                Err(error) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                Err(error @ ClientError::MessageConsumptionFatal(_)) => return Err(self.failure(&error).into()),
                Err(error) => self.warn(&error, each),
            }
        }
        let now = self.clock.uptime();
        let is_at_end = self.is_at_end();
        if count > 0 {
            self.progressed = now;
            // Whatever has failed before does not explain a later error.
            self.consumer.context().0.lock().take();
        } else if !follow && !is_at_end && now > self.progressed + STALL_TIMEOUT {
            return Err(self.failure(&ClientError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut)).into());
        }
        Ok(is_at_end)
    }

    fn offsets(&self) -> Offsets {
        self.partitions.iter().map(|it| (it.name.clone(), it.deleted_from.unwrap_or(it.next) as u64)).collect()
    }

    fn progress(&self) -> f64 {
        let sum =
            |upto: fn(&Partition) -> i64| self.partitions.iter().map(|it| (upto(it) - it.start) as f64).sum::<f64>();
        (sum(|it| it.next.min(it.end)) / sum(|it| it.end).max(1.0)).clamp(0.0, 1.0)
    }
}
