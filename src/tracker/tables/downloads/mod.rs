//! The download counts of the operator's own torrents, in total and for each day.
//!
//! Owners report downloads and read counts in memory. A worker writes the reports to a table, and reads back what any node
//! has written.

mod counter;
mod history;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use foldhash::HashSet;
use itertools::Itertools;
use parking_lot::Mutex;
use tidings_common::clock::Clock;
use tidings_common::faults;
use tidings_common::volume::Volume;
use tidings_protocol::InfoHash;
use tidings_swarm::MAX_SKEW;
use tokio::time::sleep;

pub use self::counter::Counter;
use self::history::{DAY_MILLIS, Event, History, Kind, Row, Rows, key};
pub use self::history::{Day, DownloadSchema, day_of};
use crate::access::Access;
use crate::metadata::{Audit, Metadata, MetadataError, Table};

/// The name of the table.
pub const TABLE: &str = "downloads";
/// The hash of a client is dropped after this time, even if a member has been away for all of it.
const MAX_HASH_AGE_MILLIS: u64 = 30 * DAY_MILLIS;
/// With more hashes than this, the older half is dropped likewise.
const MAX_HASHES: usize = if cfg!(test) { 100 } else { 250_000 };
/// Allows for the clocks of the other nodes, and for the time in which their events arrive.
const MARGIN_MILLIS: u64 = 2 * MAX_SKEW.as_millis() as u64;
/// So many writes are made at once. Further ones wait for the next [`WRITE_PERIOD_MILLIS`], each of which earns another.
const WRITE_BURST: u64 = 32;
const WRITE_PERIOD_MILLIS: u64 = 2_000;
/// Torrents for which one change is prepared.
const TORRENTS_PER_WRITE: usize = 8192;
/// Events are settled this often within a peer TTL.
const SETTLEMENTS_PER_TTL: u32 = 6;

/// Whether this node has all events of the other members, apart from those of the last seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    Complete,
    Partial,
}

/// The download counts on one node.
pub struct Downloads {
    pub counter: Arc<Counter>,
    table: Arc<Table<DownloadSchema>>,
    volume: Arc<dyn Volume>,
    /// Held while the counter is brought up to date with the table.
    refreshing: Mutex<()>,
    is_in_contact: AtomicBool,
    writes: AtomicU64,
}

impl Downloads {
    pub(super) fn open(
        metadata: &mut Metadata,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MetadataError> {
        let downloads = Self {
            counter: Arc::new(Counter::new(access, clock)),
            table: metadata.open_table(|_| {})?,
            volume: metadata.volume().clone(),
            refreshing: Mutex::new(()),
            is_in_contact: AtomicBool::new(false),
            writes: AtomicU64::new(0),
        };
        downloads.refresh();
        Ok(downloads)
    }

    /// Returns the days on which a torrent was downloaded, in order and with their counts.
    pub fn days(&self, info_hash: InfoHash) -> Box<[(Day, u32)]> {
        let snapshot = self.table.snapshot();
        History::read(snapshot.index(), self.counter.access.lists().hybrids().both(info_hash))
            .current(self.counter.now())
            .days
    }

    /// Returns how often this process has written downloads to the table.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    pub fn set_contact(&self, contact: Contact) {
        self.is_in_contact.store(contact == Contact::Complete, Relaxed);
    }

    /// Sets the total counts of torrents, and leaves their daily counts as they are. Blocks on disk I/O.
    ///
    /// # Errors
    /// If they cannot be stored.
    pub fn set(&self, counts: &[(InfoHash, u32)], audit: &Audit) -> Result<(), MetadataError> {
        self.write()?;
        let hybrids = self.counter.access.lists().hybrids().clone();
        // A former tracker has a count for each hash of a hybrid torrent, and many clients are in both.
        let counts = counts.iter().map(|(hash, count)| (hybrids.main(*hash), *count)).into_grouping_map().max();
        let set = |rows: &Rows, (&hash, &count): (&InfoHash, &u32)| {
            let time = self.counter.now().max(History::read(rows, hybrids.both(hash)).end());
            (key(hash, Some(Event { time, kind: Kind::Set(count) })), None)
        };
        self.table.update(audit, |rows| counts.iter().map(|count| set(rows, count)).collect())?;
        self.refresh();
        let Audit { author, reason } = audit;
        tracing::info!(event = "downloads_set", torrents = counts.len(), author, reason, "download counts set");
        Ok(())
    }

    /// Gives each torrent one download on each of the last `days`. Blocks on disk I/O.
    #[cfg(feature = "test-util")]
    pub fn invent_history(&self, torrents: &[InfoHash], days: u16) {
        let today = day_of(self.counter.now());
        let counts = (today + 1 - days..=today).map(|day| (day, 1)).collect();
        let tally = Arc::new(history::Tally { total: days.into(), days: counts, ..Default::default() });
        let rows = torrents.iter().map(|hash| (key(*hash, None), Some(tally.clone()))).collect();
        self.table.update(&Audit::automatic("invented"), |_| rows).expect("the disk works");
    }

    /// Writes what has been reported so far.
    ///
    /// # Errors
    /// If it cannot be stored. It then stays in memory.
    pub async fn flush(self: &Arc<Self>) -> Result<(), MetadataError> {
        let downloads = self.clone();
        self.volume.run(move || downloads.write()).await
    }

    /// Writes the reports of this node, reads those of the others, and settles old ones. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut rows = self.table.subscribe();
        let mut lists = self.counter.access.changes();
        let mut busy_until = 0;
        let mut settled_at = self.counter.clock.uptime();
        loop {
            let now = self.counter.clock.uptime();
            if self.counter.has_unwritten() {
                let uptime = now.since_start().as_millis() as u64;
                if busy_until > uptime + WRITE_BURST * WRITE_PERIOD_MILLIS {
                    // Busy nodes write at the same time, so that their tables are equal in between, as a handover requires.
                    sleep(Duration::from_millis(WRITE_PERIOD_MILLIS - self.counter.now() % WRITE_PERIOD_MILLIS)).await;
                }
                busy_until = busy_until.max(uptime) + WRITE_PERIOD_MILLIS;
            }
            let period =
                Duration::from_secs(self.counter.access.emergency().peer_ttl(now).into()) / SETTLEMENTS_PER_TTL;
            let is_due = now >= settled_at + period || self.counter.totals.read().clients.len() > MAX_HASHES;
            let downloads = self.clone();
            let work = move || downloads.write().and_then(|()| if is_due { downloads.settle() } else { Ok(()) });
            if let Err(error) = self.volume.run(work).await {
                // A failing disk and a damaged table are health conditions of their own.
                tracing::debug!(event = "downloads_unwritten", %error, "cannot store the download counts");
                sleep(Duration::from_millis(WRITE_PERIOD_MILLIS)).await;
            }
            if is_due {
                settled_at = now;
            }
            if self.counter.has_unwritten() {
                continue;
            }
            tokio::select! {
                biased;
                _ = lists.changed() => {}
                _ = rows.changed() => {}
                () = self.counter.reported.notified() => {}
                () = sleep((settled_at + period).duration_since(self.counter.clock.uptime())) => {}
            }
        }
    }

    fn write(&self) -> Result<(), MetadataError> {
        self.refresh();
        let torrents: Vec<InfoHash> = self.counter.totals.read().unwritten.keys().copied().collect();
        for torrents in torrents.chunks(TORRENTS_PER_WRITE) {
            let hybrids = self.counter.totals.read().hybrids.clone();
            self.table.update(&Audit::automatic("downloads"), |rows| {
                let mut puts = Vec::new();
                for &torrent in torrents {
                    let open_from = History::read(rows, hybrids.both(torrent)).open_from();
                    for event in self.counter.totals.read().unwritten.get(&torrent).into_iter().flatten() {
                        puts.push((key(torrent, Some(Event { time: event.time.max(open_from), ..*event })), None));
                    }
                }
                puts
            })?;
            self.writes.fetch_add(1, Relaxed);
            self.refresh();
        }
        Ok(())
    }

    /// Brings the totals up to date with the table and the known hybrids, at a cost in proportion to what has changed.
    pub(super) fn refresh(&self) {
        let _turn = self.refreshing.lock();
        let applied = self.counter.totals.read().rows.clone();
        let rows = self.table.snapshot().index().clone();
        let hybrids = self.counter.access.lists().hybrids().clone();
        let earlier = std::mem::replace(&mut self.counter.totals.write().hybrids, hybrids.clone());
        let is_counted = |hash: &InfoHash| self.counter.totals.read().get(hash).is_some();
        let paired = hybrids.changes_since(&earlier).filter(|hash| hybrids.both(*hash).any(|hash| is_counted(&hash)));
        let mut changed: BTreeSet<InfoHash> = paired.map(|hash| hybrids.main(hash)).collect();
        let mut added = HashSet::default();
        for (&(hash, event), is_present) in rows.changes_since(&applied) {
            let hash = InfoHash(*hash);
            changed.insert(hybrids.main(hash));
            let Some(Event { kind: Kind::Download(client), .. }) = event else { continue };
            if is_present {
                self.counter.totals.write().clients.insert((hash, client));
                added.insert((hybrids.main(hash), client));
            } else if !self.is_unwritten(hash, client) {
                self.counter.totals.write().clients.remove(&(hash, client));
            }
        }
        for torrent in changed {
            let now = self.counter.now();
            let stored = History::read(&rows, hybrids.both(torrent)).current(now);
            self.counter.totals.write().update(torrent, &stored, |client| added.contains(&(torrent, client)), now);
            self.counter.has_counts.store(true, Relaxed);
        }
        self.counter.totals.write().rows = rows;
    }

    fn is_unwritten(&self, torrent: InfoHash, client: u32) -> bool {
        self.counter
            .totals
            .read()
            .unwritten
            .get(&torrent)
            .into_iter()
            .flatten()
            .any(|it| it.kind == Kind::Download(client))
    }

    /// Sums up the events that are no longer needed, and drops old days.
    fn settle(&self) -> Result<(), MetadataError> {
        let snapshot = self.table.snapshot();
        let (settled_at, forgotten_at) = self.horizon(snapshot.index());
        let hybrids = self.counter.access.lists().hybrids().clone();
        let is_due = |((_, event), tally): &&Row| {
            event.is_some_and(|event| event.time <= forgotten_at)
                || tally.as_ref().is_some_and(|tally| tally.has_outdated_day(settled_at))
        };
        let due = snapshot.index().iter().filter(is_due).map(|((hash, _), _)| InfoHash(**hash));
        let due: Vec<InfoHash> = due.dedup().collect();
        drop(snapshot);
        for hashes in due.chunks(TORRENTS_PER_WRITE) {
            // Either hash of a hybrid gets the tally of both, because only its own makes its events obsolete.
            let settle = |rows: &Rows, hash| {
                let tally = History::read(rows, hybrids.both(hash)).settle(settled_at, forgotten_at);
                (key(hash, None), Some(Arc::new(tally)))
            };
            self.table
                .update(&Audit::automatic("settled"), |rows| hashes.iter().map(|hash| settle(rows, *hash)).collect())?;
            self.refresh();
        }
        Ok(())
    }

    /// Returns the times up to which events can be settled and forgotten.
    fn horizon(&self, rows: &Rows) -> (u64, u64) {
        // A second report of a download needs a record that shows the client downloading, and those expire.
        let window =
            1000 * u64::from(self.counter.access.emergency().peer_ttl(self.counter.clock.uptime())) + MARGIN_MILLIS;
        let latest = self.counter.now().saturating_sub(MARGIN_MILLIS);
        let is_in_contact = self.is_in_contact.load(Relaxed) || faults::SETTLE_ALONE.is_on();
        let mut forgotten_at = latest.saturating_sub(if is_in_contact { window } else { MAX_HASH_AGE_MILLIS });
        let events = rows.iter().filter_map(|((_, event), _)| *event);
        let mut times: Vec<u64> = events.filter(|it| matches!(it.kind, Kind::Download(_))).map(|it| it.time).collect();
        if let Some(middle) = Some(times.len() / 2).filter(|_| times.len() > MAX_HASHES) {
            forgotten_at = forgotten_at.max(*times.select_nth_unstable(middle).1);
        }
        ((forgotten_at + window).min(latest).max(forgotten_at), forgotten_at)
    }
}
