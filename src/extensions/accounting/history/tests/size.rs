//! The size of a history, which a checkpoint writes for every announce.

use super::*;

/// How a client is run.
#[derive(Clone, Copy, Debug)]
enum Usage {
    Stopped,
    Killed,
    /// It announces to two URLs, and is never restarted.
    TwoTiers,
}

/// Returns the greatest size during the last day, of a seeder that gets a new peer ID every day.
fn size_after(days: u64, usage: Usage, client: Option<&Client>, wall_clock: fn(u64) -> u64) -> usize {
    const START: u64 = 1_800_000_000;
    let mut random = 1_u64;
    let mut next_random = || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        random
    };
    let mut history = AccountHistory::default();
    let mut next = Report { client: client.cloned().map(Box::new), ..plain(0) };
    let mut receipts = [None; 2];
    let mut uploaded = 0;
    let mut greatest = 0;
    for at in 0..days * 48 {
        next.event = Event::None;
        if at == 0 || (at % 48 == 0 && !matches!(usage, Usage::TwoTiers)) {
            next = Report { stream: next_random(), event: Started, counters: Counters::default(), ..next };
            receipts = [None; 2];
        } else {
            let bytes = next_random() >> 36;
            next.counters.uploaded += bytes;
            uploaded += bytes;
        }
        if at % 48 == 47 && matches!(usage, Usage::Stopped) {
            next.event = Stopped;
        }
        for tier in 0..if matches!(usage, Usage::TwoTiers) { 2 } else { 1 } {
            let second = START + at * INTERVAL + 100 * tier + (next_random() >> 58);
            let stamp = LedgerTime(second * SECOND + (next_random() >> 45));
            let report = Report { url: 50_000 + tier as u16, echo: receipts[tier as usize], ..next.clone() };
            let entry = Entry { stamp, time: wall_clock(second) as u32, ..entry(0, report) };
            history.add([&entry]);
            history.compact(stamp.minus(Duration::from_mins(1)), entry.time);
            receipts[tier as usize] = receipt(&entry);
        }
        if at >= (days - 1) * 48 {
            greatest = greatest.max(size(&history));
        }
    }
    assert_eq!(history.account().totals.uploaded, uploaded);
    greatest
}

#[test]
#[ignore = "slow"]
fn daily_restarts_take_a_few_hundred_bytes() {
    let addr = ([192, 0, 2, 1], 51413).into();
    let client = Client { peer_id: [1; 20], addr, agent: "qBittorrent/5.0.0".into(), is_visible: true };
    let unsteady = |second: u64| second + second % 3 * 90 * DAY - 90 * DAY;
    for (usage, bound) in [(Usage::Stopped, 300), (Usage::Killed, 550), (Usage::TwoTiers, 300)] {
        let sizes = [
            size_after(21, usage, None, |second| second),
            size_after(100, usage, None, |second| second),
            size_after(21, usage, Some(&client), |second| second),
            size_after(21, usage, None, unsteady),
        ];
        assert!(sizes[0].max(sizes[1]) <= bound && sizes[2].max(sizes[3]) <= bound + 100, "{usage:?}: {sizes:?}");
    }
}
