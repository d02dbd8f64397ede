//! Where each account is on the disk, and the sums over all of them.
//!
//! Nothing here is stored. It is computed from verified rows at every start, so it cannot disagree with them.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hasher;
use std::ops::RangeInclusive;

use siphasher::sip::SipHasher13;
use tidings_common::record_log::{Location, LogError, RecordLog};

use crate::entry::{AccountId, LedgerTime};

const IS_COMPLETED: u8 = 1;
const HAS_INCARNATION: u8 = 2;

/// An account as it is stored: its user, torrent, time of change and flags, its incarnation unless that is zero, and
/// then its history.
pub(super) struct Row<'a> {
    pub id: AccountId,
    pub modified: Modified,
    pub is_completed: bool,
    /// Encoded.
    pub history: &'a [u8],
}

/// When this node last changed a row, in seconds of ledger time, rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Modified(u32);

/// What a row contributes to the sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    hash: u64,
    is_completed: bool,
}

#[derive(Default)]
pub(super) struct Index {
    users: BTreeMap<u32, User>,
    /// XOR of the hashes of all accounts.
    pub digest: u64,
    /// Number of accounts.
    pub len: usize,
    /// The size of the current rows in each segment.
    live_bytes: BTreeMap<u32, u32>,
}

#[derive(Default)]
struct User {
    /// XOR of the hashes of the user's accounts.
    digest: u64,
    accounts: BTreeMap<Key, Slot>,
}

/// The rest of an [`AccountId`]. It is packed, because there is one for each account.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
struct Key {
    torrent: u64,
    incarnation: u32,
}

impl From<AccountId> for Key {
    fn from(AccountId { torrent, incarnation, .. }: AccountId) -> Self {
        Self { torrent, incarnation }
    }
}

#[derive(Clone, Copy)]
struct Slot {
    location: Location,
    modified: Modified,
}

/// For each torrent, the number of users who have completed it.
pub(crate) type Completions = HashMap<u64, u32>;

impl Modified {
    pub(super) fn at(time: LedgerTime) -> Self {
        Self(time.0.div_ceil(1_000_000).try_into().unwrap_or(u32::MAX))
    }

    pub(super) const fn time(self) -> LedgerTime {
        LedgerTime(self.0 as u64 * 1_000_000)
    }

    /// Whether the row may have changed after `time`. Every row has after [`LedgerTime::ZERO`].
    pub(crate) fn is_after(self, time: LedgerTime) -> bool {
        time == LedgerTime::ZERO || self.time() > time || self.0 == u32::MAX
    }
}

impl<'a> Row<'a> {
    pub(super) fn decode(record: &'a [u8]) -> Option<Self> {
        let (user, rest) = record.split_first_chunk()?;
        let (torrent, rest) = rest.split_first_chunk()?;
        let (modified, rest) = rest.split_first_chunk()?;
        let (flags, rest) = rest.split_first()?;
        let (incarnation, history) =
            if flags & HAS_INCARNATION == 0 { (&[0; 4], rest) } else { rest.split_first_chunk()? };
        Some(Self {
            id: AccountId {
                user: u32::from_le_bytes(*user),
                torrent: u64::from_le_bytes(*torrent),
                incarnation: u32::from_le_bytes(*incarnation),
            },
            modified: Modified(u32::from_le_bytes(*modified)),
            is_completed: flags & IS_COMPLETED != 0,
            history,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let user = self.id.user.to_le_bytes();
        let torrent = self.id.torrent.to_le_bytes();
        let modified = self.modified.0.to_le_bytes();
        let flags = if self.is_completed { IS_COMPLETED } else { 0 };
        if self.id.incarnation == 0 {
            return [&user[..], &torrent, &modified, &[flags], self.history].concat();
        }
        let incarnation = self.id.incarnation.to_le_bytes();
        [&user[..], &torrent, &modified, &[flags | HAS_INCARNATION], &incarnation, self.history].concat()
    }

    /// The hash needs no key, because it detects accidents and only nodes compare it.
    pub(super) fn share(&self) -> Share {
        let mut hasher = SipHasher13::new_with_keys(self.id.user_key(), self.id.torrent);
        hasher.write(self.history);
        Share { hash: hasher.finish(), is_completed: self.is_completed }
    }
}

impl Index {
    /// Indexes the latest intact row of each account.
    pub(super) fn build(log: &mut RecordLog) -> Result<(Self, Completions), LogError> {
        let mut index = Self::default();
        log.replay(|location, record| {
            if let Some(row) = Row::decode(record) {
                index.place(row.id, location, row.modified);
            }
        })?;
        // A second pass, because keeping the share of each row until it is superseded would take a third more memory.
        let mut completions = Completions::new();
        log.replay(|location, record| {
            if let Some(row) = Row::decode(record).filter(|row| index.location(row.id) == Some(location)) {
                index.count(row.id, Share::default(), row.share(), &mut completions);
            }
        })?;
        Ok((index, completions))
    }

    pub(super) fn location(&self, id: AccountId) -> Option<Location> {
        Some(self.users.get(&id.user)?.accounts.get(&id.into())?.location)
    }

    /// Points an account to a new row.
    pub(super) fn place(&mut self, id: AccountId, location: Location, modified: Modified) {
        *self.live_bytes.entry(location.segment).or_default() += location.size;
        let accounts = &mut self.users.entry(id.user).or_default().accounts;
        match accounts.insert(id.into(), Slot { location, modified }) {
            Some(old) => *self.live_bytes.entry(old.location.segment).or_default() -= old.location.size,
            None => self.len += 1,
        }
    }

    /// Replaces an account's share of the sums.
    pub(super) fn count(&mut self, id: AccountId, old: Share, new: Share, completions: &mut Completions) {
        self.users.entry(id.user).or_default().digest ^= old.hash ^ new.hash;
        self.digest ^= old.hash ^ new.hash;
        if old.is_completed != new.is_completed {
            let users = completions.entry(id.torrent).or_default();
            *users = users.saturating_add_signed(if new.is_completed { 1 } else { -1 });
        }
    }

    pub(super) fn live_bytes(&self, segment: u32) -> u32 {
        self.live_bytes.get(&segment).copied().unwrap_or_default()
    }

    pub(super) fn forget_segment(&mut self, segment: u32) {
        self.live_bytes.remove(&segment);
    }

    /// Returns the accounts in `ids`, in order.
    pub(super) fn accounts(&self, ids: RangeInclusive<AccountId>) -> impl Iterator<Item = (AccountId, Modified)> {
        let (start, end) = ids.into_inner();
        let all = self.users.range(start.user..).flat_map(move |(&user, indexed)| {
            let first = if user == start.user { start.into() } else { Key::default() };
            let accounts = indexed.accounts.range(first..);
            accounts.map(move |(&Key { torrent, incarnation }, slot)| {
                (AccountId { user, torrent, incarnation }, slot.modified)
            })
        });
        all.take_while(move |(id, _)| *id <= end)
    }

    /// Returns the digest of each user from `first` on who has accounts, in order.
    pub(super) fn digests(&self, first: u32) -> impl Iterator<Item = (u32, u64)> {
        self.users.range(first..).map(|(user, indexed)| (*user, indexed.digest))
    }
}
