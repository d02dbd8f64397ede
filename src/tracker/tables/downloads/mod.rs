//! The download counts of the operator's own torrents, in total and for each day.
//!
//! Owners report downloads and read counts in memory. A worker writes the reports to a table, and reads back what any node
//! has written.
//!
//! To a node whose clock has jumped ahead, all events look old. A node therefore settles events only after its process
//! has seen the clock run without a jump for the whole waiting time. A member whose clock falls behind dates its events
//! by its uptime instead, from the last time that it agreed with the others.

mod counter;
mod history;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use itertools::Itertools;
use parking_lot::Mutex;
use tidings_cluster::link::Links;
use tidings_common::clock::{Clock, Now};
use tidings_common::faults;
use tidings_common::volume::Volume;
use tidings_protocol::InfoHash;
use tidings_swarm::MAX_SKEW;
use tokio::time::{sleep, timeout};

pub use self::counter::Counter;
use self::history::{DAY_MILLIS, Event, History, Kind, Row, Rows, key};
pub use self::history::{Day, DownloadSchema, day_of};
use crate::access::Access;
use crate::metadata::{Audit, Metadata, MetadataError, Mutation, Table};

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
const WRITE_PERIOD: Duration = Duration::from_millis(WRITE_PERIOD_MILLIS);
/// A write that takes longer is also handed to another node. It is shorter than the second that a stop allows for both.
const STALL: Duration = Duration::from_millis(500);
/// Torrents for which one change is prepared, and events that are handed to another node at once.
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
    /// The links to the nodes that can store the downloads if this one cannot.
    pub links: OnceLock<Weak<Links>>,
    table: Arc<Table<DownloadSchema>>,
    volume: Arc<dyn Volume>,
    /// Held while the counter is brought up to date with the table.
    refreshing: Mutex<()>,
    is_in_contact: AtomicBool,
    /// The first reading of the clocks since the wall clock last jumped, and the latest one.
    readings: Mutex<[Now; 2]>,
    /// The stamp of the last change that was offered to another node. Held during an offer.
    offered: tokio::sync::Mutex<u64>,
    writes: AtomicU64,
}

impl Downloads {
    pub(super) fn open(
        metadata: &mut Metadata,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MetadataError> {
        let downloads = Self {
            readings: Mutex::new([clock.now(); 2]),
            offered: tokio::sync::Mutex::default(),
            links: OnceLock::new(),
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

    /// Returns the days from `first` on which a torrent was downloaded, in order and with their counts.
    pub fn days_since(&self, info_hash: InfoHash, first: Day) -> Box<[(Day, u32)]> {
        let hashes = self.counter.access.lists().hybrids().both(info_hash);
        let days = History::read(self.table.snapshot().index(), hashes, first).current(self.counter.now()).days;
        days.into_iter().filter(|(day, _)| *day >= first).collect()
    }

    /// Returns how often this process has written downloads to the table.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    pub fn set_contact(&self, contact: Contact) {
        let is_in_contact = contact == Contact::Complete;
        let was_in_contact = self.is_in_contact.swap(is_in_contact, Relaxed);
        let has_witness = || self.links.get().and_then(Weak::upgrade).is_some_and(|links| !links.all().is_empty());
        if is_in_contact && !was_in_contact && has_witness() {
            let Now { uptime, wall_millis } = self.counter.clock.now();
            self.counter.agreed_start.store(wall_millis.saturating_sub(uptime.as_millis()), Relaxed);
        }
    }

    /// Sets the total counts of torrents, and leaves their daily counts as they are. Blocks on disk I/O.
    ///
    /// # Errors
    /// If they cannot be stored.
    pub fn set(&self, counts: &[(InfoHash, u32)], audit: &Audit) -> Result<(), MetadataError> {
        self.prepare_correction()?;
        let hybrids = self.counter.access.lists().hybrids().clone();
        // A former tracker has a count for each hash of a hybrid torrent, and many clients are in both.
        let counts = counts.iter().map(|(hash, count)| (hybrids.main(*hash), *count)).into_grouping_map().max();
        let set = |rows: &Rows, (&hash, &count): (&InfoHash, &u32)| {
            let time = self.counter.now().max(self.history(rows, hash).end());
            (key(hash, Some(Event { time, kind: Kind::Set(count) })), None)
        };
        self.table.update(audit, |rows| counts.iter().map(|count| set(rows, count)).collect())?;
        self.refresh();
        let Audit { author, reason } = audit;
        tracing::info!(event = "downloads_set", torrents = counts.len(), author, reason, "download counts set");
        Ok(())
    }

    /// Sets the count of a torrent on one day, and changes its total by as much. Blocks on disk I/O.
    ///
    /// # Errors
    /// If it cannot be stored.
    pub fn set_day(&self, torrent: InfoHash, day: Day, count: u32, audit: &Audit) -> Result<(), MetadataError> {
        self.prepare_correction()?;
        self.table.update(audit, |rows| {
            let tally = self.history(rows, torrent).correct(day, count, self.counter.now());
            vec![(key(torrent, None), Some(Arc::new(tally)))]
        })?;
        self.refresh();
        let Audit { author, reason } = audit;
        tracing::info!(event = "downloads_set", torrents = 1, author, reason, "daily download count set");
        Ok(())
    }

    /// A correction comes after all events that it covers. If a wrong clock has dated some in the future, it would be
    /// dated there too, and would swallow the downloads until then. So those events are moved to the present first.
    fn prepare_correction(&self) -> Result<(), MetadataError> {
        self.write()?;
        if self.is_in_contact.load(Relaxed) { self.redate() } else { Ok(()) }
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

    /// Writes what has been reported so far, or else hands it to another node.
    ///
    /// # Errors
    /// If neither works. It then stays in memory.
    pub async fn flush(self: &Arc<Self>) -> Result<(), MetadataError> {
        match self.on_disk(Self::write).await {
            Err(error) if !self.hand_over().await => Err(error),
            _ => Ok(()),
        }
    }

    /// Runs work on the disk. For as long as that stalls, another node gets the new reports.
    async fn on_disk(self: &Arc<Self>, work: fn(&Self) -> Result<(), MetadataError>) -> Result<(), MetadataError> {
        let downloads = self.clone();
        let mut work = pin!(self.volume.run(move || work(&downloads)));
        loop {
            match timeout(STALL, &mut work).await {
                Ok(result) => return result,
                Err(_) => self.hand_over().await,
            };
        }
    }

    /// Has another node store the unwritten events. Returns whether none is left that only this node has.
    async fn hand_over(&self) -> bool {
        let mut offered = self.offered.lock().await;
        let stored = self.table.snapshot();
        let all = self.unwritten_torrents().into_iter().flat_map(|torrent| self.new_rows(stored.index(), torrent));
        let new = all.filter(|(event, _)| !self.counter.totals.read().handed_over.contains(event));
        let (events, rows): (Vec<_>, Vec<_>) = new.take(TORRENTS_PER_WRITE).unzip();
        let links = self.links.get().and_then(Weak::upgrade).filter(|_| !rows.is_empty());
        for link in links.iter().flat_map(|links| links.all()).sorted_by_key(|link| link.target().id.clone()) {
            if link.is_routable() && self.table.put_at(&link, rows.clone(), &mut offered).await {
                self.counter.totals.write().handed_over.extend(events);
                return rows.len() < TORRENTS_PER_WRITE;
            }
        }
        rows.is_empty()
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
            let period = Duration::from_millis(self.counter.ttl_millis()) / SETTLEMENTS_PER_TTL;
            let is_due = now >= settled_at + period || self.counter.totals.read().reports.len() > MAX_HASHES;
            if let Err(error) = self.on_disk(if is_due { Self::settle } else { Self::write }).await {
                // A failing disk and a damaged table are health conditions of their own.
                tracing::debug!(event = "downloads_unwritten", %error, "cannot store the download counts");
                self.hand_over().await;
                sleep(WRITE_PERIOD).await;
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
        for torrents in self.unwritten_torrents().chunks(TORRENTS_PER_WRITE) {
            self.table.update(&Audit::automatic("downloads"), |rows| {
                torrents.iter().flat_map(|torrent| self.new_rows(rows, *torrent)).map(|(_, row)| row).collect()
            })?;
            self.writes.fetch_add(1, Relaxed);
            self.refresh();
        }
        Ok(())
    }

    fn unwritten_torrents(&self) -> Vec<InfoHash> {
        self.counter.totals.read().unwritten.keys().copied().collect()
    }

    /// Returns each unwritten event of a torrent, and the row that adds it to `rows`.
    fn new_rows(&self, rows: &Rows, torrent: InfoHash) -> impl Iterator<Item = ((InfoHash, Event), Row)> + use<> {
        let events = self.counter.totals.read().unwritten.get(&torrent).cloned().unwrap_or_default();
        let placed = self.history(rows, torrent).place(events);
        placed.map(move |(event, stored)| ((torrent, event), (key(torrent, Some(stored)), None)))
    }

    fn history(&self, rows: &Rows, torrent: InfoHash) -> History {
        History::read(rows, self.counter.access.lists().hybrids().both(torrent), 0)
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
        for (&(hash, event), is_present) in rows.changes_since(&applied) {
            let hash = InfoHash(*hash);
            changed.insert(hybrids.main(hash));
            let Some(Event { kind: Kind::Download(client), time }) = event else { continue };
            let reports = &mut self.counter.totals.write().reports;
            if is_present {
                reports.insert((hash, client, time));
            } else {
                reports.remove(&(hash, client, time));
            }
        }
        for torrent in changed {
            let now = self.counter.now();
            // The totals have no use for the days, which would take most of a start.
            let stored = History::read(&rows, hybrids.both(torrent), Day::MAX).current(now);
            self.counter.totals.write().update(torrent, &stored, now);
            self.counter.has_counts.store(true, Relaxed);
        }
        self.counter.totals.write().rows = rows;
    }

    /// Writes the reports, sums up the events that are no longer needed, and drops old days.
    fn settle(&self) -> Result<(), MetadataError> {
        self.write()?;
        // A client that repeats its report does so within the peer TTL, so its hash has to be known for that long.
        let window = self.counter.ttl_millis() + MARGIN_MILLIS;
        let is_in_contact = self.is_in_contact.load(Relaxed) || faults::SETTLE_ALONE.is_on();
        let wait = if is_in_contact { window } else { MAX_HASH_AGE_MILLIS };
        // By a clock that has jumped ahead, all events would seem old. The wait must therefore have really passed.
        let wait = Some(wait).filter(|wait| *wait <= self.steady_millis());
        if is_in_contact && wait.is_some() {
            self.redate()?;
        }
        let snapshot = self.table.snapshot();
        let (settled_at, forgotten_at) = self.horizon(snapshot.index(), window, wait);
        let is_due = |((_, event), tally): &&Row| {
            event.is_some_and(|event| event.time <= forgotten_at)
                || tally.as_ref().is_some_and(|tally| tally.has_outdated_day(settled_at))
        };
        let due = snapshot.index().iter().filter(is_due).map(|((hash, _), _)| InfoHash(**hash));
        let due: Vec<InfoHash> = due.dedup().collect();
        drop(snapshot);
        let has_room = self.counter.totals.read().reports.len() <= MAX_HASHES;
        for hashes in due.chunks(TORRENTS_PER_WRITE) {
            // Either hash of a hybrid gets the tally of both, because only its own makes its events obsolete.
            let settle = |rows: &Rows, hash| {
                let history = self.history(rows, hash);
                let forgotten_at = if has_room { history.forgettable(settled_at, forgotten_at) } else { forgotten_at };
                (key(hash, None), Some(Arc::new(history.settle(settled_at, forgotten_at))))
            };
            self.table
                .update(&Audit::automatic("settled"), |rows| hashes.iter().map(|hash| settle(rows, *hash)).collect())?;
            self.refresh();
        }
        Ok(())
    }

    /// Returns for how long this process has seen its wall clock run without a jump.
    fn steady_millis(&self) -> u64 {
        let now = self.counter.clock.now();
        let [first, last] = &mut *self.readings.lock();
        let expected = last.wall_millis + (now.uptime.as_millis() - last.uptime.as_millis());
        if now.wall_millis.abs_diff(expected) > MARGIN_MILLIS {
            *first = now;
        }
        *last = now;
        now.uptime.as_millis() - first.uptime.as_millis()
    }

    /// Moves the events that a wrong clock has dated in the future to the present, in their order.
    fn redate(&self) -> Result<(), MetadataError> {
        let now = self.counter.now();
        let snapshot = self.table.snapshot();
        let is_repeated = |hash, client| self.counter.totals.read().last_report(hash, client, now).is_some();
        let events = snapshot.index().iter().filter_map(|((hash, event), _)| Some((InfoHash(**hash), (*event)?)));
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        for (hash, future) in &events.filter(|(_, event)| event.time > now + MARGIN_MILLIS).chunk_by(|(hash, _)| *hash)
        {
            // After a tally of the future, only events of the future have an effect.
            let is_open = self.history(snapshot.index(), hash).open_from() <= now;
            for (time, (_, event)) in (now..).zip(future).filter(|_| is_open).take(TORRENTS_PER_WRITE - deletes.len()) {
                deletes.push(key(hash, Some(event)));
                if !matches!(event.kind, Kind::Download(client) if is_repeated(hash, client)) {
                    puts.push((key(hash, Some(Event { time, ..event })), None));
                }
            }
        }
        self.table.write(Mutation::Put(puts), Audit::automatic("wrong clock"))?;
        self.table.write(Mutation::Delete(deletes), Audit::automatic("wrong clock")).map(drop)
    }

    /// Returns the times up to which events can be settled and forgotten, if their hashes have to `wait` for so long.
    fn horizon(&self, rows: &Rows, window: u64, wait: Option<u64>) -> (u64, u64) {
        let latest = self.counter.now().saturating_sub(MARGIN_MILLIS);
        let mut forgotten_at = wait.map_or(0, |wait| latest.saturating_sub(wait));
        let events = rows.iter().filter_map(|((_, event), _)| *event);
        let mut times: Vec<u64> = events.filter(|it| matches!(it.kind, Kind::Download(_))).map(|it| it.time).collect();
        if let Some(middle) = Some(times.len() / 2).filter(|_| times.len() > MAX_HASHES) {
            forgotten_at = forgotten_at.max(*times.select_nth_unstable(middle).1);
        }
        ((forgotten_at + window).min(latest).max(forgotten_at), forgotten_at)
    }
}
