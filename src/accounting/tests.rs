use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use tidings_common::clock::{Clock, Now, SystemClock};
use tidings_protocol::Event::{self, Started, Stopped};

use super::*;

const SECOND: u64 = 1_000_000;
const INTERVAL: u64 = 1800;
const DAY: u64 = 86_400;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

pub(crate) fn report(event: Event, uploaded: u64, echo: Option<LedgerTime>) -> Report {
    let counters = Counters::new(uploaded, 0, 0);
    Report { stream: 1, url: 0, event, counters, left: 0, factors: Factors::default(), echo, client: None }
}

fn entry(second: u64, report: Report) -> Entry {
    Entry { account: AccountId::default(), stamp: LedgerTime((second + 1) * SECOND), time: second as u32, report }
}

/// Adds reports at the given seconds, one at a time.
fn history(reports: impl IntoIterator<Item = (u64, Report)>) -> History {
    let mut history = History::default();
    for (second, report) in reports {
        history.add([&entry(second, report)]);
    }
    history
}

fn fold(reports: impl IntoIterator<Item = (u64, Report)>) -> Account {
    history(reports).account()
}

fn size(history: &History) -> usize {
    batch::encode(history).len()
}

pub(crate) fn plain(uploaded: u64) -> Report {
    report(Event::None, uploaded, None)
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
fn implausible_counters_are_flagged_and_ignored() {
    for absurd in [u64::MAX, 1 << 63, (1 << 62) + 1, 1 << 50, (16 << 40) + 101] {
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
    let cases: [(&str, Vec<Report>, u64); 4] = [
        ("the largest steps", stops(16 << 40), 0),
        ("small steps", stops(16 * GIB), 64 * GIB),
        ("restarts", (0..65).flat_map(|_| run(1, 16 * GIB)).collect(), 64 * GIB),
        ("new peer IDs", (0..65).flat_map(|stream| run(stream, 16 * GIB)).collect(), 64 * GIB),
    ];
    for (name, reports, uploaded) in cases {
        let within_a_second =
            (1..).zip(reports).map(|(at, report)| Entry { stamp: LedgerTime(at * 1000), ..entry(0, report) });
        let mut history = History::default();
        let losses = history.add(&within_a_second.collect::<Vec<_>>());
        let totals = history.account().totals;
        assert_eq!(totals.uploaded, uploaded, "{name}");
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
            all.push(entry(at * INTERVAL, report(Event::None, 0, all.last().map(|last| last.stamp))));
        }
        let mut history = History::default();
        for entry in all.iter().filter(|entry| entry.stamp != missing.stamp).chain([&missing]) {
            history.add([entry]);
        }
        assert_eq!(history.account().totals.seed_millis, 9 * INTERVAL * 1000);
    }
}

#[test]
fn outdated_announce_does_not_join_a_later_run() {
    let echo = |second: u64| Some(LedgerTime((second + 1) * SECOND));
    for (event, uploaded) in [(Event::None, 900), (Stopped, 900), (Started, 0), (Event::None, 5), (Event::Paused, 900)]
    {
        let account = fold([
            (0, report(Started, 0, None)),
            (1000, report(Stopped, 900, echo(0))),
            (2000, report(Started, 0, echo(1000))),
            (3000, report(Event::None, 10, echo(2000))),
            (4000, report(event, uploaded, echo(0))),
            (5000, report(Stopped, 20, echo(3000))),
        ]);
        assert_eq!(account.totals.uploaded, 920, "{event:?} {uploaded}");
    }
}

#[test]
fn outdated_announce_does_not_hide_a_restart() {
    let echo = |second: u64| Some(LedgerTime((second + 1) * SECOND));
    let account = fold([
        (0, report(Started, 0, None)),
        (1, report(Stopped, 1, echo(0))),
        (2, report(Started, 0, echo(1))),
        (3, report(Stopped, 20, echo(2))),
        (DAY, report(Started, 0, echo(1))),
        (DAY + 1, report(Started, 0, echo(3))),
        (DAY + 2, report(Stopped, 300, echo(DAY + 1))),
    ]);
    assert_eq!(account.totals.uploaded, 321);
}

#[test]
fn one_wrong_clock_forgets_no_client() {
    let month = 30 * DAY as u32;
    // The announce's time, the time of the compaction, and the days by which the stamps have advanced.
    for (time, now, days) in [(month, 2 * month, 8), (2 * month, month, 8), (2 * month, month, 30), (month, month, 30)]
    {
        let mut history = History::default();
        history.add([&Entry { time, ..entry(0, plain(0)) }]);
        history.compact(LedgerTime(days * DAY * SECOND), now);
        history.add([&entry(days * DAY, plain(100))]);
        assert_eq!(history.account().totals.uploaded, 100, "{time} {now} {days}");
    }
}

#[test]
fn long_run_takes_constant_space() {
    let factors = Factors { upload: 33, download: 100 };
    for event in [Event::None, Event::Paused] {
        let run = |len| history((0..len).map(|at| (at * INTERVAL, Report { factors, ..report(event, at * 7, None) })));
        let totals = run(2000).account().totals;
        assert_eq!([totals.uploaded, totals.seed_millis], [1999 * 7 * 33 / 100, 1999 * INTERVAL * 1000]);
        assert!(size(&run(2000)) < 150, "{} bytes", size(&run(2000)));
    }
}

#[test]
fn expired_clients_are_deleted_and_their_totals_stay() {
    let client = Client { peer_id: [1; 20], addr: ([192, 0, 2, 1], 1).into(), agent: String::new(), is_visible: true };
    let run = |stream| {
        let with = |report| Report { stream, client: Some(Box::new(client.clone())), ..report };
        [(stream * 10, with(report(Started, 0, None))), (stream * 10 + 1, with(report(Stopped, 5, None)))]
    };
    let mut history = history((0..16).flat_map(run));
    let totals = history.account().totals;
    let clients = |history: &History| history.account().streams.iter().filter(|it| it.client.is_some()).count();

    let mut while_absent = history.clone();
    while_absent.compact(LedgerTime::ZERO, 22 * DAY as u32);
    assert_eq!(clients(&while_absent), 0, "addresses are erased even while a node is missing");
    assert_eq!(while_absent.account().streams.len(), 16);

    history.compact(LedgerTime(20 * DAY * SECOND), 20 * DAY as u32);
    assert_eq!(clients(&history), 16);
    let stale = history.clone();
    assert!(history.compact(LedgerTime(22 * DAY * SECOND), 22 * DAY as u32));
    history.merge(stale);
    assert_eq!(history.account().totals, totals);
    assert!(history.account().streams.is_empty() && size(&history) < 60, "{} bytes", size(&history));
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

#[tokio::test]
async fn forged_echo_cannot_exhaust_the_clock() {
    let options = Options {
        checkpoint_interval: Duration::from_mins(5),
        max_unsettled: 1000,
        batch_delay: Duration::from_millis(3),
    };
    let accounting = Arc::new(Accounting::open(Storage::in_memory(), Arc::new(SystemClock::start()), options).unwrap());
    tokio::spawn(accounting.clone().run_batcher());
    tokio::spawn(accounting.clone().run_journal());
    let record =
        async |echo| accounting.record(AccountId::default(), report(Event::None, 0, Some(echo))).await.unwrap();
    let start = accounting.now();
    let after_days = |days| LedgerTime(start.0 + days * DAY * SECOND);
    assert!(record(after_days(30)).await > after_days(30), "another node may have started with a wrong clock");
    for echo in [LedgerTime(u64::MAX), LedgerTime(u64::MAX / 2), after_days(300), after_days(600), after_days(900)] {
        assert!(record(echo).await < after_days(366), "{echo:?}");
    }
}

/// Follows tokio's clock, which a test can pause.
struct RuntimeClock(tokio::time::Instant);

impl Clock for RuntimeClock {
    fn now(&self) -> Now {
        let uptime = self.0.elapsed();
        Now { uptime, wall_millis: uptime.as_millis() as u64 }
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_announces_share_longer_batches() {
    let options = Options {
        checkpoint_interval: Duration::from_mins(5),
        max_unsettled: 100_000,
        batch_delay: Duration::from_millis(3),
    };
    let clock = Arc::new(RuntimeClock(tokio::time::Instant::now()));
    let accounting = Arc::new(Accounting::open(Storage::in_memory(), clock, options).unwrap());
    tokio::spawn(accounting.clone().run_batcher());
    tokio::spawn(accounting.clone().run_journal());
    for (gap_millis, expected_batches) in [(20, 900..=900), (1, 30..=55)] {
        let before = accounting.log.lock().end;
        let mut announces = tokio::task::JoinSet::new();
        for _ in 0..900 {
            let accounting = accounting.clone();
            announces.spawn(async move { accounting.record(AccountId::default(), plain(0)).await });
            tokio::time::sleep(Duration::from_millis(gap_millis)).await;
        }
        assert!(announces.join_all().await.iter().all(Result::is_ok));
        let batches = accounting.log.lock().end - before;
        assert!(expected_batches.contains(&batches), "{batches} batches with gaps of {gap_millis} ms");
    }
}

/// Starts a ledger that writes checkpoints only to save memory.
fn start_with_rare_checkpoints() -> Arc<Accounting> {
    let options = Options {
        checkpoint_interval: Duration::from_hours(1),
        max_unsettled: 1_000_000,
        batch_delay: Duration::from_millis(3),
    };
    let clock = Arc::new(RuntimeClock(tokio::time::Instant::now()));
    let accounting = Arc::new(Accounting::open(Storage::in_memory(), clock, options).unwrap());
    tokio::spawn(accounting.clone().run_batcher());
    tokio::spawn(accounting.clone().run_journal());
    tokio::spawn(accounting.clone().run_checkpoints());
    accounting
}

/// Records an announce of each user, and returns the entries in memory a minute later.
async fn unsettled_after(accounting: &Arc<Accounting>, users: Range<u32>) -> usize {
    for chunk in Vec::from_iter(users).chunks(5000) {
        let mut announces = tokio::task::JoinSet::new();
        for &user in chunk {
            let accounting = accounting.clone();
            announces.spawn(async move { accounting.record(AccountId { user, torrent: 1 }, plain(0)).await });
        }
        assert!(announces.join_all().await.iter().all(Result::is_ok));
    }
    tokio::time::sleep(Duration::from_mins(1)).await;
    accounting.unsettled_len()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn checkpoint_begins_once_announces_outnumber_the_accounts() {
    let accounting = start_with_rare_checkpoints();
    accounting.initialize(7).await.unwrap();
    // A cut leaves the entries of its own second.
    for (users, expected) in [
        (0..19_000, 19_000),
        (19_000..38_000, 19_000),
        (38_000..40_000, 2000),
        // The checkpoint now has 38,000 accounts.
        (0..30_000, 32_000),
        (0..7000, 7000),
    ] {
        assert_eq!(unsettled_after(&accounting, users.clone()).await, expected, "after users {users:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_is_catching_up_proposes_no_checkpoint_for_memory() {
    let accounting = start_with_rare_checkpoints();
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 19_000..38_000).await, 38_000);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn checkpoints_for_memory_wait_for_the_slowest_node() {
    let accounting = start_with_rare_checkpoints();
    accounting.initialize(7).await.unwrap();
    // It goes on sending its status, but never writes a checkpoint.
    let status = start_with_rare_checkpoints().status();
    let receiver = accounting.clone();
    let slow_node = tokio::spawn(async move {
        loop {
            receiver.receive_status(&"slow".into(), status.clone());
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 19_000..38_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 38_000);
    slow_node.abort();
    assert_eq!(unsettled_after(&accounting, 0..0).await, 0);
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
        let mut copies: [History; 3] = Default::default();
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
            let echo = echoes.then_some(entry.stamp);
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
        let mut copies: [History; 3] = Default::default();
        for (slot, stream, uploaded, event, echo, node) in steps {
            let echo = (echo < slot).then_some(LedgerTime((echo * 400 + 1) * SECOND));
            copies[node].add([&entry(slot * 400, Report { stream, ..report(events[event], uploaded, echo) })]);
        }
        copies[0].compact(LedgerTime((7 * DAY + compacted * 400) * SECOND), 0);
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
    }

    #[test]
    #[ignore = "slow"]
    fn arbitrary_reports_keep_the_account_small(
        steps in prop::collection::vec((0..40u64, 0..20u64, any::<[u64; 4]>(), 0..64u32, any::<(u8, u8, bool)>()), 0..300),
    ) {
        let history = history(steps.into_iter().map(|(second, stream, numbers, shift, (upload, download, starts))| {
            let [uploaded, downloaded, corrupt, left] = numbers.map(|number| number >> shift);
            let (counters, factors) = (Counters::new(uploaded, downloaded, corrupt), Factors { upload, download });
            (second, Report { stream, counters, left, factors, ..report(if starts { Started } else { Stopped }, 0, None) })
        }));
        prop_assert!(size(&history) < 32 << 10);
    }
}
