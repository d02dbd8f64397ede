use std::time::Duration;

use proptest::prelude::*;
use tidings_protocol::Event::{self, Started, Stopped};

use super::*;

const SECOND: u64 = 1_000_000;

pub(crate) fn report(event: Event, uploaded: u64, echo: Option<Stamp>) -> Report {
    let counters = Counters::new(uploaded, 0, 0);
    Report { stream: 1, url: 0, event, counters, left: 0, factors: Factors::default(), echo, client: None }
}

/// Applies reports at the given seconds.
fn fold(reports: impl IntoIterator<Item = (u64, Report)>) -> Account {
    let mut account = Account::default();
    reports.into_iter().for_each(|(second, report)| account.apply(Stamp(second * SECOND), &report));
    account
}

pub(crate) fn plain(uploaded: u64) -> Report {
    report(Event::None, uploaded, None)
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
    let with =
        |stream, downloaded, corrupt| Report { stream, counters: Counters::new(0, downloaded, corrupt), ..plain(0) };
    let charged = [(1, with(1, 0, 0)), (2, with(1, 100, 0)), (3, with(1, 90, 10))];
    let account = fold(charged.into_iter().chain([(4, with(2, 50, 0)), (5, with(2, 0, 50))]));
    assert_eq!(account.totals.downloaded, 90);
}

#[test]
fn completion_counts_once_and_needs_no_event() {
    let left = |left| Report { left, ..plain(0) };
    let account = fold([(1, left(9)), (2, left(0)), (3, left(9)), (4, left(0))]);
    assert_eq!((account.totals.completed, account.completed_at), (1, Some(Stamp(2 * SECOND))));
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
fn late_announce_raises_only_known_runs() {
    let settled = [(1, report(Started, 0, None)), (2, plain(100)), (5, report(Started, 0, None)), (6, plain(10))];
    let with_late = |late: &[(u64, Report)]| fold(settled.iter().chain(late).cloned()).totals.uploaded;
    assert_eq!(with_late(&[(3, report(Stopped, 120, None))]), 130);
    assert_eq!(with_late(&[(3, plain(100))]), 110);
    assert_eq!(with_late(&[(0, plain(1000))]), 110);
}

#[test]
fn client_details_expire() {
    let client = Client { peer_id: [1; 20], addr: ([192, 0, 2, 1], 1).into(), agent: String::new(), is_visible: true };
    let mut account = fold([(0, Report { client: Some(Box::new(client)), ..plain(0) })]);
    let after_days = |days: u64| Stamp::from_millis(Duration::from_hours(24 * days).as_millis() as u64);
    assert_eq!([20, 21, 22].map(|days| account.forget_clients(after_days(days))), [false, true, false]);
}

proptest! {
    #[test]
    fn arbitrary_reports_keep_the_account_small(
        steps in prop::collection::vec((0..40u64, 0..20u64, any::<[u64; 4]>(), 0..64u32, any::<(u8, u8, bool)>()), 0..300),
    ) {
        let account = fold(steps.into_iter().map(|(second, stream, numbers, shift, (upload, download, starts))| {
            let [uploaded, downloaded, corrupt, left] = numbers.map(|number| number >> shift);
            let (counters, factors) = (Counters::new(uploaded, downloaded, corrupt), Factors { upload, download });
            (second, Report { stream, counters, left, factors, ..report(if starts { Started } else { Stopped }, 0, None) })
        }));
        prop_assert!(batch::encode(&account).len() < 32 << 10);
    }
}
