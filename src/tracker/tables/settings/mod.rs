//! The table of the settings that apply to the whole cluster.
//!
//! Each setting has a row, in which the later write wins. A closure is different, because it must outlive an opening that
//! has not seen it. It has a row for each node that has closed the cluster, and an opening ends those that it knows of.
//!
//! A file in the data directory repeats that a closure is stored. If the table is lost, the node stays closed until it has
//! a row for the mode again.

mod retention;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_cluster::membership::Closure;
use tidings_common::clock::Clock;
use tidings_common::volume::Volume;
use tidings_common::{faults, format};
use tidings_config::{ACL_MODE, AccessMode, InForce, MAX_STORED_BYTES, Problem, Settings, Stored};
use tokio::sync::watch;

pub use self::retention::Service;
use self::retention::{Retention, needed_ttl};
use crate::access::Access;
use crate::metadata::{Audit, Metadata, MetadataError, Mutation, RowMap, Schema, Table, TableSnapshot, Unchanged};

pub const TABLE: &str = "settings";
/// The key of a closure is this, followed by a node ID.
const CLOSURE: &str = "closure/";
/// The stored form of [`AccessMode::Allow`].
const ALLOW: &str = "\"allow\"";
/// The author of a closure that the nodes have stored by themselves.
const CLUSTER: &str = "cluster";
/// Upper bound of `announce.peer_ttl`, in seconds.
const MAX_TTL: u16 = 32_000;

/// The last change of a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Row {
    /// As TOML. `None` once it has been unset.
    pub value: Option<String>,
    pub author: String,
    pub reason: String,
    /// Unix time in milliseconds.
    pub time: u64,
    /// The peer TTL that was in force before, in seconds.
    peer_ttl: u16,
    /// The TTL that the intervals given until then need, in seconds. It is longer while the other is still rising.
    asked_ttl: u16,
    /// Orders the writes of a closure, whatever their versions are. It is 0 in other rows.
    rank: u64,
}

struct SettingsSchema;

impl Schema for SettingsSchema {
    const NAME: &'static str = TABLE;
    const MAX_ROWS: usize = 4096;

    type Key = String;
    type Value = Row;
    type Index = RowMap<String, Row>;

    fn is_valid(_: &String, row: &Row) -> bool {
        row.value.as_ref().is_none_or(|value| value.len() <= MAX_STORED_BYTES)
            && row.peer_ttl.max(row.asked_ttl) <= MAX_TTL
    }

    fn merge(last: &Row, other: &Row) -> Option<Row> {
        (other.rank > last.rank && !faults::LAST_WRITE_WINS.is_on()).then(|| other.clone())
    }
}

/// The settings in force on this node, and the rows behind them.
#[derive(Debug, PartialEq)]
pub struct Current {
    pub settings: InForce,
    /// The row that decides about each setting that has ever been stored.
    pub rows: BTreeMap<String, Row>,
}

impl Current {
    fn read(own: &Settings, snapshot: &TableSnapshot<SettingsSchema>) -> Self {
        let (closures, rows): (Vec<_>, Vec<_>) =
            snapshot.index().iter().cloned().partition(|(key, _)| key.starts_with(CLOSURE));
        let mut rows = BTreeMap::from_iter(rows);
        let closure =
            closures.into_iter().map(|(_, row)| row).filter(|row| row.value.is_some()).max_by_key(|it| it.time);
        rows.extend(closure.map(|row| (ACL_MODE.to_owned(), row)));
        Self::new(own, rows)
    }

    fn new(own: &Settings, rows: BTreeMap<String, Row>) -> Self {
        let mut stored = stored(&rows);
        if !rows.contains_key(ACL_MODE) && own.node.data_dir.path().is_some_and(is_marked_closed) {
            stored.insert(ACL_MODE.into(), ALLOW.into());
        }
        Self { settings: own.with_stored(&stored), rows }
    }

    pub fn stored(&self) -> Stored {
        stored(&self.rows)
    }

    /// Returns the row of a setting that is stored.
    pub fn row(&self, name: &str) -> Option<&Row> {
        self.rows.get(name).filter(|row| row.value.is_some())
    }

    /// Whether this value is stored already. `None` stands for no value.
    pub fn has_stored(&self, name: &str, value: &Option<String>) -> bool {
        self.row(name).and_then(|row| row.value.as_ref()) == value.as_ref()
    }

    fn closure(&self, own: &Settings) -> Closure {
        match (self.row(ACL_MODE), own.acl.own_mode()) {
            _ if !self.settings.is_closed() => Closure::Open,
            (None, _) => Closure::Own,
            (Some(_), AccessMode::Allow) => Closure::Both,
            (Some(_), _) => Closure::Stored,
        }
    }
}

fn stored(rows: &BTreeMap<String, Row>) -> Stored {
    rows.iter().filter_map(|(name, row)| Some((name.clone(), row.value.clone()?))).collect()
}

/// A refused change of the settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Invalid(#[from] Problem),
    #[error("the cluster is closed, and a missing value does not open it: to serve any torrent, set acl.mode=off")]
    Closed,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// New values by `section.key`, written as for `--set`. `None` removes a stored value.
pub type Changes = BTreeMap<String, Option<String>>;

/// Stores the settings, and keeps the node running with them.
pub struct SettingsTable {
    table: Arc<Table<SettingsSchema>>,
    current: watch::Receiver<Arc<Current>>,
    retention: Mutex<Retention>,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    volume: Arc<dyn Volume>,
}

impl SettingsTable {
    pub(super) fn open(
        metadata: &mut Metadata,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MetadataError> {
        let (sender, current) =
            watch::channel(Arc::new(Current { settings: access.settings.without_stored(), rows: BTreeMap::new() }));
        let is_loaded = Arc::new(AtomicBool::new(false));
        let table = metadata.open_table({
            let is_loaded = is_loaded.clone();
            let access = access.clone();
            let volume = metadata.volume().clone();
            move |snapshot| {
                let current = Current::read(&access.settings, snapshot);
                let before = sender.borrow().clone();
                if current != *before {
                    if is_loaded.load(Relaxed) {
                        log_changes(&before, &current);
                    }
                    mark(&*volume, &current);
                    access.apply(&current.settings);
                    sender.send_replace(Arc::new(current));
                }
            }
        })?;
        is_loaded.store(true, Relaxed);
        let settings =
            Self { table, current, retention: Mutex::default(), access, clock, volume: metadata.volume().clone() };
        settings.keep_peers(Service::Starting, 0);
        Ok(settings)
    }

    pub fn current(&self) -> Arc<Current> {
        self.current.borrow().clone()
    }

    /// Notifies the receiver of each later change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Current>> {
        self.current.clone()
    }

    pub fn closure(&self) -> Closure {
        self.current.borrow().closure(&self.access.settings)
    }

    /// Whether the table says nothing that this node's own settings would not say again.
    pub(super) fn is_blank(&self) -> bool {
        let rows = &self.current().rows;
        rows.is_empty() || (self.closure() == Closure::Both && rows.values().all(|row| row.author == CLUSTER))
    }

    /// Returns the peer TTL in seconds, without the extension of emergency mode.
    pub fn peer_ttl(&self) -> u16 {
        self.access.emergency().normal_peer_ttl()
    }

    /// Returns the TTL that the announces so far need, in seconds.
    pub fn needed_ttl(&self) -> u16 {
        let normal = self.peer_ttl();
        let emergency_extension = self.access.emergency().peer_ttl(self.clock.uptime()).saturating_sub(normal);
        let of_copies = if self.access.settings.cluster.gossip_listen.is_some() { normal } else { 0 };
        let needed = needed_ttl(&self.current().settings.announce, of_copies).saturating_add(emergency_extension);
        needed.max(self.retention.lock().former_ttl).min(MAX_TTL)
    }

    /// Brings the peer TTL up to date. It must run about once a second. `others` is the longest TTL that another member
    /// asks for, and the result is the one that this node asks for, in seconds.
    pub fn keep_peers(&self, service: Service, others: u16) -> u16 {
        let mut retention = self.retention.lock();
        let asked = retention.update(&self.current(), self.clock.now(), service, others.min(MAX_TTL));
        self.access.emergency().set_retention(retention.peer_ttl, retention.former_ttl);
        asked
    }

    /// Validates changes together, and returns them as they would be stored.
    ///
    /// # Errors
    /// If they are invalid on this node, or would open the cluster without saying so.
    pub fn check(&self, changes: &Changes) -> Result<Changes, SettingsError> {
        let changes = self.access.settings.check_changes(&self.current().stored(), changes)?;
        let is_closed_by_data = match self.closure() {
            Closure::Open => false,
            Closure::Own => self.access.settings.acl.own_mode() != AccessMode::Allow,
            Closure::Stored | Closure::Both => true,
        };
        if changes.get(ACL_MODE) == Some(&None) && is_closed_by_data {
            return Err(SettingsError::Closed);
        }
        Ok(changes)
    }

    /// Returns what would be in force on this node after `changes`, which a node has [checked](Self::check).
    pub fn preview(&self, changes: &Changes) -> Current {
        let mut rows = self.current().rows.clone();
        rows.extend(changes.iter().map(|(name, value)| (name.clone(), Row { value: value.clone(), ..Row::default() })));
        Current::new(&self.access.settings, rows)
    }

    /// Stores changes atomically, even those that change nothing here, because another node may have written meanwhile.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// As for [`Self::check`], or if they cannot be stored.
    pub fn change(&self, changes: &Changes, audit: Audit) -> Result<(), SettingsError> {
        Ok(self.write(self.check(changes)?, audit)?)
    }

    /// Stores a closure that no operator has asked for in so many words. Blocks on disk I/O.
    ///
    /// # Errors
    /// If it cannot be stored.
    pub fn adopt_closure(&self, reason: &str) -> Result<(), MetadataError> {
        let audit = Audit { author: CLUSTER.into(), reason: reason.into() };
        self.write([(ACL_MODE.into(), Some(ALLOW.into()))].into(), audit)
    }

    fn write(&self, changes: Changes, audit: Audit) -> Result<(), MetadataError> {
        let time = self.clock.now().wall_millis;
        let Audit { author, reason } = audit.clone();
        let peer_ttl = self.access.emergency().peer_ttl(self.clock.uptime());
        let asked_ttl = self.needed_ttl();
        let unset = Row { value: None, author, reason, time, peer_ttl, asked_ttl, rank: 0 };
        let snapshot = self.table.snapshot();
        let closures = || snapshot.index().iter().filter(|(key, _)| key.starts_with(CLOSURE));
        let current = self.current();
        let mut rows = Vec::new();
        for (name, value) in changes {
            // A repetition keeps the author, the reason and the time, from which the wait for a lower TTL runs.
            let repeated = current.rows.get(&name).filter(|row| row.value == value).cloned();
            let row = repeated.unwrap_or_else(|| Row { value, ..unset.clone() });
            if name == ACL_MODE && row.value.as_deref() == Some(ALLOW) {
                // An opening ends a closure by raising its rank by one, and may have done so on a node that is cut off.
                let rank = closures().map(|(_, row)| row.rank.saturating_add(2)).fold(time, u64::max);
                rows.push((format!("{CLOSURE}{}", self.access.settings.node.id), Row { rank, ..row }));
                continue;
            }
            let is_opening = name == ACL_MODE && row.value.is_some();
            for (key, closure) in closures().filter(|(_, row)| is_opening && row.value.is_some()) {
                rows.push((key.clone(), Row { rank: closure.rank.saturating_add(1), ..unset.clone() }));
            }
            rows.push((name, row));
        }
        self.table.write_with(Mutation::Put(rows), Unchanged::Write, audit).map(drop)
    }

    /// Discards all rows without a trace that other nodes could fetch. Blocks on disk I/O.
    pub(super) fn forget(&self) -> Result<(), MetadataError> {
        let _ = self.volume.remove(&marker());
        self.table.forget()
    }
}

fn log_changes(before: &Current, after: &Current) {
    for (setting, row) in after.rows.iter().filter(|(name, row)| before.rows.get(*name) != Some(row)) {
        let Row { value, author, reason, .. } = row;
        let value = value.as_deref().unwrap_or("unset");
        tracing::info!(event = "setting_changed", setting, value, author, reason, "{setting} is now {value}");
    }
}

/// Returns the name of the file that marks closed data. It is also a format version, so that a release which would ignore
/// the closure refuses the data.
fn marker() -> String {
    format::marker(format::NEWEST)
}

/// Whether a closure was stored in the data directory `dir` when its tables were last open.
pub fn is_marked_closed(dir: &Path) -> bool {
    dir.join(marker()).exists()
}

/// Makes the marker agree with the row of the mode. A table without that row may have been lost, so the marker stays.
fn mark(volume: &dyn Volume, current: &Current) {
    let Some(row) = current.rows.get(ACL_MODE) else { return };
    if row.value.as_deref() != Some(ALLOW) {
        // A marker that cannot be removed is ignored while the table has the row.
        let _ = volume.remove(&marker());
    } else if let Err(error) = volume.file(&marker()) {
        tracing::warn!(event = "marker_failed", %error, "cannot mark the data as closed");
    }
}
