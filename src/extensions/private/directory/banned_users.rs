//! Derives the banned users from the tables of users and groups.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_tracker::access::Bans;
use tidings_tracker::metadata::RowMap;

use super::{Group, UserIndex};

/// Keeps [`Bans`] up to date. Only a row bans a user: one that is missing may not have arrived yet.
pub(super) struct BannedUsers {
    bans: Arc<Bans>,
    /// The tables have separate writers.
    rows: Mutex<Rows>,
}

#[derive(Default)]
struct Rows {
    users: UserIndex,
    groups: RowMap<u32, Group>,
}

impl BannedUsers {
    pub(super) fn new(bans: Arc<Bans>) -> Self {
        Self { bans, rows: Mutex::default() }
    }

    pub(super) fn set_users(&self, users: &UserIndex) {
        let mut rows = self.rows.lock();
        let before = std::mem::replace(&mut rows.users, users.clone());
        // On a site, each new account is disabled until it is confirmed.
        self.bans.set_users(rows.banned(), |user| before.find(user).is_some());
    }

    pub(super) fn set_groups(&self, groups: &RowMap<u32, Group>) {
        let mut rows = self.rows.lock();
        rows.groups = groups.clone();
        self.bans.set_users(rows.banned(), |_| true);
    }
}

impl Rows {
    fn banned(&self) -> Vec<u32> {
        let disabled_groups = self.groups.iter().filter(|(_, group)| group.is_disabled);
        let members = disabled_groups.flat_map(|(id, _)| self.users.members(*id));
        self.users.disabled().chain(members).collect()
    }
}
