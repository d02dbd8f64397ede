//! The worker that stores the timeline, and the start of its replication.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use itertools::Itertools;
use parking_lot::Mutex;
use tidings_api::{EntryKind, Severity, TimelineEntry};
use tidings_cluster::link::{Links, Services};
use tidings_common::clock::Uptime;
use tidings_common::volume::{File, Volume};
use tidings_tracker::metadata::{Audit, Database, Metadata, MetadataError, MetadataService, Mutation, TimelineService};
use tidings_tracker::workers::Workers;
use tokio::time::{sleep, timeout};

use super::shift::Shift;
use super::table::{MAX_SHIFTS, Part, RETENTION_MILLIS, Row, TimelineSchema, horizons};
use super::{STALE_MILLIS, Timeline};

/// Has the last time at which the node ran. Storing the shift that often would replicate and sync a row each time. This is
/// a plain write, which survives a crash of the process and, but for its last seconds, a loss of power.
const ALIVE_FILE: &str = "alive";
const ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Lets the rows of a burst share a write.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// All that has waited for a failing disk could exceed the size of one change.
const ROWS_PER_WRITE: usize = 64;
const RETRY_DELAY: Duration = Duration::from_secs(5);
const FIRST_AGEING: Duration = Duration::from_hours(1);
const AGEING_INTERVAL: Duration = Duration::from_hours(24);

/// Writes a [`Timeline`] to a volume, and exchanges it with the other nodes.
pub struct Storage {
    timeline: Arc<Timeline>,
    volume: Arc<dyn Volume>,
    /// `None` on a standalone node.
    network: Option<(Arc<Links>, Arc<Services>)>,
    alive: OnceLock<Box<dyn File>>,
    /// When old rows are next removed. Held during a write, so that an older row cannot follow a newer one.
    next_ageing: Mutex<Uptime>,
    /// Replication and compaction, which start once the files are open.
    workers: Workers,
}

impl Storage {
    /// Does no I/O yet. It keeps `workers` for the tasks of its database.
    pub fn new(
        timeline: Arc<Timeline>,
        volume: Arc<dyn Volume>,
        network: Option<(Arc<Links>, Arc<Services>)>,
        workers: Workers,
    ) -> Self {
        let next_ageing = Mutex::new(Uptime::ZERO + FIRST_AGEING);
        Self { timeline, volume, network, alive: OnceLock::new(), next_ageing, workers }
    }

    pub const fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// Opens the files, and writes each new row. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.store().await {
                // A failing disk is a health condition of its own.
                tracing::debug!(event = "timeline_unwritten", %error, "cannot store the timeline");
                sleep(RETRY_DELAY).await;
                continue;
            }
            sleep(MIN_WRITE_INTERVAL).await;
            let _ = timeout(self.timeline.clock.until_tick(ALIVE_INTERVAL), self.timeline.recorded.notified()).await;
        }
    }

    async fn store(self: &Arc<Self>) -> Result<(), MetadataError> {
        if !self.timeline.is_open() {
            let storage = self.clone();
            let metadata = self.volume.run(move || storage.open()).await?;
            self.workers.spawn("timeline-compaction", metadata.clone(), Metadata::run_compaction);
            if let Some((links, services)) = &self.network {
                services.register(TimelineService(MetadataService::start(metadata, links, &self.workers)));
            }
        }
        self.flush().await
    }

    /// Writes the rows that have been recorded so far, if the files are open.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), MetadataError> {
        let storage = self.clone();
        self.volume.run(move || storage.write()).await
    }

    /// Blocks on disk I/O.
    pub(super) fn open(&self) -> Result<Arc<Metadata>, MetadataError> {
        let timeline = &self.timeline;
        let mut metadata =
            Metadata::of(Database::Timeline, self.volume.clone(), timeline.clock.clone(), rand::random());
        let table = metadata.open_table::<TimelineSchema>(|_| {})?;
        // The rest of a damaged history is better than none, and the other nodes supply what they have of the loss.
        if metadata.is_damaged() {
            metadata.mark_complete()?;
        }
        metadata.assume_complete();
        let mut alive_at = [0; 8];
        if let Ok(file) = self.volume.file(&format!("{}/{ALIVE_FILE}", Database::Timeline.dir())) {
            // Without it, the last run ends with its last row.
            let _ = file.read_at(0, &mut alive_at);
            self.alive.get_or_init(|| file);
        }
        let rows = table.snapshot().index().clone();
        let is_own = |row: &Row| matches!(row, Row::Shift(shift) if shift.node == timeline.node);
        let last_shift = rows.iter().rfind(|(_, row)| is_own(row)).map(|(key, _)| key);
        for (key, row) in rows.iter() {
            match (key, row) {
                (_, Row::Shift(shift)) if shift.node == timeline.node && !shift.has_ended => {
                    // After a lost disk, the open shift comes back from other nodes, and the file is of a later run.
                    let alive_at = (Some(key) == last_shift).then_some(u64::from_le_bytes(alive_at));
                    self.note_crash(Shift::clone(shift), alive_at);
                }
                ((Part::Entries(EntryKind::Condition), Some((_, id))), Row::Entry(entry))
                    if entry.nodes == [&*timeline.node] && entry.end() + super::FLAP_MILLIS > self.now() =>
                {
                    timeline.recurring.lock().push((*id, TimelineEntry::clone(entry)));
                }
                _ => {}
            }
        }
        timeline.table.get_or_init(|| table);
        Ok(Arc::new(metadata))
    }

    /// Ends the shift that the last run has left open.
    fn note_crash(&self, mut shift: Shift, alive_at: Option<u64>) {
        if let Some(alive_at) = alive_at.filter(|at| *at < shift.until.saturating_add(STALE_MILLIS)) {
            shift.extend(alive_at);
        }
        let text = format!("node {} ended without recording a stop, as in a crash or a loss of power", shift.node);
        let entry = self.timeline.event("node_crashed", text);
        let entry = TimelineEntry { time_unix_millis: shift.until, severity: Some(Severity::Warning), ..entry };
        self.timeline.put_entry(rand::random(), entry);
        self.timeline.put_shift(Shift { has_ended: true, ..shift });
    }

    fn now(&self) -> u64 {
        self.timeline.clock.now().wall_millis
    }

    /// Blocks on disk I/O.
    pub(super) fn write(&self) -> Result<(), MetadataError> {
        let Some(table) = self.timeline.table.get() else { return Ok(()) };
        let mut next_ageing = self.next_ageing.lock();
        let now = self.timeline.clock.now();
        let is_ageing = now.uptime >= *next_ageing;
        let written = self.timeline.unwritten.lock().clone();
        if is_ageing || (!written.is_empty() && table.snapshot().row_count() > MAX_SHIFTS) {
            let expired = if is_ageing { now.wall_millis.saturating_sub(RETENTION_MILLIS) } else { 0 };
            let horizons = horizons(table.snapshot().index(), expired, now.wall_millis);
            table.write(Mutation::Put(horizons), Audit::automatic(""))?;
        }
        if is_ageing {
            *next_ageing = now.uptime + AGEING_INTERVAL;
        }
        for rows in &written.clone().into_iter().chunks(ROWS_PER_WRITE) {
            table.write(Mutation::Put(rows.collect()), Audit::automatic(""))?;
        }
        self.timeline.unwritten.lock().retain(|key, row| written.get(key) != Some(row));
        if let Some(file) = self.alive.get() {
            // It only makes the time of a crash more exact.
            let _ = file.write_at(0, &now.wall_millis.to_le_bytes());
        }
        Ok(())
    }
}
