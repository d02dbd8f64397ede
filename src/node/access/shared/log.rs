//! The changes that make up the shared lists: stored on disk, applied in order, and the same on all nodes in the end.

mod parts;
mod store;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde_bytes::ByteBuf;
use tokio::sync::watch;

use self::store::Store;
use super::change::{Change, ChangeId, Entries, ListAction, ListName, MAX_ENTRIES};
use super::lists::SharedLists;
use crate::access::Access;
use tidings_common::clock::Clock;
use tidings_swarm::MAX_SKEW;

/// The longest that emergency mode may last, in milliseconds: a day.
pub const MAX_EMERGENCY: u64 = 24 * 3600 * 1000;
/// The most changes that are kept.
const MAX_CHANGES: usize = 65_536;
/// The most entries of all lists.
const MAX_LISTED: usize = 20_000_000;
/// The most plays: one a day for ten years.
const MAX_PLAYS: usize = 3652;

/// Why a change cannot be made, or the changes cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot use {}: {error}; move the file away to start with empty lists, which other nodes then fill", path.display())]
    Open { path: PathBuf, error: Box<redb::Error> },
    #[error("{} is in use by another node; stop that one or change node.data_dir", path.display())]
    InUse { path: PathBuf },
    #[error("the change cannot be stored: {0}")]
    Store(#[from] Box<redb::Error>),
    #[error(
        "there are {MAX_CHANGES} changes already: export the list that has the most and import it with --replace, \
         which leaves few of them"
    )]
    TooManyChanges,
    #[error("the lists would have more than {MAX_LISTED} entries")]
    TooManyEntries,
    #[error(
        "until a long list is replaced, its old and its new entries count, and the lists would have more than \
         {MAX_LISTED}: first replace it with the entries that stay"
    )]
    TooManyToReplace,
    #[error("the list has been replaced by another change meanwhile: begin again")]
    Replaced,
    #[error("there are {MAX_PLAYS} plays already")]
    TooManyPlays,
    #[error("a change has at most {MAX_ENTRIES} entries, and a short author and reason")]
    TooLong,
    #[error("the change is from the future: the clocks of the nodes differ")]
    Future,
    #[error("the change is malformed")]
    Malformed,
}

/// A change to a list before it is made: it has no id yet, and may change nothing.
#[derive(Clone, Debug)]
pub struct ChangeRequest {
    pub list: ListName,
    pub action: ListAction,
    pub entries: Entries,
    pub author: String,
    pub reason: String,
}

/// What a [`ChangeRequest`] changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Entries that were added or removed.
    pub changed: usize,
    /// Entries of the list now.
    pub entries: usize,
}

/// A change without its entries.
#[derive(Clone, Debug)]
pub struct Header {
    pub list: ListName,
    pub action: ListAction,
    pub author: String,
    pub reason: String,
    pub entries: usize,
    /// See [`Change::voids_before`].
    voids_before: Option<ChangeId>,
}

/// The changes, and the lists that result. The same changes give the same lists on every node, in whatever order they arrive:
/// they apply in the order of their ids. One that replaces a list voids earlier changes to it, which are deleted.
pub struct ChangeLog {
    store: Store,
    state: Mutex<State>,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    digest: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    headers: BTreeMap<ChangeId, Header>,
    lists: SharedLists,
    /// A change has failed, and the file may have it nevertheless.
    is_doubtful: bool,
}

impl ChangeLog {
    /// Reads the changes in `dir`, or begins without any. `access` uses them from now on. Without a directory they are kept in
    /// memory.
    ///
    /// # Errors
    /// When the file cannot be used.
    pub fn open(dir: Option<&Path>, access: Arc<Access>, clock: Arc<dyn Clock>) -> Result<Self, LogError> {
        let path = dir.map(|dir| dir.join("lists.redb"));
        let failed = |error: Box<redb::Error>| {
            let path = path.clone().unwrap_or_default();
            if matches!(*error, redb::Error::DatabaseAlreadyOpen) {
                return LogError::InUse { path };
            }
            LogError::Open { path, error }
        };
        let store = Store::new(path.as_deref());
        // A database in memory takes a megabyte, so it is made for the first change.
        let state = if path.is_some() { State::read(&store).map_err(failed)? } else { State::default() };
        Ok(Self::new(store, state, access, clock))
    }

    fn new(store: Store, state: State, access: Arc<Access>, clock: Arc<dyn Clock>) -> Self {
        let log = Self { store, state: Mutex::new(state), access, clock, digest: watch::Sender::new(0) };
        log.publish(&log.state.lock());
        log
    }

    /// The state, to change it.
    fn lock(&self) -> Result<MutexGuard<'_, State>, LogError> {
        let mut state = self.state.lock();
        if state.is_doubtful {
            *state = State::read(&self.store)?;
            self.publish(&state);
        }
        Ok(state)
    }

    /// A digest of the set of changes. Equal sets have equal digests.
    pub fn digest(&self) -> watch::Receiver<u64> {
        self.digest.subscribe()
    }

    /// The ids of all changes.
    pub fn ids(&self) -> Vec<ChangeId> {
        self.state.lock().headers.keys().copied().collect()
    }

    /// The lists now.
    pub fn lists(&self) -> SharedLists {
        self.state.lock().lists.clone()
    }

    /// Whether this node is in emergency mode, which lasts by its uptime: the wall clock may have been set since it began.
    pub fn is_emergency(&self) -> bool {
        self.access.emergency().is_on(self.clock.uptime())
    }

    /// The last changes to a list, the newest first.
    pub fn history(&self, list: ListName, limit: usize) -> Vec<(ChangeId, Header)> {
        let state = self.state.lock();
        let of_list = state.headers.iter().rev().filter(|(_, header)| header.list == list);
        of_list.take(limit).map(|(id, header)| (*id, header.clone())).collect()
    }

    /// How many changes make up a list.
    pub fn changes(&self, list: ListName) -> usize {
        self.state.lock().changes(list)
    }

    /// A change in MessagePack, if it is there.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(&self, id: ChangeId) -> Result<Option<Vec<u8>>, LogError> {
        Ok(self.store.read(id)?)
    }

    /// The entries that were added to a list, in this order, each with the id and the author of the change.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn additions(&self, list: ListName) -> Result<Vec<(ChangeId, String, String)>, LogError> {
        let ids: Vec<ChangeId> = {
            let state = self.state.lock();
            state.headers.iter().filter(|(_, header)| header.list == list).map(|(id, _)| *id).collect()
        };
        let mut additions = Vec::new();
        for id in ids {
            let Some(packed) = self.read(id)? else { continue };
            let change: Change = rmp_serde::from_slice(&packed).map_err(|_| LogError::Malformed)?;
            let entries = Entries::unpack(list, &change.entries).ok_or(LogError::Malformed)?;
            if change.action != ListAction::Remove {
                additions.extend(entries.texts().into_iter().map(|text| (id, change.author.clone(), text)));
            }
        }
        Ok(additions)
    }

    /// Changes a list, unless `dry_run`. Entries that are already as requested do not count as changed.
    ///
    /// # Errors
    /// See [`LogError`]. Nothing changes then.
    pub fn change(&self, request: ChangeRequest, random: u64, dry_run: bool) -> Result<Changed, LogError> {
        let ChangeRequest { list, action, entries, author, reason } = request;
        if entries.len() > MAX_ENTRIES {
            return Err(LogError::TooLong);
        }
        let mut state = self.lock()?;
        let before = state.lists.len(list);
        let (entries, changed, after) = match action {
            ListAction::Add => {
                let new = state.lists.select(list, entries, false);
                let count = new.len();
                (new, count, before + count)
            }
            ListAction::Remove => {
                let old = state.lists.select(list, entries, true);
                let count = old.len();
                (old, count, before - count)
            }
            ListAction::Replace => {
                let kept = state.lists.select(list, entries.clone(), true).len();
                let new = state.lists.select(list, entries.clone(), false).len();
                (entries, new + before - kept, new + kept)
            }
        };
        let others = ListName::ALL.iter().filter(|other| **other != list);
        let listed = others.map(|other| state.lists.len(*other)).sum::<usize>() + after;
        // To replace a list by itself drops its history.
        let is_so = changed == 0 && (action != ListAction::Replace || state.changes(list) <= 1);
        if is_so || dry_run {
            return Ok(Changed { changed, entries: after });
        }
        if action != ListAction::Replace && state.headers.len() >= MAX_CHANGES {
            return Err(LogError::TooManyChanges);
        }
        if action != ListAction::Remove && listed > MAX_LISTED {
            return Err(LogError::TooManyEntries);
        }
        if list == ListName::Plays && after > MAX_PLAYS {
            return Err(LogError::TooManyPlays);
        }
        self.make(&mut state, ChangeRequest { list, action, entries, author, reason }, None, random)?;
        Ok(Changed { changed, entries: after })
    }

    /// Makes a change of this node. `since` is that of [`Change`].
    fn make(
        &self,
        state: &mut State,
        request: ChangeRequest,
        since: Option<ChangeId>,
        random: u64,
    ) -> Result<ChangeId, LogError> {
        let ChangeRequest { list, action, entries, author, reason } = request;
        // Later than all known changes, even if the clock was set back.
        let last = state.headers.keys().next_back().map_or(0, |id| id.millis() + 1);
        let id = ChangeId::new(self.clock.now().wall_millis.max(last), random);
        let change = Change { id, list, action, author, reason, entries: ByteBuf::from(entries.pack()), since };
        let packed = rmp_serde::to_vec_named(&change).map_err(|_| LogError::Malformed)?;
        self.insert(state, change, entries, &packed)?;
        Ok(id)
    }

    /// Adds a change of another node, in MessagePack, and says whether it is new.
    ///
    /// # Errors
    /// See [`LogError`]. Nothing changes then.
    pub fn receive(&self, packed: &[u8]) -> Result<bool, LogError> {
        let change: Change = rmp_serde::from_slice(packed).map_err(|_| LogError::Malformed)?;
        let entries = Entries::unpack(change.list, &change.entries).ok_or(LogError::Malformed)?;
        if entries.len() > MAX_ENTRIES || !change.has_short_texts() {
            return Err(LogError::TooLong);
        }
        // It would override all changes until then.
        if change.id.millis() > self.clock.now().wall_millis + MAX_SKEW.as_millis() as u64 {
            return Err(LogError::Future);
        }
        let mut state = self.lock()?;
        if state.headers.contains_key(&change.id) || state.is_void(change.id, change.list) {
            return Ok(false);
        }
        // Several nodes may reach the caps at the same time, and have to agree then. Only a faulty node sends far more.
        let listed = state.listed();
        if change.action != ListAction::Replace && (state.headers.len() > 2 * MAX_CHANGES || listed > 2 * MAX_LISTED) {
            return Err(LogError::TooManyChanges);
        }
        self.insert(&mut state, change, entries, packed)?;
        Ok(true)
    }

    fn insert(&self, state: &mut State, change: Change, entries: Entries, packed: &[u8]) -> Result<(), LogError> {
        let Change { id, list, action, .. } = change;
        let of_list = |(id, header): (&ChangeId, &Header)| (header.list == list).then_some(*id);
        let first = change.voids_before();
        let void = first.map_or_else(Vec::new, |first| state.headers.range(..first).filter_map(of_list).collect());
        let is_last = state.headers.range(id..).find_map(of_list).is_none();
        state.is_doubtful = true;
        self.store.insert(id, packed, &void)?;

        let header = Header::of(&change, &entries);
        let Header { author, reason, entries: count, .. } = &header;
        match list {
            ListName::Emergency => {
                let on = *count > 0;
                tracing::warn!(event = "emergency_changed", on, author, reason, "emergency mode begins or ends");
            }
            ListName::Certificate => {
                tracing::info!(event = "certificate_changed", author, reason, "the nodes share a new certificate");
            }
            // The agents of the sites say what comes of it.
            ListName::Plays => tracing::debug!(event = "play_published", author, reason, "a play was published"),
            _ => {
                tracing::info!(event = "list_changed", %list, ?action, entries = count, author, reason, "an access list has changed")
            }
        }
        void.iter().for_each(|void| _ = state.headers.remove(void));
        state.headers.insert(id, header);
        if is_last && change.since.is_none() {
            state.lists.apply(list, action, entries);
        } else {
            let mut lists = state.lists.clone();
            lists.clear(list);
            self.store.replay(&mut lists, Some(list), |_, _| {})?;
            state.lists = lists;
        }
        state.is_doubtful = false;
        self.publish(state);
        Ok(())
    }

    fn publish(&self, state: &State) {
        let now = self.clock.now();
        let mut headers = state.headers.iter().rev();
        let changed = headers.find(|(_, header)| header.list == ListName::Emergency).map_or(0, |(id, _)| id.millis());
        // A clock that has yet to be set would begin an old emergency again.
        let is_known = changed <= now.wall_millis + MAX_SKEW.as_millis() as u64;
        // If it was ended early, it ended with the last change, by a clock that may be ahead of this one.
        let end = state.lists.emergency().filter(|_| is_known).unwrap_or(changed.min(now.wall_millis));
        self.access.emergency().set_end(end.min(now.wall_millis + MAX_EMERGENCY), now);
        self.access.share(state.lists.clone());
        let digest = state.headers.keys().fold(0, |sum: u64, id| sum.wrapping_add(id.digest()));
        self.digest.send_replace(digest);
    }
}

impl State {
    fn read(store: &Store) -> Result<Self, Box<redb::Error>> {
        let Self { mut headers, mut lists, .. } = Self::default();
        let seen = |change: &Change, entries: &Entries| _ = headers.insert(change.id, Header::of(change, entries));
        store.replay(&mut lists, None, seen)?;
        Ok(Self { headers, lists, is_doubtful: false })
    }

    /// Whether a later change that replaced the list has made this one void.
    fn is_void(&self, id: ChangeId, list: ListName) -> bool {
        self.headers.range(id..).any(|(_, later)| later.list == list && later.voids_before > Some(id))
    }

    fn changes(&self, list: ListName) -> usize {
        self.headers.values().filter(|header| header.list == list).count()
    }

    /// How many entries all lists have.
    fn listed(&self) -> usize {
        ListName::ALL.iter().map(|list| self.lists.len(*list)).sum()
    }
}

impl Header {
    fn of(change: &Change, entries: &Entries) -> Self {
        let Change { list, action, author, reason, .. } = change.clone();
        Self { list, action, author, reason, entries: entries.len(), voids_before: change.voids_before() }
    }
}

#[cfg(test)]
mod tests;
