//! Stamps that jump, and wall clocks that are wrong.

use super::*;

const HOUR: i64 = 3600;
const MONTH: i64 = 30 * DAY as i64;

/// Returns the seed time of announces at these true seconds, with this lead of the stamps and error of the wall clock.
/// It is the same with and without receipts, and whenever the announces are archived.
fn seed_seconds(announces: &[(i64, i64, i64)]) -> u64 {
    let announce = |&(second, lead, error): &(i64, i64, i64)| Entry {
        time: (12 * MONTH + second + error) as u32,
        ..entry((12 * MONTH + second + lead) as u64, plain(0))
    };
    let entries: Vec<_> = announces.iter().map(announce).collect();
    let mut results = Vec::new();
    for entries in [echoing(entries.clone()), entries] {
        let mut archived = AccountHistory::default();
        for entry in &entries {
            archived.add([entry]);
            archived.compact(entry.stamp.plus(Duration::from_secs(2 * DAY)), entry.time);
        }
        results.extend([added(&entries), archived].map(|history| history.account().totals.seed_millis / 1000));
    }
    assert!(results.iter().all(|it| *it == results[0]), "{results:?}");
    results[0]
}

#[test]
fn jump_of_the_stamps_is_no_seed_time() {
    for jump in [10, 100, HOUR, 2 * HOUR, 8 * HOUR, 3 * MONTH] {
        assert_eq!(seed_seconds(&[(0, 0, 0), (44, jump, 0)]), 44, "{jump}");
    }
    assert_eq!(seed_seconds(&[(0, 0, 0), (20, HOUR, 0), (44, 2 * HOUR, 0)]), 44);
}

#[test]
fn announce_under_a_wrong_clock_costs_at_most_its_interval() {
    for (error, expected) in [(100, 44), (2 * HOUR, 44), (8 * HOUR, 24), (3 * MONTH, 24), (-10, 44), (-MONTH, 44)] {
        let lead = error.max(0);
        let announces = [(0, 0, 0), (20, lead, error), (30, lead, error), (44, lead, 0)];
        assert_eq!(seed_seconds(&announces), expected, "{error}");
    }
    assert_eq!(seed_seconds(&[(0, 2 * HOUR, 2 * HOUR), (44, 2 * HOUR, 0)]), 44);
    assert_eq!(seed_seconds(&[(0, 0, 0), (44, 0, -8 * HOUR)]), 44);
}

#[test]
fn long_period_survives_wrong_clocks() {
    let interval = INTERVAL as i64;
    let seconds = |clocks: fn(i64) -> (i64, i64)| {
        seed_seconds(&Vec::from_iter((0..=100).map(|at| (at * interval, clocks(at).0, clocks(at).1))))
    };
    let ahead_for_a_while = |at| (if at >= 40 { HOUR } else { 0 }, if (40..60).contains(&at) { HOUR } else { 0 });
    assert_eq!(seconds(ahead_for_a_while), 100 * INTERVAL);
    assert_eq!(seconds(|at| (0, at % 2 * -600)), 100 * INTERVAL, "one of two nodes is behind");
    assert_eq!(seconds(|at| (0, if at > 50 { -24 * HOUR } else { 0 })), 100 * INTERVAL, "behind for good");
}

#[test]
fn no_clock_forgets_a_running_client() {
    let mut history = history([(0, report(Started, 0, None)), (10, plain(20))]);
    history.compact(LedgerTime(1000 * DAY * SECOND), 1000 * DAY as u32);
    history.add([&Entry { time: 20, ..entry(1000 * DAY, plain(2020)) }]);
    assert_eq!(history.account().totals.uploaded, 2020);
}

#[test]
fn allowance_accrues_while_the_stamps_stand_still() {
    let entries = [entry(0, plain(0)), Entry { time: 1800, ..entry(1, plain(1000 * GIB)) }];
    assert_eq!(added(&entries).account().totals.uploaded, 1000 * GIB);
}

#[test]
fn unanswered_stop_with_a_later_stamp_does_not_hide_a_restart() {
    let entries = with_echoes([
        (0, report(Started, 0, None), None),
        (1, report(Stopped, 200, None), Some(0)),
        (DAY, report(Stopped, 200, None), Some(0)),
        (DAY + 1, report(Started, 0, None), Some(1)),
        (DAY + 2, report(Stopped, 300, None), Some(DAY as u32 + 1)),
    ]);
    assert_eq!(added(&entries).account().totals.uploaded, 500);
}

#[test]
fn delayed_announce_does_not_take_the_place_of_a_thinned_one() {
    let entries = with_echoes([
        (0, report(Started, 0, None), None),
        (1, report(Stopped, 200, None), Some(0)),
        (2, report(Started, 0, None), Some(1)),
        (4, plain(10), Some(2)),
        (5, plain(20), Some(4)),
        (6, plain(30), Some(5)),
        (INTERVAL, plain(40), Some(6)),
        (3, plain(0), Some(0)),
    ]);
    assert_eq!(added(&entries).account().totals.uploaded, 240);
}

#[test]
fn late_announce_is_no_parent_of_one_without_a_receipt() {
    let entries = with_echoes([
        (0, report(Started, 0, None), None),
        (1, report(Stopped, 200, None), Some(0)),
        (2, report(Started, 0, None), Some(1)),
        (3, report(Stopped, 100, None), Some(2)),
        (DAY, report(Stopped, 200, None), Some(0)),
        (DAY + 1, report(Started, 0, None), None),
        (DAY + 2, report(Stopped, 300, None), Some(DAY as u32 + 1)),
    ]);
    assert_eq!(added(&entries).account().totals.uploaded, 600);
}

/// An announce that is stored, whether or not its reply arrives.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    /// Seconds since the previous one.
    interval: u64,
    /// Seconds by which its node's stamps are ahead of those of the last node that has answered.
    lead: u64,
    bytes: u64,
    stops: bool,
    is_answered: bool,
}

fn attempts() -> impl Strategy<Value = Vec<Attempt>> {
    let interval = prop::sample::select(vec![2, 2, 10, INTERVAL]);
    let lead = prop_oneof![2 => Just(0), 1 => prop::sample::select(vec![5, 15, 30, 700, 2000, DAY, 2 * DAY])];
    let bytes = prop_oneof![Just(0), 1..1000u64];
    let attempt = (interval, lead, bytes, prop::bool::weighted(0.4), prop::bool::weighted(0.6))
        .prop_map(|(interval, lead, bytes, stops, is_answered)| Attempt { interval, lead, bytes, stops, is_answered });
    prop::collection::vec(attempt, 1..30)
}

/// Returns the entries of a client that repeats its events until they are answered, and its uploaded bytes.
fn repeating(attempts: &[Attempt]) -> (Vec<Entry>, u64) {
    let mut entries = vec![entry(0, report(Started, 0, None))];
    let mut echo = receipt(&entries[0]);
    let mut unanswered = 0;
    let mut uploaded = 0;
    let mut second = 0;
    for attempt in attempts {
        let previous = &entries[entries.len() - 1].report;
        let next = match previous.event {
            Started | Stopped if unanswered > 0 => previous.clone(),
            Stopped => report(Started, 0, echo),
            _ => {
                uploaded += attempt.bytes;
                let event = if attempt.stops { Stopped } else { Event::None };
                report(event, previous.counters.uploaded + attempt.bytes, echo)
            }
        };
        second += attempt.interval;
        let mut sent = entry(second + attempt.lead, next);
        sent.stamp.0 += entries.len() as u64;
        // Three late announces in a row cannot be told from a reset.
        if attempt.is_answered || unanswered == 2 {
            echo = receipt(&sent);
            unanswered = 0;
            second += attempt.lead;
        } else {
            unanswered += 1;
        }
        entries.push(sent);
    }
    (entries, uploaded)
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn stamps_of_unanswered_announces_change_no_total(attempts in attempts(), late: u32) {
        let (mut entries, uploaded) = repeating(&attempts);
        let arriving = |is_late| entries.iter().enumerate().filter(move |(at, _)| ((late >> at) & 1 == 1) == is_late);
        let merged = added(arriving(false).chain(arriving(true)).map(|(_, entry)| entry));
        prop_assert_eq!(merged.account().totals.uploaded, uploaded);

        entries.sort_by_key(|entry| entry.stamp);
        let mut archived = AccountHistory::default();
        for entry in &entries {
            archived.add([entry]);
            archived.compact(entry.stamp.plus(Duration::from_secs(2 * DAY)), 0);
        }
        prop_assert_eq!(archived.account().totals.uploaded, uploaded);
    }
}
