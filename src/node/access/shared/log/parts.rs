//! Replacing a list by one that is too long for a single change.

use super::{ChangeLog, ChangeRequest, Changed, LogError, MAX_CHANGES, MAX_LISTED, State};
use crate::access::shared::change::{ChangeId, ListAction, ListName, MAX_ENTRIES};

/// The most changes beyond [`MAX_CHANGES`] for such parts, the last of which makes room.
const SPARE_CHANGES: usize = 32_768;

impl ChangeLog {
    /// Makes the next part of a long list replace another list: a [`ListAction::Replace`] is the last part, all before it are
    /// [`ListAction::Add`]. `replacement` is 0 for the first part; for the others it is what this returns.
    ///
    /// The last part makes everything void that was changed before the first one. Until then the list has its old and its new
    /// entries. So on all nodes, what both lists have holds all the time, and a replacement that was interrupted can begin again.
    ///
    /// # Errors
    /// See [`LogError`]. Nothing changes then.
    pub fn replace_part(
        &self,
        request: ChangeRequest,
        replacement: u64,
        random: u64,
    ) -> Result<(Changed, u64), LogError> {
        let (list, is_last) = (request.list, request.action == ListAction::Replace);
        if request.entries.len() > MAX_ENTRIES {
            return Err(LogError::TooLong);
        }
        let mut state = self.lock()?;
        let first = (replacement > 0).then(|| ChangeId::new(replacement, 0));
        if first.is_some_and(|first| !state.has_parts_since(first, list)) {
            return Err(LogError::Replaced);
        }
        if !is_last && state.headers.len() >= MAX_CHANGES + SPARE_CHANGES {
            return Err(LogError::TooManyChanges);
        }
        let before = state.lists.len(list);
        let new = state.lists.select(list, request.entries.clone(), false).len();
        if state.listed() + new > MAX_LISTED {
            return Err(LogError::TooManyToReplace);
        }
        // Also what is in the list already is stored again, as it would be lost with the earlier changes.
        let id = self.make(&mut state, request, first.filter(|_| is_last), random)?;
        let entries = state.lists.len(list);
        let removed = before + new - entries;
        Ok((Changed { changed: new + removed, entries }, first.unwrap_or(id).millis()))
    }
}

impl State {
    /// Whether all parts of a replacement that began with `first` are still there: no other one has ended since.
    fn has_parts_since(&self, first: ChangeId, list: ListName) -> bool {
        let mut since = self.headers.range(first..).filter(|(_, header)| header.list == list);
        since.next().is_some_and(|(id, header)| id.millis() == first.millis() && header.action == ListAction::Add)
            && since.all(|(_, header)| header.action != ListAction::Replace)
    }
}
