//! The timeline: what has happened in the cluster, stored on every node.
//!
//! Each node records what it does and sees itself: the commands that it takes, its starts and stops, its conditions, and the
//! shifts of its probes. Recording only takes a lock. A worker then stores the rows in a
//! [database of their own](Database::Timeline), which replicates them. Nothing waits for that, so a failing disk costs only
//! history.
//!
//! The database is separate because readiness, stops and backups depend on the other tables, and must not wait for one
//! that is written every minute.

mod commands;
pub(crate) mod shift;
mod storage;
mod table;
#[cfg(feature = "test-util")]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use ipnet::IpNet;
use itertools::Itertools;
use parking_lot::Mutex;
use tidings_api::{EntryKind, Severity, TimelineEntry};
use tidings_common::clock::Clock;
use tidings_telemetry::events::Event;
#[cfg(doc)]
use tidings_tracker::metadata::Database;
use tidings_tracker::metadata::{ChangeHeader, Table};
use tokio::sync::Notify;

use self::commands::Commands;
pub use self::commands::{Description, Invocation};
use self::shift::Shift;
pub use self::storage::Storage;
pub(crate) use self::table::DAY_MILLIS;
use self::table::{KINDS, Key, Part, Row, TimelineSchema, rows_since};

/// A problem that comes back within this time continues its entry.
const FLAP_MILLIS: u64 = 10 * 60 * 1000;
/// A node stores its shift and its conditions this often while nothing changes.
pub(crate) const HEARTBEAT_MILLIS: u64 = 60_000;
/// A shift or a condition that has not been stored for this long has ended with its node.
pub(crate) const STALE_MILLIS: u64 = HEARTBEAT_MILLIS * 3 / 2;
/// Further rows are dropped while so many wait for the disk.
const MAX_UNWRITTEN: usize = 4096;
const MAX_TEXT_CHARS: usize = 500;
/// The name of the entries about a node's own version, settings and keys.
pub(crate) const SETUP_CHANGED: &str = "setup_changed";

/// This node's copy of the timeline.
pub struct Timeline {
    node: String,
    /// The identity of the cluster.
    cluster: u64,
    clock: Arc<dyn Clock>,
    /// Empty until the files are open.
    table: OnceLock<Arc<Table<TimelineSchema>>>,
    unwritten: Mutex<BTreeMap<Key, Row>>,
    /// This node's problems that can still be continued, each with the number of its row.
    recurring: Mutex<Vec<(u64, TimelineEntry)>>,
    commands: Mutex<Commands>,
    recorded: Notify,
}

impl Timeline {
    /// Creates a timeline that keeps its rows in memory until a [`Storage`] takes them.
    pub fn new(node: String, cluster: u64, clock: Arc<dyn Clock>) -> Self {
        Self {
            node,
            cluster,
            clock,
            table: OnceLock::new(),
            unwritten: Mutex::default(),
            recurring: Mutex::default(),
            commands: Mutex::default(),
            recorded: Notify::new(),
        }
    }

    /// Records what a request to the admin API has `stored`.
    pub fn note_request(
        &self,
        invocation: Option<Invocation>,
        stored: &[(&'static str, ChangeHeader)],
        description: Option<Description>,
    ) {
        // Held until the row is queued, so that an earlier sum cannot replace a later one.
        let mut commands = self.commands.lock();
        if let Some((id, entry)) = commands.add(invocation, stored, description) {
            self.put_entry(id, entry);
        }
    }

    /// Records a change of this node's version, settings or keys.
    pub fn note_setup(&self, Description { subject, text }: Description) {
        let entry = TimelineEntry { kind: EntryKind::Change, subject, ..self.event(SETUP_CHANGED, text) };
        self.put_entry(rand::random(), entry);
    }

    /// Records something that this node has just done. `what` follows its ID, as in `stopped`.
    pub(crate) fn note_own(&self, name: &str, what: &str) {
        self.put_entry(rand::random(), self.event(name, format!("node {} {what}", self.node)));
    }

    fn event(&self, name: &str, text: String) -> TimelineEntry {
        let time_unix_millis = self.clock.now().wall_millis;
        TimelineEntry { time_unix_millis, name: name.into(), subject: self.node.clone(), text, ..Default::default() }
    }

    /// Records an event of the log.
    pub(crate) fn note_logged(&self, mut event: Event) {
        let severity = match &*event.level {
            "error" => Some(Severity::Error),
            "warn" => Some(Severity::Warning),
            _ => None,
        };
        let subject = event.fields.remove("node").unwrap_or_else(|| self.node.clone());
        // What follows a colon is a detail, which can quote the lines of a list.
        let message = event.message.split(": ").next().unwrap_or_default();
        let text = match message.strip_prefix("node ") {
            Some(rest) => format!("node {subject} {rest}"),
            None => format!("node {subject}: {message}"),
        };
        let time_unix_millis = event.time_unix_millis;
        let entry = TimelineEntry { time_unix_millis, severity, subject, ..self.event(&event.name, text) };
        if severity.is_some() { self.note_problem(entry) } else { self.put_entry(rand::random(), entry) }
    }

    /// Records that a problem has begun, goes on or has ended. Each of its severities has an entry of its own, so that a
    /// moment's error within a long warning is no long incident.
    pub(crate) fn note_problem(&self, mut entry: TimelineEntry) {
        let mut recurring = self.recurring.lock();
        let now = self.clock.now().wall_millis;
        recurring.retain(|(_, it)| now.abs_diff(it.end()) < FLAP_MILLIS);
        let is_same =
            |it: &TimelineEntry| (&it.name, &it.subject, it.severity) == (&entry.name, &entry.subject, entry.severity);
        let mut id = rand::random();
        if let Some(at) = recurring.iter().position(|(_, it)| is_same(it)) {
            let (earlier_id, earlier) = recurring.swap_remove(at);
            id = earlier_id;
            let absence = if earlier.ongoing { 0 } else { entry.time_unix_millis.saturating_sub(earlier.end()) };
            entry = TimelineEntry {
                until_unix_millis: Some(entry.end()),
                ongoing: entry.ongoing,
                recurrences: earlier.recurrences.saturating_add((!earlier.ongoing).into()),
                absent_millis: earlier.absent_millis.saturating_add(absence),
                ..earlier
            };
        }
        recurring.push((id, entry.clone()));
        self.put_entry(id, entry);
    }

    fn put_entry(&self, id: u64, entry: TimelineEntry) {
        let key = (Part::Entries(entry.kind), Some((entry.time_unix_millis, id)));
        let entry = TimelineEntry { text: without_addresses(&entry.text), nodes: vec![self.node.clone()], ..entry };
        self.put(key, Row::Entry(Arc::new(entry)));
    }

    /// Begins a shift of this node.
    pub(crate) fn new_shift(&self, now: u64) -> Shift {
        Shift::new(self.node.clone(), self.cluster, now)
    }

    pub(crate) fn put_shift(&self, shift: Shift) {
        let id = siphasher::sip::SipHasher13::new().hash(shift.node.as_bytes());
        self.put((Part::Shifts, Some((shift.since, id))), Row::Shift(Arc::new(shift)));
    }

    fn put(&self, key: Key, row: Row) {
        let mut unwritten = self.unwritten.lock();
        if unwritten.len() < MAX_UNWRITTEN || unwritten.contains_key(&key) {
            unwritten.insert(key, row);
            self.recorded.notify_one();
        }
    }

    /// Whether the rows of earlier runs have been read.
    pub(crate) fn is_open(&self) -> bool {
        self.table.get().is_some()
    }

    /// Returns the stored and the unwritten rows of a part from the time `since` on, in order.
    fn rows(&self, part: Part, since: u64) -> Vec<(Key, Row)> {
        // A row leaves these only once the table has it, so they are read first.
        let range = (part, Some((since, 0)))..=(part, Some((u64::MAX, u64::MAX)));
        let unwritten = self.unwritten.lock().range(range).map(|(key, row)| (*key, row.clone())).collect_vec();
        let Some(snapshot) = self.table.get().map(|table| table.snapshot()) else { return unwritten };
        let stored = rows_since(snapshot.index(), part, since).cloned();
        unwritten.into_iter().merge_by(stored, |a, b| a.0 <= b.0).dedup_by(|a, b| a.0 == b.0).collect()
    }

    /// Returns the entries of one kind that have begun since a time, oldest first.
    pub(crate) fn entries_of(&self, kind: EntryKind, since: u64) -> Vec<Arc<TimelineEntry>> {
        let rows = self.rows(Part::Entries(kind), since).into_iter();
        rows.filter_map(|(_, row)| if let Row::Entry(entry) = row { Some(entry) } else { None }).collect()
    }

    /// Returns all entries, oldest first.
    pub(crate) fn entries(&self) -> Vec<Arc<TimelineEntry>> {
        let kinds = KINDS.map(|kind| self.entries_of(kind, 0)).into_iter();
        kinds.kmerge_by(|a, b| a.time_unix_millis < b.time_unix_millis).collect()
    }

    /// Returns the shifts of this cluster that have begun since a time, oldest first.
    pub(crate) fn shifts(&self, since: u64) -> Vec<Arc<Shift>> {
        let rows = self.rows(Part::Shifts, since).into_iter();
        let shifts = rows.filter_map(|(_, row)| if let Row::Shift(shift) = row { Some(shift) } else { None });
        shifts.filter(|shift| shift.cluster == self.cluster).collect()
    }
}

/// Shortens a text, and replaces each bare address or network, which a setting or a condition can quote. Those of nodes have
/// a port, and stay.
fn without_addresses(text: &str) -> String {
    let words = text.chars().chunk_by(|it| it.is_alphanumeric() || ".:/".contains(*it));
    let mut words = words.into_iter().map(|(_, word)| word.collect::<String>()).peekable();
    let mut out = String::new();
    while let Some(word) = words.next() {
        let has_port = words.peek().is_some_and(|next| next == "]") && !word.contains('/');
        let bare = word.trim_end_matches(['.', ':']);
        let is_address = |it: &str| it.parse::<IpAddr>().is_ok() || it.parse::<IpNet>().is_ok();
        if has_port || !(is_address(&word) || is_address(bare)) {
            out += &word;
        } else {
            out += "(an address)";
            out += if is_address(&word) { "" } else { &word[bare.len()..] };
        }
    }
    out.chars().take(MAX_TEXT_CHARS).collect()
}
