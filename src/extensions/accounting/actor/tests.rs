//! One ledger on virtual time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::{Clock, Now, Uptime};
use tidings_common::volume::{Memory, Volume};
use tidings_protocol::Event;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Message;
use crate::agreement::Status;
use crate::tests::{OPTIONS, plain, receipt, report, start};
use crate::{AccountId, Accounting, JOURNAL_DIR, LedgerTime, Options, Report, Storage};

const DAY: Duration = Duration::from_hours(24);
/// Checkpoints are written only to save memory.
const RARE_CHECKPOINTS: Options =
    Options { checkpoint_interval: Duration::from_hours(1), max_unsettled: 1_000_000, ..OPTIONS };

/// Follows tokio's clock, which a test can pause.
struct RuntimeClock(Instant);

impl Clock for RuntimeClock {
    fn now(&self) -> Now {
        let uptime = self.0.elapsed();
        Now { uptime: Uptime::ZERO + uptime, wall_millis: (DAY + uptime).as_millis() as u64 }
    }
}

async fn start_on(volume: Arc<dyn Volume>, options: Options) -> Arc<Accounting> {
    let accounting = start(Storage::open(volume).unwrap(), options, Arc::new(RuntimeClock(Instant::now())), None).await;
    // An entry on a whole second would fall into that second's checkpoint.
    sleep(Duration::from_millis(1)).await;
    accounting
}

async fn start_in_memory() -> Arc<Accounting> {
    start_on(Arc::new(Memory::default()), RARE_CHECKPOINTS).await
}

const fn account(user: u32) -> AccountId {
    AccountId::new(user, 1)
}

/// Sends `count` announces of different users without waiting for the replies, and returns the number of batches.
async fn open_loop(accounting: Arc<Accounting>, count: u32, gap: Duration) -> usize {
    let mut announces = JoinSet::new();
    for user in 1..=count {
        let accounting = accounting.clone();
        announces
            .spawn(async move { accounting.record_timed(account(user), plain(0)).await.timeline().unwrap().sealed });
        sleep(gap).await;
    }
    let mut sealed = announces.join_all().await;
    sealed.sort();
    sealed.dedup();
    sealed.len()
}

#[tokio::test(start_paused = true)]
async fn forged_echo_cannot_exhaust_the_clock() {
    let accounting = start_in_memory().await;
    let record =
        async |stamp| accounting.record(account(0), report(Event::None, 0, Some(receipt(stamp)))).await.unwrap();
    let start = record(LedgerTime::ZERO).await;
    let after_days = |days| start.plus(DAY * days);
    assert!(record(after_days(30)).await > after_days(30), "another node may have started with a wrong clock");
    for echo in [LedgerTime(u64::MAX), LedgerTime(u64::MAX / 2), after_days(300), after_days(600), after_days(900)] {
        assert!(record(echo).await < after_days(366), "{echo:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_announces_share_longer_batches() {
    let accounting = start_in_memory().await;
    assert_eq!(open_loop(accounting.clone(), 900, Duration::from_millis(20)).await, 900);
    // The rate is measured for 120 ms before the pauses begin.
    let batches = open_loop(accounting, 3000, Duration::from_millis(1)).await;
    assert!((90..=350).contains(&batches), "{batches} batches");
}

#[tokio::test(start_paused = true)]
async fn sequential_client_waits_for_no_pause() {
    let accounting = start_in_memory().await;
    let others = tokio::spawn(open_loop(accounting.clone(), 3000, Duration::from_millis(1)));
    sleep(Duration::from_secs(1)).await;
    let began = Instant::now();
    for torrent in 0..1000 {
        accounting.record(AccountId::new(0, torrent), plain(1)).await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
    others.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn announces_that_nobody_waits_for_are_stored() {
    let volume = Arc::new(Memory::default());
    let accounting = start_on(volume.clone(), RARE_CHECKPOINTS).await;
    let started = Report { will_echo: true, ..report(Event::Started, 0, None) };
    assert!(accounting.record_timed(account(1), started).await.timeline().is_none());
    assert!(tokio::time::timeout(Duration::ZERO, accounting.record(account(1), plain(7))).await.is_err());
    sleep(Duration::from_millis(100)).await;
    accounting.stop();
    accounting.exited().await;
    assert!(accounting.record(account(1), plain(8)).await.is_err());
    let restarted = start_on(volume, RARE_CHECKPOINTS).await;
    assert_eq!(restarted.user_totals(1..=1).await.unwrap()[&(1, 0)].uploaded, 7);
}

#[tokio::test(start_paused = true)]
async fn damaged_journal_is_replaced_from_memory() {
    let volume = Arc::new(Memory::default());
    let accounting = start_on(volume.clone(), RARE_CHECKPOINTS).await;
    accounting.initialize(7).await.unwrap();
    for uploaded in [0, 5] {
        accounting.record(account(1), plain(uploaded)).await.unwrap();
    }
    volume.file(&format!("{JOURNAL_DIR}/0000000000.log")).unwrap().write_at(20, b"damage").unwrap();
    sleep(Duration::from_mins(1)).await;
    assert!(accounting.is_complete());
    assert_eq!(accounting.metrics().damaged.load(Relaxed), 1);
    accounting.stop();
    let restarted = start_on(volume, RARE_CHECKPOINTS).await;
    assert!(restarted.is_complete());
    assert_eq!(restarted.user_totals(1..=1).await.unwrap()[&(1, 0)].uploaded, 5);
}

/// Records an announce of each user, and returns the entries in memory a minute later.
async fn unsettled_after(accounting: &Arc<Accounting>, users: Range<u32>) -> usize {
    for chunk in Vec::from_iter(users).chunks(5000) {
        let mut announces = JoinSet::new();
        for &user in chunk {
            let accounting = accounting.clone();
            announces.spawn(async move { accounting.record(account(user), plain(0)).await });
        }
        assert!(announces.join_all().await.iter().all(Result::is_ok));
    }
    sleep(Duration::from_mins(1)).await;
    accounting.unsettled_len()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn checkpoint_begins_once_announces_outnumber_the_accounts() {
    let accounting = start_in_memory().await;
    accounting.initialize(7).await.unwrap();
    // A checkpoint leaves the entries of its own second.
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
    let accounting = start_in_memory().await;
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 19_000..38_000).await, 38_000);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn checkpoints_for_memory_wait_for_the_slowest_node() {
    let accounting = start_in_memory().await;
    accounting.initialize(7).await.unwrap();
    // It goes on sending its status, but never writes a checkpoint.
    let status = Box::new(Status { is_copying: true, ..Status::default() });
    let receiver = accounting.clone();
    let slow_node = tokio::spawn(async move {
        loop {
            receiver.send(Message::Status { from: "slow".into(), status: status.clone() });
            sleep(Duration::from_millis(500)).await;
        }
    });
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 19_000..38_000).await, 19_000);
    assert_eq!(unsettled_after(&accounting, 0..19_000).await, 38_000);
    slow_node.abort();
    assert_eq!(unsettled_after(&accounting, 0..0).await, 0);
}
