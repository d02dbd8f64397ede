//! A process-wide buffer of recent operational events, captured from the log regardless of the log level.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_common::clock::{Clock, SystemClock};
use tracing::field::{Field, Visit};
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{FilterFn, LevelFilter};
use tracing_subscriber::layer::Context;
use utoipa::ToSchema;

/// Buffer capacity. The oldest event is evicted first.
const MAX_EVENTS: usize = 512;
/// Maximum number of fields stored per event.
const MAX_FIELDS: usize = 8;
/// Maximum length of a message or field value in bytes. Longer text is truncated.
const MAX_TEXT_LEN: usize = 240;
/// Frequent events. Consecutive occurrences collapse into one entry with the latest timestamp.
const REPEATED: [&str; 3] = ["comparison_finished", "link_refused", "owner_refilled"];

/// Captured event names with their minimum severity, which excludes debug lines that reuse a name.
const NAMES: [(&str, Level); 32] = [
    ("certificates_revoked", Level::DEBUG),
    ("clock_refused", Level::DEBUG),
    ("clock_skewed", Level::DEBUG),
    ("comparison_finished", Level::DEBUG),
    ("condition_cleared", Level::DEBUG),
    ("condition_raised", Level::DEBUG),
    ("conflict_detected", Level::DEBUG),
    ("gossip_restarted", Level::DEBUG),
    ("handoff_completed", Level::DEBUG),
    ("leave_started", Level::INFO),
    ("link_refused", Level::DEBUG),
    ("member_down", Level::DEBUG),
    ("member_joined", Level::DEBUG),
    ("member_leaving", Level::DEBUG),
    ("member_left", Level::DEBUG),
    ("member_recovered", Level::DEBUG),
    ("member_restarted", Level::DEBUG),
    ("member_stopped", Level::DEBUG),
    ("network_fault_detected", Level::DEBUG),
    ("network_faults_cleared", Level::DEBUG),
    ("node_reconnected", Level::DEBUG),
    ("node_started", Level::DEBUG),
    ("node_unreachable", Level::DEBUG),
    ("owner_failed", Level::DEBUG),
    ("owner_refilled", Level::DEBUG),
    ("owner_restarted", Level::DEBUG),
    ("partitions_failed_over", Level::DEBUG),
    ("pause_detected", Level::DEBUG),
    ("placement_changed", Level::DEBUG),
    ("records_refused", Level::DEBUG),
    ("reload_completed", Level::DEBUG),
    ("reload_failed", Level::INFO),
];

/// An operational event on a node, such as a membership change.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct Event {
    /// Milliseconds since the Unix epoch, by the clock of the node.
    pub time_unix_millis: u64,
    /// `error`, `warn`, `info` or `debug`.
    pub level: String,
    /// A stable name, such as `member_down`.
    pub name: String,
    /// The log message.
    pub message: String,
    pub fields: BTreeMap<String, String>,
    /// Number of consecutive occurrences.
    pub count: u32,
}

static LAST: Mutex<VecDeque<Event>> = Mutex::new(VecDeque::new());

/// Returns the buffered events, oldest first.
pub fn last() -> Vec<Event> {
    LAST.lock().iter().cloned().collect()
}

/// Returns the `tracing` layer that fills the event buffer.
pub fn layer<S: Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>>() -> impl Layer<S> {
    let wanted = FilterFn::new(is_named_event).with_max_level_hint(LevelFilter::DEBUG);
    EventLayer { clock: SystemClock::start() }.with_filter(wanted)
}

fn is_named_event(metadata: &Metadata<'_>) -> bool {
    metadata.is_event()
        && *metadata.level() <= Level::DEBUG
        && metadata.target().starts_with("tidings")
        && metadata.fields().field("event").is_some()
}

struct EventLayer {
    clock: SystemClock,
}

impl<S: Subscriber> Layer<S> for EventLayer {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = Event { count: 1, ..Event::default() };
        event.record(&mut line);
        let level = *event.metadata().level();
        if NAMES.iter().any(|(name, least)| *name == line.name && level <= *least) && !line.is_idle() {
            line.level = level.as_str().to_ascii_lowercase();
            let mut last = LAST.lock();
            line.time_unix_millis = self.clock.now().wall_millis;
            keep(&mut last, line);
        }
    }
}

fn keep(events: &mut VecDeque<Event>, mut event: Event) {
    if REPEATED.contains(&&*event.name)
        && let Some(last) = events.pop_back_if(|last| last.name == event.name)
    {
        event.count = last.count.saturating_add(1);
    }
    if events.len() >= MAX_EVENTS {
        events.pop_front();
    }
    events.push_back(event);
}

impl Event {
    /// A comparison that found nothing to repair.
    fn is_idle(&self) -> bool {
        self.name == "comparison_finished" && self.fields.get("merged.changed").is_none_or(|changed| changed == "0")
    }
}

impl Visit for Event {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = Truncated(String::new());
        // Fails once it is long enough.
        let _ = write!(text, "{value:?}");
        match field.name() {
            "event" => self.name = text.0,
            "message" => self.message = text.0,
            name if self.fields.len() < MAX_FIELDS => _ = self.fields.insert(name.to_owned(), text.0),
            _ => {}
        }
    }
}

/// A writer that truncates at [`MAX_TEXT_LEN`] bytes.
struct Truncated(String);

impl fmt::Write for Truncated {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = MAX_TEXT_LEN - self.0.len();
        self.0.push_str(&text[..text.floor_char_boundary(room)]);
        if text.len() > room { Err(fmt::Error) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn captures_only_listed_events() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer()), || {
            tracing::debug!(event = "pull_started", partition = 7, "a line of no interest");
            tracing::info!("no event");
            tracing::debug!(event = "leave_started", "the lesser of two lines");
            let long = "ß".repeat(MAX_TEXT_LEN);
            tracing::info!(event = "partitions_failed_over", node = %"eu-2", partitions = 43, "a node is down, {long}");
            tracing::debug!(event = "comparison_finished", merged.changed = 0, "equal");
            for partition in 0..9 {
                tracing::debug!(event = "comparison_finished", partition, merged.changed = 1, "repaired");
            }
        });
        // Other tests of this process may add to the list.
        let events: Vec<_> = last().into_iter().filter(|event| event.name != "owner_failed").collect();
        let takeover = events.iter().find(|event| event.name == "partitions_failed_over").unwrap();
        assert_eq!((&*takeover.level, takeover.count), ("info", 1));
        assert_eq!(takeover.fields["node"], "eu-2");
        assert_eq!(takeover.fields["partitions"], "43");
        assert!(takeover.message.starts_with("a node is down, ß") && takeover.message.len() <= MAX_TEXT_LEN);
        assert!(takeover.time_unix_millis > 1_700_000_000_000);
        let repaired = events.iter().find(|event| event.name == "comparison_finished").unwrap();
        assert_eq!((repaired.count, &*repaired.fields["partition"]), (9, "8"));
        assert!(!events.iter().any(|event| event.name == "pull_started" || event.name == "leave_started"));
    }

    #[test]
    fn evicts_oldest_event() {
        let mut events = VecDeque::new();
        for millis in 0..2 * MAX_EVENTS as u64 {
            keep(&mut events, Event { name: "member_joined".into(), time_unix_millis: millis, ..Event::default() });
        }
        assert_eq!((events.len(), events[0].time_unix_millis), (MAX_EVENTS, MAX_EVENTS as u64));
    }
}
