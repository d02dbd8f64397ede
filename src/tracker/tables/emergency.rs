//! The table that switches emergency mode on all nodes.

use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::{Clock, Now};
use tidings_swarm::MAX_SKEW;

use crate::access::Access;
use crate::metadata::{
    Audit, ChangeHeader, Index, Metadata, MetadataError, Mutation, RowMap, Schema, Table, TableSnapshot,
};

/// Maximum duration of emergency mode.
pub const MAX_EMERGENCY: Duration = Duration::from_secs(24 * 3600);

/// A single row: the end of emergency mode in milliseconds since the Unix epoch. Empty after a stop.
struct EmergencySchema;

impl Schema for EmergencySchema {
    const NAME: &'static str = "emergency";
    const MAX_ROWS: usize = 1;

    type Key = ();
    type Value = u64;
    type Index = RowMap<(), u64>;

    fn log_change(header: &ChangeHeader) {
        let Audit { author, reason } = &header.audit;
        let active = header.rows > 0;
        let verb = if active { "started" } else { "stopped" };
        tracing::warn!(event = "emergency_changed", active, author, reason, "emergency mode {verb}");
    }
}

/// The state of emergency mode, as this node applies it.
pub struct EmergencyStatus {
    /// Zero if inactive.
    pub remaining: Duration,
    /// Author and reason of the last start or stop.
    pub audit: Option<Audit>,
}

/// Starts and stops emergency mode.
pub struct EmergencyTable {
    table: Arc<Table<EmergencySchema>>,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
}

impl EmergencyTable {
    pub(super) fn open(
        metadata: &mut Metadata,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MetadataError> {
        let table = metadata.open_table({
            let access = access.clone();
            let clock = clock.clone();
            move |snapshot| {
                let now = clock.now();
                access.emergency().set_end(effective_end(snapshot, now), now);
            }
        })?;
        Ok(Self { table, access, clock })
    }

    pub fn status(&self) -> EmergencyStatus {
        let snapshot = self.table.snapshot();
        let now = self.clock.now();
        let last = snapshot.history().next();
        EmergencyStatus {
            remaining: self.access.emergency().remaining(now.uptime),
            audit: last.map(|change| change.audit.clone()),
        }
    }

    /// Makes emergency mode last for `duration` from now, up to [`MAX_EMERGENCY`]. Zero stops it. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the change cannot be stored.
    pub fn set(&self, duration: Duration, audit: Audit) -> Result<(), MetadataError> {
        let now = self.clock.now();
        // This node times the mode by its uptime, which disagrees with the table if the wall clock has jumped.
        let is_stored = self.table.snapshot().index().get(&()).is_some_and(|end| *end > now.wall_millis);
        let is_active = is_stored || self.access.emergency().is_on(now.uptime);
        let rows = if !duration.is_zero() {
            vec![((), now.wall_millis + duration.min(MAX_EMERGENCY).as_millis() as u64)]
        } else if is_active {
            Vec::new()
        } else {
            // Peer lifetimes depend on the end time, so stopping an inactive emergency must not move it.
            return Ok(());
        };
        self.table.write(Mutation::Replace(rows), audit).map(drop)
    }
}

/// Returns the past or future end of emergency mode on this node, in milliseconds since the Unix epoch.
fn effective_end(snapshot: &TableSnapshot<EmergencySchema>, now: Now) -> u64 {
    let changed_at = snapshot.history().next().map_or(0, ChangeHeader::wall_millis);
    let is_in_future = changed_at > now.wall_millis + MAX_SKEW.as_millis() as u64;
    match snapshot.index().get(&()) {
        // A clock that has not been set yet must not restart an old emergency.
        Some(&end) if !is_in_future => end.min(now.wall_millis + MAX_EMERGENCY.as_millis() as u64),
        // The node that stopped it may have a clock that is ahead.
        _ => changed_at.min(now.wall_millis),
    }
}
