mod clocks;
mod losses;
mod recordings;
mod size;
mod tiers;

use std::time::Duration;

use proptest::prelude::*;
use tidings_protocol::Event::{self, Started, Stopped};

use crate::account::MAX_REFUND;
use crate::tests::{plain, report};
use crate::{
    Account, AccountHistory, AccountId, Client, Counters, Entry, Factors, LedgerTime, Observation, Report, UploadRate,
};

const SECOND: u64 = 1_000_000;
const INTERVAL: u64 = 1800;
const DAY: u64 = 86_400;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

fn entry(second: u64, report: Report) -> Entry {
    Entry { account: AccountId::default(), stamp: LedgerTime((second + 1) * SECOND), time: second as u32, report }
}

/// Adds reports at the given seconds, one at a time.
fn history(reports: impl IntoIterator<Item = (u64, Report)>) -> AccountHistory {
    let mut history = AccountHistory::default();
    for (second, report) in reports {
        history.add([&entry(second, report)]);
    }
    history
}

fn fold(reports: impl IntoIterator<Item = (u64, Report)>) -> Account {
    history(reports).account()
}

fn receipt(entry: &Entry) -> Option<Observation> {
    Some(entry.report.receipt(entry.stamp, entry.time))
}

/// Lets each entry send back the receipt of the previous one of its stream.
fn echoing(entries: impl IntoIterator<Item = Entry>) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    for mut entry in entries {
        entry.report.echo = all.iter().rfind(|it| it.report.stream == entry.report.stream).and_then(receipt);
        all.push(entry);
    }
    all
}

/// Lets each report send back the receipt of the one at the given second.
fn with_echoes(reports: impl IntoIterator<Item = (u64, Report, Option<u32>)>) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    for (second, report, echo) in reports {
        let echo = all.iter().find(|it| Some(it.time) == echo).and_then(receipt);
        all.push(entry(second, Report { echo, ..report }));
    }
    all
}

/// Adds entries one at a time.
fn added<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> AccountHistory {
    let mut history = AccountHistory::default();
    for entry in entries {
        history.add([entry]);
    }
    history
}

/// Also checks that the encoding loses nothing.
fn size(history: &AccountHistory) -> usize {
    let bytes = history.encode();
    assert_eq!(AccountHistory::decode(&bytes).as_ref(), Some(history));
    bytes.len()
}

fn download(downloaded: u64, corrupt: u64, left: u64) -> Report {
    Report { counters: Counters::new(0, downloaded, corrupt), left, ..plain(0) }
}

#[test]
fn first_counters_are_a_baseline() {
    assert_eq!(fold([(1, plain(500)), (2, plain(700))]).totals.uploaded, 200);
}

#[test]
fn factors_apply_to_each_interval() {
    let with = |upload, download, bytes| Report {
        factors: Factors { upload, download },
        counters: Counters::new(bytes, bytes, 0),
        ..plain(0)
    };
    let it = fold([(1, plain(0)), (2, with(200, 0, 100)), (3, with(100, 50, 201))]).totals;
    assert_eq!([it.uploaded, it.downloaded, it.raw_uploaded, it.raw_downloaded], [301, 50, 201, 201]);
}

#[test]
fn negative_counters_are_flagged_and_ignored() {
    for absurd in [u64::MAX, 1 << 63, (1 << 62) + 1] {
        for counters in [Counters::new(absurd, 0, 0), Counters::new(100, absurd, 0), Counters::new(100, absurd, absurd)]
        {
            let absurd = Report { counters, ..plain(0) };
            let it = fold([(1, plain(0)), (2, plain(100)), (3, absurd), (4, plain(150))]).totals;
            assert_eq!([it.uploaded, it.downloaded, it.flagged], [150, 0, 1], "{counters:?}");
        }
    }
}

#[test]
fn corrupt_data_is_refunded_only_if_it_was_charged() {
    let with = |stream, downloaded, corrupt| Report { stream, ..download(downloaded, corrupt, 1) };
    let charged = [(1, with(1, 0, 0)), (2, with(1, 100, 0)), (3, with(1, 90, 10))];
    let account = fold(charged.into_iter().chain([(4, with(2, 50, 0)), (5, with(2, 0, 50))]));
    assert_eq!(account.totals.downloaded, 90);
}

#[test]
fn download_falls_only_by_a_few_pieces_before_completion() {
    const SIZE: u64 = 50 * GIB;
    let refund = |bytes, left| download(SIZE - bytes, bytes, left);
    let in_steps = (1..=100).map(|step| refund(step * 16 * MIB, 1)).collect();
    let cases: [(&str, u64, Vec<Report>, u64, u64); 7] = [
        ("two bad pieces", 1, vec![refund(32 * MIB, 32 * MIB)], 32 * MIB, 0),
        ("everything", 1, vec![refund(SIZE, 1)], 64 * MIB, 1),
        ("everything in small steps", 1, in_steps, 64 * MIB, 96),
        ("everything after completion", 0, vec![refund(SIZE, 0)], 0, 1),
        ("one piece after completion", 0, vec![refund(MIB, 0)], 0, 1),
        ("incomplete again", 0, vec![refund(0, 1), refund(MIB, 1)], 0, 1),
        ("with a stop", 0, vec![Report { event: Stopped, ..refund(SIZE, 0) }], 0, 1),
    ];
    for (name, left, claims, refunded, flagged) in cases {
        let reports = [download(0, 0, SIZE), refund(0, left)].into_iter().chain(claims);
        let totals = fold((0..).map(|at| at * INTERVAL).zip(reports)).totals;
        assert_eq!((totals.downloaded, totals.flagged), (SIZE - refunded, flagged), "{name}");
    }
}

#[test]
fn corrupt_data_claimed_in_advance_is_flagged_and_buys_only_the_refund() {
    const SIZE: u64 = 50 * GIB;
    let start = Report { event: Started, ..download(0, 0, SIZE) };
    let claim = download(0, SIZE, SIZE);
    for reports in [vec![start, claim.clone(), download(SIZE, 0, 0)], vec![claim, download(SIZE, 0, 0)]] {
        let entries: Vec<_> = (0..).zip(reports).map(|(second, report)| entry(second, report)).collect();
        for (entries, charged) in [(entries.clone(), SIZE - MAX_REFUND), (echoing(entries), SIZE)] {
            let totals = added(&entries).account().totals;
            assert!(totals.downloaded == charged && totals.flagged > 0, "{totals:?}");
        }
    }
}

#[test]
fn restarts_share_one_refund() {
    let run = |stream| {
        let reports = [download(0, 0, 1), download(MAX_REFUND, 0, 1), download(0, MAX_REFUND, 1)];
        reports.map(|report| Report { stream, ..report })
    };
    let totals = fold((0..).zip((0..10).flat_map(run))).totals;
    assert_eq!((totals.downloaded, totals.flagged), (9 * MAX_REFUND, 9));
}

#[test]
fn download_above_the_allowance_is_charged_and_flagged() {
    let totals = fold([(1, download(0, 0, 1)), (2, download(500 * GIB, 0, 1))]).totals;
    assert_eq!((totals.downloaded, totals.flagged), (500 * GIB, 1));
}

#[test]
fn free_download_is_not_refunded() {
    let free = |report| Report { stream: 2, factors: Factors { upload: 100, download: 0 }, ..report };
    let charged = [download(0, 0, 1), download(100, 0, 1)];
    let later = [download(50, 0, 1), download(0, 50, 1)].map(|report| Report { stream: 2, ..report });
    let reports = charged.into_iter().chain([download(0, 0, 1), download(50, 0, 1)].map(free)).chain(later);
    assert_eq!(fold((0..).zip(reports)).totals.downloaded, 100);
}

#[test]
fn increases_are_bounded_by_elapsed_time() {
    let run =
        |stream, bytes| [report(Started, 0, None), report(Stopped, bytes, None)].map(|it| Report { stream, ..it });
    let stops = |bytes: u64| (0..=65).map(move |step| report(Stopped, step * bytes, None)).collect();
    let cases: [(&str, Vec<Report>); 4] = [
        ("the largest steps", stops(16 << 40)),
        ("small steps", stops(16 * GIB)),
        ("restarts", (0..65).flat_map(|_| run(1, 16 * GIB)).collect()),
        ("new peer IDs", (0..65).flat_map(|stream| run(stream, 16 * GIB)).collect()),
    ];
    for (name, reports) in cases {
        let accrued = UploadRate::default().bytes_in(Duration::from_millis(reports.len() as u64 - 1));
        let within_a_second =
            (1..).zip(reports).map(|(at, report)| Entry { stamp: LedgerTime(at * 1000), ..entry(0, report) });
        let mut history = AccountHistory::default();
        let losses = history.add(&within_a_second.collect::<Vec<_>>());
        let totals = history.account().totals;
        assert_eq!(totals.uploaded, 64 * GIB + accrued, "{name}");
        assert!(totals.flagged > 60 && losses.flagged == totals.flagged, "{name}: {totals:?} {losses:?}");
    }
}

#[test]
fn seedbox_at_ten_gigabits_is_never_flagged() {
    let per_interval = 1_250_000_000 * INTERVAL;
    let history = history((0..500).map(|at| (at * INTERVAL, plain(at * per_interval))));
    let totals = history.account().totals;
    assert_eq!((totals.uploaded, totals.flagged), (499 * per_interval, 0));
}

#[test]
fn faster_seedbox_is_credited_up_to_the_rate_in_its_announces() {
    let per_interval = 2_500_000_000 * INTERVAL;
    let totals =
        |max_rate| fold((0..100).map(|at| (at * INTERVAL, Report { max_rate, ..plain(at * per_interval) }))).totals;
    let allowed = 64 * GIB + UploadRate::default().bytes_in(Duration::from_secs(99 * INTERVAL));
    for (rate, expected) in [(UploadRate::default(), (allowed, 99)), (UploadRate(2400), (99 * per_interval, 0))] {
        assert_eq!((totals(rate).uploaded, totals(rate).flagged), expected);
    }
}

#[test]
fn cross_seed_has_no_completion() {
    let account = fold([(1, download(0, 0, 9)), (2, download(0, 0, 0))]);
    assert_eq!((account.totals.completed, account.completed_at), (0, None));
}

#[test]
fn completion_counts_once_and_needs_no_event() {
    let left = |left| download(9 - left, 0, left);
    let account = fold([(1, left(9)), (2, left(0)), (3, left(9)), (4, left(0))]);
    assert_eq!((account.totals.completed, account.completed_at), (1, Some(2)));
    assert_eq!(fold([(1, left(0)), (2, report(Event::Completed, 0, None))]).totals.completed, 0);
}

#[test]
fn seed_time_skips_pauses_and_overlaps() {
    let seconds = |reports: Vec<_>| fold(reports).totals.seed_millis / 1000;
    assert_eq!(seconds(vec![(0, plain(0)), (60, report(Stopped, 0, None)), (100, plain(0)), (130, plain(0))]), 90);
    assert_eq!(seconds(vec![(0, plain(0)), (9001, plain(0))]), 0);
    let other = || Report { stream: 2, ..plain(0) };
    assert_eq!(seconds(vec![(0, plain(0)), (30, other()), (60, plain(0)), (90, other())]), 90);
}

#[test]
fn late_announce_takes_its_place() {
    let early = [(1, report(Started, 0, None)), (2, plain(100)), (5, report(Started, 0, None)), (6, plain(10))];
    let with_late = |late: &[(u64, Report)]| fold(early.iter().chain(late).cloned()).totals.uploaded;
    assert_eq!(with_late(&[(3, report(Stopped, 120, None))]), 130);
    assert_eq!(with_late(&[(3, plain(100))]), 110);
    assert_eq!(with_late(&[(0, plain(1000))]), 110);
    assert_eq!(with_late(&[(3, report(Started, 0, None)), (4, plain(1000))]), 1110);
}

#[test]
fn seed_time_after_a_missing_announce_survives_thinning() {
    // The previous announce on the same node is a stop, too old, or incomplete.
    for (previous, second) in [(report(Stopped, 0, None), 1), (plain(0), 10), (Report { left: 1, ..plain(0) }, 1)] {
        let missing = entry(second * INTERVAL, report(Started, 0, None));
        let mut all = vec![entry(0, previous), missing.clone()];
        for at in second + 1..second + 10 {
            all.push(entry(at * INTERVAL, report(Event::None, 0, all.last().and_then(receipt))));
        }
        let mut history = AccountHistory::default();
        for entry in all.iter().filter(|entry| entry.stamp != missing.stamp).chain([&missing]) {
            history.add([entry]);
        }
        assert_eq!(history.account().totals.seed_millis, 9 * INTERVAL * 1000);
    }
}

#[test]
fn outdated_announce_does_not_join_a_later_run() {
    for (event, uploaded) in [(Event::None, 900), (Stopped, 900), (Started, 0), (Event::None, 5), (Event::Paused, 900)]
    {
        let entries = with_echoes([
            (0, report(Started, 0, None), None),
            (1000, report(Stopped, 900, None), Some(0)),
            (2000, report(Started, 0, None), Some(1000)),
            (3000, plain(10), Some(2000)),
            (4000, report(event, uploaded, None), Some(0)),
            (5000, report(Stopped, 20, None), Some(3000)),
        ]);
        assert_eq!(added(&entries).account().totals.uploaded, 920, "{event:?} {uploaded}");
    }
}

#[test]
fn delayed_stop_does_not_swallow_a_run_whose_announces_are_thinned_out() {
    let entries = with_echoes([
        (0, report(Started, 0, None), None),
        (1, report(Stopped, 260, None), Some(0)),
        (2, report(Started, 0, None), Some(1)),
        (3, plain(150), Some(2)),
        (4, report(Stopped, 260, None), Some(0)),
        (5, plain(170), Some(3)),
        (6, plain(240), Some(5)),
        (7, report(Stopped, 480, None), Some(6)),
    ]);
    let remaining = entries.iter().filter(|entry| !matches!(entry.time, 3 | 5));
    assert_eq!(added(remaining).account().totals.uploaded, 740);
}

#[test]
fn stale_tracker_id_makes_no_download_free() {
    let start = (0, Report { event: Started, ..download(0, 0, 50 * GIB) }, None);
    let idle = (1..=17).map(|second| (second, download(0, 0, 50 * GIB), Some(second as u32 - 1)));
    let stale = (18, download(50 * GIB, 0, 0), Some(0));
    let totals = added(&with_echoes([start].into_iter().chain(idle).chain([stale]))).account().totals;
    assert_eq!(totals.downloaded, 50 * GIB);
}

#[test]
fn stale_tracker_id_does_not_prevent_thinning() {
    let resumed = [report(Stopped, 200, None), report(Started, 0, None), plain(50)];
    let reports = [report(Started, 0, None)].into_iter().chain((1..=20).map(|at| plain(at * 10))).chain(resumed);
    let entries = with_echoes((0..).zip(reports).map(|(at, report)| (at * INTERVAL, report, Some(0))));
    let mut at_once = AccountHistory::default();
    at_once.add(&entries);
    assert_eq!(at_once, added(&entries));
}

#[test]
fn replayed_receipts_erase_no_charge() {
    // The first run is as large as the second, so that the charge of the account as a whole proves nothing.
    let started = || Report { event: Started, ..download(0, 0, 60 * GIB) };
    let mut reports = vec![(0, started(), None), (1, download(50 * GIB, 0, 10 * GIB), Some(0)), (2, started(), None)];
    reports.extend((3..23).map(|second| (second, download(second * MIB, 0, 60 * GIB), Some(second as u32 - 1))));
    reports.extend([(23, download(50 * GIB, 0, 10 * GIB), Some(22)), (24, download(50 * GIB, 0, 10 * GIB), Some(2))]);
    reports.push((25, started(), None));
    reports.extend((26..46).map(|second| (second, download(0, 0, 60 * GIB), None)));
    reports.extend((46..66).map(|second| (second, download(0, 0, 60 * GIB), Some(second as u32 - 43))));
    let mut history = AccountHistory::default();
    let mut charged = 0;
    for entry in with_echoes(reports) {
        history.add([&entry]);
        let downloaded = history.account().totals.downloaded;
        assert!(downloaded >= charged, "{downloaded} after {charged} at second {}", entry.time);
        charged = downloaded;
    }
    assert!(charged >= 100 * GIB);
}

#[test]
fn skew_between_nodes_adds_to_the_allowance_once() {
    let announce = |number: u64| Entry {
        stamp: LedgerTime::from_millis(number + 1),
        time: if number.is_multiple_of(2) { 100 } else { 120 },
        ..entry(0, plain(number * 100 * GIB))
    };
    let uploaded = added(&(0..40).map(announce).collect::<Vec<_>>()).account().totals.uploaded;
    assert!(uploaded < 90 * GIB, "{uploaded}");
}

#[test]
fn outdated_announce_does_not_hide_a_restart() {
    let entries = with_echoes([
        (0, report(Started, 0, None), None),
        (1, report(Stopped, 1, None), Some(0)),
        (2, report(Started, 0, None), Some(1)),
        (3, report(Stopped, 20, None), Some(2)),
        (DAY, report(Started, 0, None), Some(1)),
        (DAY + 1, report(Started, 0, None), Some(3)),
        (DAY + 2, report(Stopped, 300, None), Some(DAY as u32 + 1)),
    ]);
    assert_eq!(added(&entries).account().totals.uploaded, 321);
}

#[test]
fn long_run_takes_constant_space() {
    let factors = Factors { upload: 33, download: 100 };
    for event in [Event::None, Event::Paused] {
        let run = |len| history((0..len).map(|at| (at * INTERVAL, Report { factors, ..report(event, at * 7, None) })));
        let totals = run(2000).account().totals;
        assert_eq!([totals.uploaded, totals.seed_millis], [1999 * 7 * 33 / 100, 1999 * INTERVAL * 1000]);
        assert!(size(&run(2000)) < 70, "{} bytes", size(&run(2000)));
    }
}

#[test]
fn details_of_idle_clients_are_erased_and_their_totals_stay() {
    let client = Client { peer_id: [1; 20], addr: ([192, 0, 2, 1], 1).into(), agent: String::new(), is_visible: true };
    let run = |stream| {
        let with = |report| Report { stream, client: Some(Box::new(client.clone())), ..report };
        [(stream * 10, with(report(Started, 0, None))), (stream * 10 + 1, with(report(Stopped, 5, None)))]
    };
    let mut history = history((0..16).flat_map(run));
    let totals = history.account().totals;
    let clients = |history: &AccountHistory| history.account().streams.iter().filter(|it| it.client.is_some()).count();

    let mut while_absent = history.clone();
    while_absent.compact(LedgerTime::ZERO, 22 * DAY as u32);
    assert_eq!(clients(&while_absent), 0, "addresses are erased even while a node is missing");
    assert_eq!(while_absent.account().streams.len(), 16);

    history.compact(LedgerTime(20 * DAY * SECOND), 20 * DAY as u32);
    assert_eq!(clients(&history), 1);
    let stale = history.clone();
    assert!(history.compact(LedgerTime(22 * DAY * SECOND), 22 * DAY as u32));
    history.merge(stale);
    assert_eq!((history.account().totals, clients(&history)), (totals, 0));
    assert!(size(&history) < 100, "{} bytes", size(&history));
}

#[test]
fn overflow_on_a_node_without_the_past_does_not_erase_it() {
    let run =
        |number: u64, bytes| [(number * 2, report(Started, 0, None)), (number * 2 + 1, report(Stopped, bytes, None))];
    let mut past = history(run(0, 32 * GIB));
    past.compact(LedgerTime(30 * DAY * SECOND), 0);
    let mut recent = history((1..400).flat_map(|number| run(number, 1)));
    recent.merge(past);
    assert!(recent.account().totals.uploaded > 32 * GIB);
}

/// One announce of a client that echoes the previous reply, and the node that receives it.
#[derive(Clone, Debug)]
struct Step {
    bytes: u64,
    stops: bool,
    node: usize,
    /// Afterwards, the node merges the copy of this one.
    source: Option<usize>,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = (0..1000u64, prop::bool::weighted(0.2), 0..3usize, prop::option::weighted(0.2, 0..3usize));
    prop::collection::vec(step.prop_map(|(bytes, stops, node, source)| Step { bytes, stops, node, source }), 1..120)
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn copies_converge_on_the_exact_totals(steps in steps(), echoes: bool) {
        let mut copies: [AccountHistory; 3] = Default::default();
        let mut next = report(Started, 0, None);
        let mut uploaded = 0;
        let mut seed_seconds = 0;
        let mut previous: Option<Report> = None;
        for (at, Step { bytes, stops, node, source }) in (0..).zip(steps) {
            let entry = entry(at * INTERVAL, next.clone());
            if let Some(previous) = previous.filter(|previous| previous.event != Stopped) {
                uploaded += next.counters.uploaded - previous.counters.uploaded;
                seed_seconds += INTERVAL;
            }
            copies[node].add([&entry]);
            if let Some(source) = source {
                let theirs = copies[source].clone();
                copies[node].merge(theirs);
            }
            let echo = receipt(&entry).filter(|_| echoes);
            next = match next.event {
                Stopped => report(Started, 0, echo),
                _ => report(if stops { Stopped } else { Event::None }, next.counters.uploaded + bytes, echo),
            };
            previous = Some(entry.report);
        }
        for _ in 0..4 {
            for (to, from) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                let theirs = copies[from].clone();
                copies[to].merge(theirs);
            }
        }
        prop_assert!(copies[0] == copies[1] && copies[1] == copies[2]);
        let totals = copies[0].account().totals;
        prop_assert_eq!(totals.uploaded, uploaded);
        if echoes {
            prop_assert_eq!(totals.seed_millis, seed_seconds * 1000);
        }
    }

    #[test]
    fn arbitrary_copies_converge(
        steps in prop::collection::vec((0..60u64, 0..3u64, 0..5u64, 0..5usize, 0..60u64, 0..3usize), 0..80),
        compacted in 0..60u64,
    ) {
        let events = [Event::None, Event::None, Started, Stopped, Event::Paused];
        let mut copies: [AccountHistory; 3] = Default::default();
        let mut issued = Vec::new();
        for (slot, stream, uploaded, event, echo, node) in steps {
            let echo = issued.get(echo as usize).copied().flatten();
            let entry = entry(slot * 400, Report { stream, ..report(events[event], uploaded, echo) });
            copies[node].add([&entry]);
            issued.push(receipt(&entry));
        }
        copies[0].compact(LedgerTime((2 * DAY + compacted * 400) * SECOND), 0);
        let [mut one, mut other] = [copies[0].clone(), copies[1].clone()];
        one.merge(copies[1].clone());
        other.merge(copies[0].clone());
        prop_assert_eq!(&one, &other);
        for _ in 0..4 {
            for (to, from) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                let theirs = copies[from].clone();
                copies[to].merge(theirs);
            }
        }
        prop_assert!(copies[0] == copies[1] && copies[1] == copies[2]);
        prop_assert!(size(&copies[0]) < 4096);
    }

    /// Whatever else a client claims, and in whichever order, it pays for its highest `downloaded`.
    #[test]
    fn no_claims_lower_the_charge_beyond_the_refund(
        claims in prop::collection::vec((0..3u64, 0..4usize, prop::array::uniform3(0..6u64), 0..2u64, 50..=100u8, 0..40usize), 0..40),
        unit in prop::sample::select(vec![20 * MIB, 50 * GIB]),
        archived in 0..40u64,
    ) {
        let events = [Event::None, Event::None, Started, Stopped];
        let mut entries: Vec<_> = (0..3).map(|stream| entry(0, Report { stream, ..download(0, 0, 1) })).collect();
        let mut highest = [0; 3];
        for (at, (stream, event, numbers, left, download, echo)) in (1..).zip(claims) {
            let [uploaded, downloaded, corrupt] = numbers.map(|number| number * unit);
            let echo = entries.get(echo).filter(|it| it.report.stream == stream).and_then(receipt);
            let counters = Counters::new(uploaded, downloaded, corrupt);
            let factors = Factors { upload: 100, download };
            entries.push(entry(at * 200, Report { stream, counters, left, factors, ..report(events[event], 0, echo) }));
            highest[stream as usize] = downloaded.max(highest[stream as usize]);
        }
        let mut history = AccountHistory::default();
        for entry in &entries {
            history.add([entry]);
            history.compact(LedgerTime((2 * DAY + archived * 200).min(2 * DAY + u64::from(entry.time)) * SECOND), 0);
        }
        let totals = history.account().totals;
        let owed: u64 = highest.iter().sum();
        prop_assert!(totals.raw_downloaded + MAX_REFUND >= owed, "{totals:?}");
        prop_assert!(totals.downloaded + MAX_REFUND >= owed / 2, "{totals:?}");
    }

    #[test]
    fn damaged_bytes_are_rejected_or_harmless(steps in steps(), at: prop::sample::Index, byte: u8) {
        let event = |step: &Step| if step.stops { Stopped } else { Started };
        let reports = steps.iter().take(10).map(|it| Report { stream: it.node as u64, ..report(event(it), it.bytes, None) });
        let mut history = added(&echoing((0..).zip(reports).map(|(at, report)| entry(at * INTERVAL, report))));
        history.compact(LedgerTime((2 * DAY + 5 * INTERVAL) * SECOND), 0);
        let mut bytes = history.encode();
        prop_assert!(AccountHistory::decode(&bytes[..at.index(bytes.len())]).is_none());
        *at.get_mut(&mut bytes) = byte;
        if let Some(mut damaged) = AccountHistory::decode(&bytes) {
            damaged.merge(history);
            damaged.compact(LedgerTime(u64::MAX), 0);
            size(&damaged);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn arbitrary_reports_keep_the_account_small(
        steps in prop::collection::vec((0..40u64, 0..20u64, any::<[u64; 4]>(), 0..64u32, any::<(u8, u8, bool)>()), 0..300),
    ) {
        let history = history(steps.into_iter().map(|(second, stream, numbers, shift, (upload, download, starts))| {
            let [uploaded, downloaded, corrupt, left] = numbers.map(|number| number >> shift);
            let counters = Counters::new(uploaded, downloaded, corrupt);
            let factors = Factors { upload, download };
            (second, Report { stream, counters, left, factors, ..report(if starts { Started } else { Stopped }, 0, None) })
        }));
        prop_assert!(size(&history) < 32 << 10);
    }
}
