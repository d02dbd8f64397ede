//! What has happened to this process lately, for operators: the log lines with the event names below, whatever the log
//! level. There is one list for a process, as there is one log.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::field::{Field, Visit};
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{FilterFn, LevelFilter};
use tracing_subscriber::layer::Context;
use utoipa::ToSchema;

use crate::clock::{Clock, SystemClock};

/// Events that are kept; the oldest goes first.
const KEPT: usize = 512;
/// The most fields that are kept of an event.
const FIELDS: usize = 8;
/// Bytes of a message, and of the value of a field; the rest is cut off.
const TEXT: usize = 240;
/// Frequent events: several in a row become one entry, with the time of the last.
const REPEATED: [&str; 3] = ["comparison_finished", "link_refused", "owner_refilled"];

/// The events that are kept, each with the least severe level that counts: some less severe lines have the same name.
const NAMES: [(&str, Level); 27] = [
    ("certificates_revoked", Level::DEBUG),
    ("clock_refused", Level::DEBUG),
    ("clock_skewed", Level::DEBUG),
    ("comparison_finished", Level::DEBUG),
    ("conflict_detected", Level::DEBUG),
    ("gossip_restarted", Level::DEBUG),
    ("handoff_completed", Level::DEBUG),
    ("leave_completed", Level::DEBUG),
    ("leave_started", Level::INFO),
    ("link_refused", Level::DEBUG),
    ("member_down", Level::DEBUG),
    ("member_joined", Level::DEBUG),
    ("member_leaving", Level::DEBUG),
    ("member_left", Level::DEBUG),
    ("member_recovered", Level::DEBUG),
    ("member_restarted", Level::DEBUG),
    ("node_started", Level::DEBUG),
    ("owner_failed", Level::DEBUG),
    ("owner_refilled", Level::DEBUG),
    ("owner_restarted", Level::DEBUG),
    ("partitions_taken_over", Level::DEBUG),
    ("pause_detected", Level::DEBUG),
    ("peer_reconnected", Level::DEBUG),
    ("peer_unreachable", Level::DEBUG),
    ("placement_changed", Level::DEBUG),
    ("reload_completed", Level::DEBUG),
    ("reload_failed", Level::INFO),
];

/// Something that has happened to a node.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct Event {
    /// Milliseconds since the Unix epoch, by the clock of the node.
    pub wall_millis: u64,
    /// `error`, `warn`, `info` or `debug`.
    pub level: String,
    /// A stable name, such as `member_down`.
    pub name: String,
    /// A sentence.
    pub message: String,
    pub fields: BTreeMap<String, String>,
    /// How often it has happened in a row.
    pub times: u32,
}

static LAST: Mutex<VecDeque<Event>> = Mutex::new(VecDeque::new());

/// The last events, oldest first.
pub fn last() -> Vec<Event> {
    LAST.lock().iter().cloned().collect()
}

/// The layer that keeps them.
pub fn layer<S: Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>>() -> impl Layer<S> {
    let wanted = FilterFn::new(is_wanted).with_max_level_hint(LevelFilter::DEBUG);
    Keep { clock: SystemClock::start() }.with_filter(wanted)
}

fn is_wanted(metadata: &Metadata<'_>) -> bool {
    metadata.is_event()
        && *metadata.level() <= Level::DEBUG
        && metadata.target().starts_with("tidings")
        && metadata.fields().field("event").is_some()
}

struct Keep {
    clock: SystemClock,
}

impl<S: Subscriber> Layer<S> for Keep {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = Line::default();
        event.record(&mut line);
        let level = *event.metadata().level();
        if NAMES.iter().any(|(name, least)| *name == line.name && level <= *least) && !line.is_idle() {
            keep(&mut LAST.lock(), line.event(level, self.clock.now().wall_millis));
        }
    }
}

fn keep(events: &mut VecDeque<Event>, mut event: Event) {
    if REPEATED.contains(&&*event.name)
        && let Some(last) = events.pop_back_if(|last| last.name == event.name)
    {
        event.times = last.times.saturating_add(1);
    }
    if events.len() >= KEPT {
        events.pop_front();
    }
    events.push_back(event);
}

/// The fields of a log line.
#[derive(Default)]
struct Line {
    name: String,
    message: String,
    fields: BTreeMap<String, String>,
}

impl Line {
    /// A comparison that found nothing to repair.
    fn is_idle(&self) -> bool {
        self.fields.get("buckets_differed").is_some_and(|differed| differed == "0")
    }

    fn event(self, level: Level, wall_millis: u64) -> Event {
        let Self { name, message, fields } = self;
        Event { wall_millis, level: level.as_str().to_ascii_lowercase(), name, message, fields, times: 1 }
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = Cut(String::new());
        // Fails once it is long enough.
        let _ = write!(text, "{value:?}");
        match field.name() {
            "event" => self.name = text.0,
            "message" => self.message = text.0,
            name if self.fields.len() < FIELDS => _ = self.fields.insert(name.to_owned(), text.0),
            _ => {}
        }
    }
}

/// A text that takes no more than [`TEXT`] bytes.
struct Cut(String);

impl fmt::Write for Cut {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = TEXT - self.0.len();
        self.0.push_str(&text[..text.floor_char_boundary(room)]);
        if text.len() > room { Err(fmt::Error) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn named_lines_are_kept_and_others_are_not() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer()), || {
            tracing::debug!(event = "pull_started", partition = 7, "a line of no interest");
            tracing::info!("no event");
            tracing::debug!(event = "leave_started", "the lesser of two lines");
            let long = "ß".repeat(TEXT);
            tracing::info!(event = "partitions_taken_over", node = %"eu-2", partitions = 43, "a node is down, {long}");
            tracing::debug!(event = "comparison_finished", buckets_differed = 0, "equal");
            for partition in 0..9 {
                tracing::debug!(event = "comparison_finished", partition, buckets_differed = 1, "repaired");
            }
        });
        // Other tests of this process may add to the list.
        let events: Vec<_> = last().into_iter().filter(|event| event.name != "owner_failed").collect();
        let takeover = events.iter().find(|event| event.name == "partitions_taken_over").unwrap();
        assert_eq!((&*takeover.level, takeover.times), ("info", 1));
        assert_eq!(takeover.fields["node"], "eu-2");
        assert_eq!(takeover.fields["partitions"], "43");
        assert!(takeover.message.starts_with("a node is down, ß") && takeover.message.len() <= TEXT);
        assert!(takeover.wall_millis > 1_700_000_000_000);
        let repaired = events.iter().find(|event| event.name == "comparison_finished").unwrap();
        assert_eq!((repaired.times, &*repaired.fields["partition"]), (9, "8"));
        assert!(!events.iter().any(|event| event.name == "pull_started" || event.name == "leave_started"));
    }

    #[test]
    fn the_oldest_goes_first() {
        let mut events = VecDeque::new();
        for millis in 0..2 * KEPT as u64 {
            let line = Line { name: "member_joined".into(), ..Line::default() };
            keep(&mut events, line.event(Level::INFO, millis));
        }
        assert_eq!((events.len(), events[0].wall_millis), (KEPT, KEPT as u64));
    }
}
