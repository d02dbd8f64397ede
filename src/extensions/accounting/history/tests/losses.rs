//! Lost announces, with and without receipts.

use super::*;
use crate::Totals;

fn spaced(reports: impl IntoIterator<Item = Report>) -> Vec<Entry> {
    (0..).zip(reports).map(|(at, report)| entry(at * INTERVAL, report)).collect()
}

fn totals_without(entries: &[Entry], is_lost: impl Fn(usize) -> bool) -> Totals {
    added(entries.iter().enumerate().filter(|(at, _)| !is_lost(*at)).map(|(_, entry)| entry)).account().totals
}

/// A run of 1,000 bytes, a pause, and ten announces of `step` bytes.
fn resumed(step: u64) -> Vec<Entry> {
    let pause = [report(Started, 0, None), plain(1000), report(Stopped, 1000, None), report(Started, 0, None)];
    spaced(pause.into_iter().chain((1..=10).map(|at| plain(at * step))))
}

/// Returns the announces of two clients that pause and resume, and the bytes that each announce adds.
fn transfers(steps: &[(u64, u64, bool)]) -> (Vec<Entry>, Vec<u64>) {
    let mut clients = [0, 1].map(|stream| Report { stream, left: 2000, will_echo: true, ..report(Stopped, 0, None) });
    let mut reports = Vec::new();
    let mut increases = Vec::new();
    for &(stream, mut bytes, stops) in steps {
        let client = &mut clients[stream as usize];
        if client.event == Stopped {
            bytes = 0;
            client.event = Started;
            client.counters = Counters::default();
        } else {
            let downloaded = bytes.min(client.left);
            client.event = if stops { Stopped } else { Event::None };
            client.counters = client.counters.zip(Counters::new(bytes, downloaded, 0), u64::saturating_add);
            client.left -= downloaded;
        }
        reports.push(client.clone());
        increases.push(bytes);
    }
    (echoing((0..).zip(reports).map(|(at, report)| entry(at * 700, report))), increases)
}

fn steps() -> impl Strategy<Value = Vec<(u64, u64, bool)>> {
    prop::collection::vec((0..2u64, 0..1000u64, prop::bool::weighted(0.3)), 1..60)
}

#[test]
fn receipt_restores_a_lost_pause() {
    for step in [50, 200, 5000] {
        let entries = echoing(resumed(step));
        for lost in [0..1, 2..3, 3..4, 2..4] {
            assert_eq!(totals_without(&entries, |at| lost.contains(&at)).uploaded, 1000 + 10 * step, "{step} {lost:?}");
        }
    }
}

#[test]
fn client_without_receipts_earns_again_after_a_lost_pause() {
    for step in [50, 200] {
        for lost in [3..4, 2..4] {
            assert_eq!(totals_without(&resumed(step), |at| lost.contains(&at)).uploaded, 1000 + 9 * step, "{lost:?}");
        }
    }
    assert_eq!(totals_without(&resumed(5000), |at| at == 3).uploaded, 51_000);
}

#[test]
fn counter_that_has_passed_its_old_peak_counts_once_after_a_lost_pause() {
    let both = |uploaded, downloaded| Report { counters: Counters::new(uploaded, downloaded, 0), left: 1, ..plain(0) };
    let reports = [both(0, 0), both(1000, 15)].into_iter().chain((1..=10).map(|at| both(at * 50, at * 10)));
    let totals = added(&spaced(reports)).account().totals;
    assert_eq!([totals.uploaded, totals.downloaded], [1450, 105]);
}

#[test]
fn delayed_and_repeated_announces_are_no_reset() {
    let leeching = |uploaded| Report { left: 2000 - uploaded, ..plain(uploaded) };
    let cases: [(&str, Vec<Report>); 4] = [
        ("two delayed", [0, 1000, 100, 200, 1100].map(plain).into()),
        ("interleaved", [0, 700, 100, 800, 200, 900, 300, 1100].map(plain).into()),
        ("repeated", [0, 100, 200, 300, 400, 1000, 100, 200, 300, 400, 1100].map(plain).into()),
        ("with more left", [0, 1000, 100, 200, 300, 400, 1100].map(leeching).into()),
    ];
    for (name, reports) in cases {
        let later = (1..5).map(|at| (at * INTERVAL, Report { left: 0, ..plain(1100) }));
        assert_eq!(fold((0..).zip(reports).chain(later)).totals.uploaded, 1100, "{name}");
    }
}

#[test]
fn old_receipt_counts_nothing_again() {
    let mut entries = echoing(resumed(50));
    let url = |at: usize| Report { url: 9, echo: receipt(&entries[at]), ..plain(600) };
    let replays: Vec<_> = (0..entries.len()).map(|at| entry(3 * DAY, url(at))).collect();
    entries.push(entry(DAY, plain(550)));
    for (replay, stable) in
        replays.iter().flat_map(|replay| [0, 2 * DAY + 6 * INTERVAL, 4 * DAY].map(|it| (replay, it)))
    {
        let mut history = added(&entries);
        history.compact(LedgerTime(stable * SECOND), 0);
        history.add([replay]);
        assert_eq!(history.account().totals.uploaded, 1600, "{stable} {replay:?}");
    }
}

#[test]
fn forgotten_client_goes_on_from_its_last_receipt_only() {
    let own = echoing(spaced([report(Started, 0, None), plain(100), plain(300)]));
    let mut forgetful = added(&own);
    for stream in 2..10 {
        forgetful.add([&entry(DAY + stream, Report { stream, ..report(Started, 0, None) })]);
    }
    forgetful.compact(LedgerTime(4 * DAY * SECOND), 0);
    assert!(forgetful.account().streams.iter().all(|stream| stream.id != 1));
    for (echoed, uploaded) in [(0, 300), (1, 300), (2, 350)] {
        let mut history = forgetful.clone();
        history.add([&entry(5 * DAY, report(Event::None, 350, receipt(&own[echoed])))]);
        assert_eq!(history.account().totals.uploaded, uploaded, "{echoed}");
    }
}

#[test]
fn many_running_clients_do_not_displace_each_other() {
    let announce = |round: u64, stream| {
        let event = if round == 0 { Started } else { Event::None };
        entry(round * INTERVAL + stream, Report { stream, ..report(event, round * 100, None) })
    };
    let mut history = AccountHistory::default();
    let mut uploaded = Vec::new();
    for entries in echoing((0..6).flat_map(|round| (0..50).map(move |it| announce(round, it)))).chunks(50) {
        for entry in entries {
            history.add([entry]);
            history.compact(entry.stamp, entry.time);
        }
        uploaded.push(history.account().totals.uploaded);
    }
    assert_eq!(uploaded[5] - uploaded[2], 3 * 50 * 100, "{uploaded:?}");
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn loss_of_recoverable_announces_changes_no_total(steps in steps(), lost: u64) {
        let (entries, _) = transfers(&steps);
        let is_echoed = |at: usize| entries.iter().any(|it| it.report.echo == receipt(&entries[at]));
        let is_lost = |at: usize| entries[at].report.is_recoverable() && is_echoed(at) && (lost >> at) & 1 == 1;
        prop_assert_eq!(totals_without(&entries, is_lost), totals_without(&entries, |_| false));
    }

    #[test]
    fn lost_announces_cost_at_most_their_own_bytes(steps in steps(), lost: u64, archived: bool) {
        let (entries, increases) = transfers(&steps);
        let mut history = AccountHistory::default();
        let mut recorded = 0;
        for (at, entry) in entries.iter().enumerate().filter(|(at, _)| (lost >> at) & 1 == 0) {
            history.add([entry]);
            recorded += increases[at];
            if archived {
                history.compact(entry.stamp.plus(Duration::from_secs(2 * DAY)), 0);
            }
        }
        let uploaded = history.account().totals.uploaded;
        prop_assert!((recorded..=increases.iter().sum()).contains(&uploaded), "{uploaded} for {recorded}");
    }
}
