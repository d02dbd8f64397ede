use std::sync::Arc;

use itertools::Itertools;
use tempfile::TempDir;
use tidings_api::{EntryKind, Severity, TimelineEntry};
use tidings_common::frozen::{Format, Schema};
use tidings_common::volume::Directory;
use tidings_tracker::metadata::testing::{START, WallClock};
use tidings_tracker::metadata::{Audit, Mutation};
use tidings_tracker::workers::WorkerRegistry;

use super::table::{Key, RETENTION_MILLIS, Row, horizons};
use super::*;
use crate::reports::period::merged;

const MINUTE: u64 = 60_000;

/// One run of a node, which ends without a stop when it is dropped.
struct Run {
    timeline: Arc<Timeline>,
    storage: Storage,
}

impl Run {
    fn start(dir: &TempDir, clock: &Arc<WallClock>) -> Self {
        let timeline = Arc::new(Timeline::new("eu-1".into(), 1, clock.clone()));
        let volume = Arc::new(Directory(dir.path().to_owned()));
        let storage = Storage::new(timeline.clone(), volume, None, WorkerRegistry::default().group());
        storage.open().unwrap();
        Self { timeline, storage }
    }

    fn condition(&self, severity: Severity, ongoing: bool) {
        let now = self.timeline.clock.now().wall_millis;
        self.timeline.note_problem(TimelineEntry {
            kind: EntryKind::Condition,
            time_unix_millis: now,
            until_unix_millis: Some(now),
            severity: Some(severity),
            ongoing,
            ..self.timeline.event("slow_link", severity.as_str().into())
        });
        self.storage.write().unwrap();
    }

    fn count(&self, kind: EntryKind) -> usize {
        self.timeline.entries_of(kind, 0).len()
    }
}

#[test]
fn flapping_condition_is_one_entry_even_across_a_restart() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START);
    for _ in 0..3 {
        let run = Run::start(&dir, &clock);
        run.condition(Severity::Warning, true);
        clock.advance(MINUTE);
        run.condition(Severity::Warning, false);
        clock.advance(9 * MINUTE);
    }
    clock.advance(2 * MINUTE);
    let run = Run::start(&dir, &clock);
    run.condition(Severity::Warning, true);
    clock.advance(MINUTE);
    run.condition(Severity::Error, true);
    let entries = run.timeline.entries();
    let lines = entries.iter().map(|it| (it.summary(), it.duration_millis() / MINUTE));
    assert_eq!(
        lines.collect_vec(),
        [
            ("eu-1: warning (the first of 3 times in 21m)".into(), 3),
            ("eu-1: warning".into(), 0),
            ("eu-1: error".into(), 0)
        ]
    );
}

#[test]
fn crash_is_dated_by_the_last_sign_of_life_and_a_stop_is_none() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START);
    let run = Run::start(&dir, &clock);
    run.timeline.put_shift(run.timeline.new_shift(START));
    run.storage.write().unwrap();
    clock.advance(45_000);
    run.storage.write().unwrap();
    drop(run);
    clock.advance(10 * MINUTE);
    for _ in 0..2 {
        let run = Run::start(&dir, &clock);
        run.storage.write().unwrap();
        let entries = run.timeline.entries();
        assert_eq!(
            entries.iter().map(|it| (&*it.name, it.time_unix_millis)).collect_vec(),
            [("node_crashed", START + 45_000)]
        );
        assert_eq!(run.timeline.shifts(0)[0].until, START + 45_000);
    }
}

#[test]
fn crash_with_a_lost_disk_is_not_dated_by_a_later_run() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START + 20_000);
    let run = Run::start(&dir, &clock);
    // As another node returns it.
    run.timeline.put_shift(run.timeline.new_shift(START));
    run.timeline.put_shift(Shift { has_ended: true, ..run.timeline.new_shift(START + 20_000) });
    clock.advance(30_000);
    run.storage.write().unwrap();
    drop(run);
    let entries = Run::start(&dir, &clock).timeline.entries();
    assert_eq!(entries.iter().map(|it| (&*it.name, it.time_unix_millis)).collect_vec(), [("node_crashed", START)]);
}

#[test]
fn conditions_go_before_events_and_changes_go_last() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START);
    let run = Run::start(&dir, &clock);
    let add = |kind, count| {
        for id in 0..count {
            run.timeline.put_entry(id, TimelineEntry { kind, ..run.timeline.event("it", String::new()) });
            clock.advance(1);
            run.storage.write().unwrap();
        }
    };
    add(EntryKind::Change, 40);
    add(EntryKind::Event, 30);
    add(EntryKind::Condition, 200);
    assert!((20..=31).contains(&run.count(EntryKind::Condition)));
    assert_eq!([EntryKind::Event, EntryKind::Change].map(|kind| run.count(kind)), [30, 40]);
    add(EntryKind::Event, 200);
    assert_eq!([EntryKind::Condition, EntryKind::Change].map(|kind| run.count(kind)), [0, 40]);
    assert!(run.timeline.entries().len() <= 101);
}

#[test]
fn entries_go_after_400_days_but_only_a_week_at_a_time() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START);
    let run = Run::start(&dir, &clock);
    for _ in 0..50 {
        run.timeline.note_own("node_started", "started");
        clock.advance(DAY_MILLIS);
    }
    run.storage.write().unwrap();
    let left_after_ageing = |days: u64| {
        let table = run.timeline.table.get().unwrap();
        let now = START + days * DAY_MILLIS;
        let horizons = horizons(table.snapshot().index(), now - RETENTION_MILLIS, now);
        table.write(Mutation::Put(horizons), Audit::automatic("")).unwrap();
        run.count(EntryKind::Event)
    };
    assert_eq!([400, 403, 9000].map(left_after_ageing), [50, 47, 40]);
}

#[test]
fn damaged_files_cost_only_their_entries() {
    let dir = TempDir::new().unwrap();
    let clock = WallClock::at(START);
    let run = Run::start(&dir, &clock);
    for _ in 0..10 {
        run.timeline.note_own("node_started", "started");
        run.storage.write().unwrap();
    }
    drop(run);
    let file = dir.path().join("timeline/0000000000.log");
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle + 50] ^= 1;
    std::fs::write(file, bytes).unwrap();
    let run = Run::start(&dir, &clock);
    assert_eq!(run.count(EntryKind::Event), 9);
    run.timeline.note_own("node_started", "started");
    run.storage.write().unwrap();
    assert!(run.timeline.unwritten.lock().is_empty() && run.count(EntryKind::Event) == 10);
}

#[test]
fn backlog_that_exceeds_one_change_is_written() {
    let dir = TempDir::new().unwrap();
    let run = Run::start(&dir, &WallClock::at(START));
    let entry = TimelineEntry { reason: Some("a".repeat(15_000)), ..run.timeline.event("it", String::new()) };
    for id in 0..200 {
        run.timeline.put_entry(id, entry.clone());
    }
    run.storage.write().unwrap();
    assert!(run.timeline.unwritten.lock().is_empty());
}

#[test]
fn texts_keep_the_addresses_of_nodes_but_no_others() {
    let text =
        "udp://192.0.2.1:6969 and [2001:db8::1]:1 lose 0.5 % to 198.51.100.7, [\"10.0.0.0/8\"] and 2001:db8::/32.";
    let expected =
        "udp://192.0.2.1:6969 and [2001:db8::1]:1 lose 0.5 % to (an address), [\"(an address)\"] and (an address).";
    assert_eq!(without_addresses(text), expected);
}

#[test]
fn event_is_shown_once_with_the_nodes_that_saw_it() {
    let down = |(second, seen_by, subject): (u64, &str, &str)| TimelineEntry {
        time_unix_millis: 1000 * second,
        name: "member_down".into(),
        subject: subject.into(),
        nodes: vec![seen_by.into()],
        ..TimelineEntry::default()
    };
    let seen =
        [(10, "us-1", "eu-2"), (90, "eu-1", "eu-2"), (98, "eu-1", "eu-2"), (99, "eu-1", "ap-1"), (100, "us-1", "eu-2")];
    let shown = merged(seen.map(down).into()).into_iter().map(|it| format!("{}: {}", it.subject, it.nodes.join(" ")));
    assert_eq!(shown.collect_vec(), ["eu-2: us-1", "eu-2: eu-1", "eu-2: eu-1 us-1", "ap-1: eu-1"]);
}

#[test]
fn rows_are_frozen_as_released() {
    let format = Format::new("timeline", 1_u32);
    format.assert_unchanged("key.txt", Schema::<Key>::trace().text);
    format.assert_unchanged("row.txt", Schema::<Row>::trace().text);
}
