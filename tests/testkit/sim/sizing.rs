//! The disk space and the writes of a ledger whose clients have restarted daily for three weeks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tidings_accounting::{AccountId, Accounting, Counters, LedgerParts, Options, Profile, Report, Storage};
use tidings_common::clock::{Clock, Uptime};
use tidings_protocol::Event;
use tokio::time::{Instant, sleep};

use super::SimClock;
use super::disk::Disk;

const DAYS: usize = 21;
const HALF_HOUR_SECONDS: u64 = 1800;
/// The announces of half an hour take this many checkpoints, as they do with five million accounts.
const CHECKPOINTS_PER_ROUND: usize = 20;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The announces that share a disk sync at that size.
const BATCH_LEN: usize = 64;
const MEASURED_ROUNDS: u64 = 6;

/// The result of [`measure`], in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizing {
    /// The largest size of all files after any checkpoint.
    pub disk_per_account: u64,
    /// Counts each page that a write touches.
    pub written_per_announce: u64,
}

struct Client {
    account: AccountId,
    report: Report,
}

impl Client {
    /// A start has a new peer ID, as in libtorrent. The client uploads in one interval of four.
    fn prepare(&mut self, event: Event, random: &mut SmallRng) {
        if event == Event::Started {
            self.report = Report { stream: random.random(), url: 0x5eed, ..Report::default() };
        } else if random.random_ratio(1, 4) {
            self.report.counters = Counters::new(self.report.counters.uploaded + random.random_range(0..1 << 30), 0, 0);
        }
        self.report.event = event;
    }

    async fn announce(&mut self, accounting: &Accounting, clock: &dyn Clock) {
        let time = clock.now().wall_seconds();
        let stamp = accounting.record(self.account, self.report.clone()).await.expect("the disk works");
        self.report.echo = Some(self.report.receipt(stamp, time));
    }
}

/// Runs `accounts` seeders on one node. The runtime's time must be paused.
pub async fn measure(accounts: usize) -> Sizing {
    let disk = Disk::default();
    let skipped_seconds = Arc::new(AtomicU64::new(0));
    let skipped = skipped_seconds.clone();
    let start = Instant::now();
    let time = move || Uptime::ZERO + start.elapsed() + Duration::from_secs(skipped.load(Relaxed));
    let clock = Arc::new(SimClock::with_time(time, Arc::default()));
    let accounting = start_ledger(&disk, clock.clone()).await;

    let mut random = SmallRng::seed_from_u64(0);
    let account = |number: usize| AccountId::new(number as u32 / 100, random.random());
    let mut clients: Vec<_> =
        (0..accounts).map(account).map(|account| Client { account, report: Report::default() }).collect();
    clients.shuffle(&mut random);
    // Thinning would drop further regular announces.
    let day = [(Event::Started, 1), (Event::None, 1), (Event::Stopped, 46)];
    for (event, half_hours) in day.into_iter().cycle().take(DAYS * day.len() + 1) {
        for batch in clients.chunks_mut(4096) {
            announce(batch, event, &accounting, &*clock, &mut random).await;
        }
        sleep(2 * CHECKPOINT_INTERVAL).await;
        skipped_seconds.fetch_add(half_hours * HALF_HOUR_SECONDS, Relaxed);
    }

    let written_before = disk.written_bytes();
    let mut largest = 0;
    for _ in 0..MEASURED_ROUNDS {
        for share in clients.chunks_mut(accounts / CHECKPOINTS_PER_ROUND) {
            for batch in share.chunks_mut(BATCH_LEN) {
                announce(batch, Event::None, &accounting, &*clock, &mut random).await;
            }
            sleep(CHECKPOINT_INTERVAL).await;
            largest = largest.max(disk.used_bytes());
        }
        skipped_seconds.fetch_add(HALF_HOUR_SECONDS, Relaxed);
    }
    let accounts = accounts as u64;
    let written = disk.written_bytes() - written_before;
    Sizing { disk_per_account: largest / accounts, written_per_announce: written / (MEASURED_ROUNDS * accounts) }
}

async fn announce(clients: &mut [Client], event: Event, ledger: &Accounting, clock: &dyn Clock, random: &mut SmallRng) {
    for client in clients.iter_mut() {
        client.prepare(event, random);
    }
    join_all(clients.iter_mut().map(|client| client.announce(ledger, clock))).await;
}

async fn start_ledger(disk: &Disk, clock: Arc<dyn Clock>) -> Arc<Accounting> {
    let batch_delay = Duration::from_millis(3);
    let parts = LedgerParts {
        storage: Storage::open(disk.mount()).expect("the disk works"),
        options: Options { checkpoint_interval: CHECKPOINT_INTERVAL, max_unsettled: 1_000_000, batch_delay },
        clock,
        links: None,
        process: 0,
        profile: Profile::default(),
        observer: Box::new(|_| {}),
    };
    let accounting = Accounting::start(parts).await.expect("the actor has no name");
    accounting.initialize(7).await.expect("the disk works");
    accounting.expect_nodes([].into());
    accounting
}
