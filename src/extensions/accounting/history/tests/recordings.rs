//! The announces of real clients, in `tests/recordings`.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use super::*;

/// Returns the announces that have reached the tracker, with their times multiplied by `slowdown`.
fn entries(lines: &[Value], slowdown: u64) -> Vec<Entry> {
    let mut receipts = BTreeMap::new();
    let mut entries = Vec::new();
    for line in lines.iter().filter(|line| line["n"].is_u64() && line["reply"] != "unreached") {
        let text = |name: &str| line[name].as_str().unwrap();
        let number = |name: &str| line[name].as_u64().unwrap_or_default();
        let peer_id = hex::decode(text("peer_id")).unwrap().try_into().unwrap();
        let stream = Report::stream(&peer_id, text("key").as_bytes());
        let events =
            [("started", Started), ("stopped", Stopped), ("completed", Event::Completed), ("paused", Event::Paused)];
        let report = Report {
            stream,
            url: text("url").bytes().map(u16::from).sum(),
            event: events.iter().find(|(name, _)| *name == text("event")).map_or(Event::None, |(_, event)| *event),
            counters: Counters::new(number("uploaded"), number("downloaded"), number("corrupt")),
            left: number("left"),
            echo: receipts.get(&(stream, line["echo"].as_u64())).copied().flatten(),
            will_echo: text("via").starts_with("http") && Report::is_echoing_client(&peer_id),
            ..Report::default()
        };
        let stamp = LedgerTime(SECOND + number("at_ms") * 1000 * slowdown + number("n"));
        let entry = Entry { stamp, ..entry(stamp.0 / SECOND, report) };
        receipts.insert((stream, line["n"].as_u64()), receipt(&entry));
        entries.push(entry);
    }
    entries
}

#[test]
fn recordings_give_their_totals_even_without_recoverable_announces() {
    let mut exact = 0;
    let mut recovered = 0;
    let mut wrong = Vec::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/recordings")).unwrap() {
        let path = file.unwrap().path();
        let parse = |line| serde_json::from_str::<Value>(line).ok();
        let text = fs::read_to_string(&path).unwrap();
        let Some(lines) = text.lines().map(parse).collect::<Option<Vec<_>>>() else { continue };
        if !lines[0]["inexact"].is_null() {
            continue;
        }
        exact += 1;
        let reported = ["up", "down"].map(|name| lines[0]["reported"][name].as_u64().unwrap());
        for slowdown in [1, 180] {
            let all = entries(&lines, slowdown);
            let is_echoed = |entry: &Entry| all.iter().any(|it| it.report.echo == receipt(entry));
            let awaited: Vec<_> = all.iter().filter(|it| !it.report.is_recoverable() || !is_echoed(it)).collect();
            recovered += all.len() - awaited.len();
            let [complete, lossy] = [added(&all), added(awaited)].map(|history| history.account().totals);
            if [complete.uploaded, complete.downloaded] != reported || complete.flagged > 0 || lossy != complete {
                wrong.push(format!("{} × {slowdown}: {reported:?} {complete:?} {lossy:?}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty() && exact > 140 && recovered > 300, "{exact} {recovered} {wrong:#?}");
}
