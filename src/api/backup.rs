//! The accounts in a part of `/api/v1/backup`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A part of a backup. Accounts are independent of each other, so the parts need not be from the same moment.
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupPage {
    /// The random IDs of the ledgers whose accounts the backup has.
    pub ledgers: BTreeSet<u64>,
    /// Encoded histories.
    pub accounts: Vec<(AccountId, ByteBuf)>,
    /// The first account of the next page, if any.
    pub next: Option<AccountId>,
}

/// The key of an account: one user on one torrent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct AccountId {
    /// The user's ID.
    pub user: u32,
    /// The torrent's ID, which the two info hashes of a hybrid torrent share.
    pub torrent: u64,
    /// Tells apart the users who have had the same ID.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incarnation: u32,
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl AccountId {
    /// The greatest key.
    pub const MAX: Self = Self::last_of(u32::MAX);

    /// Returns the key with incarnation zero, which is the least for this user and torrent.
    pub const fn new(user: u32, torrent: u64) -> Self {
        Self { user, torrent, incarnation: 0 }
    }

    /// Returns the greatest key with this user ID.
    pub const fn last_of(user: u32) -> Self {
        Self { user, torrent: u64::MAX, incarnation: u32::MAX }
    }

    /// Returns the user's ID in the lower half, and the incarnation in the upper one.
    pub const fn user_key(self) -> u64 {
        (self.incarnation as u64) << 32 | self.user as u64
    }
}
