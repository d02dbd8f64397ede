//! The tables of private mode: users, registered torrents, and the keys and revocations of tokens.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};
use tidings_accounting::{AccountId, Factors};
use tidings_api::UserAccess;

use crate::metadata::{Index, Metadata, MetadataError, RowMap, Schema, Table};

/// Maximum number of passkeys per user, including those in their grace period.
pub(crate) const MAX_PASSKEYS: usize = 4;

/// The first half of a passkey's SHA-256. Passkeys themselves are not stored.
pub type PasskeyDigest = ByteArray<16>;
/// An info hash.
pub type TorrentKey = ByteArray<20>;

/// Hashes a passkey or another secret.
pub fn passkey_digest(passkey: &[u8]) -> PasskeyDigest {
    let hash = digest(&SHA256, passkey);
    ByteArray::new(std::array::from_fn(|at| hash.as_ref()[at]))
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct User {
    pub name: String,
    pub access: UserAccess,
    pub factors: Factors,
    /// The user's group on a site that has groups.
    pub group: Option<u32>,
    /// The current passkey comes first.
    pub passkeys: Vec<Passkey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct Passkey {
    pub digest: PasskeyDigest,
    /// End of a replaced passkey's grace period, in milliseconds since the Unix epoch.
    pub expires: Option<u64>,
}

/// A registered torrent. It serializes without field names, because a site may have millions.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(from = "TorrentFields", into = "TorrentFields")]
pub struct Torrent {
    /// Never zero. The two info hashes of a hybrid torrent have the same ID.
    pub id: u64,
    pub status: TorrentStatus,
    pub factors: Factors,
}

type TorrentFields = (u64, TorrentStatus, u8, u8);

impl From<TorrentFields> for Torrent {
    fn from((id, status, upload, download): TorrentFields) -> Self {
        Self { id, status, factors: Factors { upload, download } }
    }
}

impl From<Torrent> for TorrentFields {
    fn from(Torrent { id, status, factors }: Torrent) -> Self {
        (id, status, factors.upload, factors.download)
    }
}

/// A torrent's moderation status. Only approved torrents are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum TorrentStatus {
    Approved,
    Pending,
    Rejected,
    Postponed,
    /// A status that this version does not know.
    Unknown,
}

/// A class of users.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct Group {
    pub is_disabled: bool,
    pub factors: Factors,
    /// Maximum number of concurrent downloads.
    pub download_slots: Option<u32>,
}

/// The root from which the keys for signing tokens are derived. Times are in seconds since the Unix epoch.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub struct TokenSecret {
    pub(crate) secret: ByteArray<32>,
    /// When all nodes can be expected to have it.
    pub(crate) signs_from: u64,
    /// End of a replaced secret's grace period.
    pub(crate) expires: Option<u64>,
}

/// The subject of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Revoked {
    /// The token with this `jti` claim.
    Token(String),
    /// All tokens and certificates that were issued to this user up to the time of the revocation.
    User(u32),
}

/// Users by ID and by passkey.
#[derive(Clone, Default)]
pub struct UserIndex {
    pub by_id: RowMap<u32, Arc<User>>,
    by_passkey: RowMap<(PasskeyDigest, u32), (Option<u64>, Arc<User>)>,
}

impl UserIndex {
    /// Returns the ID of a passkey's user, the passkey's expiry and the user.
    pub fn find_passkey(&self, digest: PasskeyDigest) -> Option<(u32, Option<u64>, &User)> {
        let ((found, id), (expires, user)) = self.by_passkey.floor(&(digest, u32::MAX))?;
        (*found == digest).then_some((*id, *expires, user))
    }

    fn remove_passkeys(&mut self, id: u32) {
        for passkey in self.by_id.get(&id).iter().flat_map(|user| &user.passkeys) {
            self.by_passkey.remove(&(passkey.digest, id));
        }
    }
}

impl Index<u32, User> for UserIndex {
    fn get(&self, id: &u32) -> Option<&User> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    fn put(&mut self, rows: Vec<(u32, User)>) {
        for (id, user) in rows {
            self.remove_passkeys(id);
            let user = Arc::new(user);
            for passkey in &user.passkeys {
                self.by_passkey.insert((passkey.digest, id), (passkey.expires, user.clone()));
            }
            self.by_id.insert(id, user);
        }
    }

    fn delete(&mut self, ids: Vec<u32>) {
        for id in ids {
            self.remove_passkeys(id);
            self.by_id.remove(&id);
        }
    }

    fn page(&self, after: Option<&u32>, limit: usize) -> Vec<(u32, User)> {
        self.by_id.page(after, limit).into_iter().map(|(id, user)| (id, User::clone(&user))).collect()
    }
}

macro_rules! schemas {
    ($($(#[$doc:meta])* $schema:ident($name:literal, $max_rows:expr): $key:ty => $value:ty, $index:ty;)*) => {$(
        $(#[$doc])*
        pub struct $schema;

        impl Schema for $schema {
            const NAME: &'static str = $name;
            const MAX_ROWS: usize = $max_rows;

            type Key = $key;
            type Value = $value;
            type Index = $index;
        }
    )*};
}

schemas! {
    /// Users by ID.
    Users("users", 2_000_000): u32 => User, UserIndex;
    /// Registered torrents by info hash.
    Torrents("torrents", 20_000_000): TorrentKey => Torrent, RowMap<TorrentKey, Torrent>;
    /// Groups by ID.
    Groups("groups", 10_000): u32 => Group, RowMap<u32, Group>;
    /// Free downloads. Torrent 0 stands for all torrents, and user 0 for all users, who also get double upload.
    Freeleech("freeleech", 20_000_000): AccountId => (), RowMap<AccountId, ()>;
    /// The torrents that each user without a free download slot is downloading.
    FullSlots("full-slots", 2_000_000): u32 => Vec<u64>, RowMap<u32, Vec<u64>>;
    /// Peer ID prefixes that the site rejects.
    BannedClients("banned-clients", 1000): ByteBuf => (), RowMap<ByteBuf, ()>;
    /// Token secrets by a random ID.
    TokenSecrets("token-secrets", 100): u32 => TokenSecret, RowMap<u32, TokenSecret>;
    /// The time of each revocation, in seconds since the Unix epoch.
    Revocations("revocations", 1_000_000): Revoked => u64, RowMap<Revoked, u64>;
}

/// The tables of private mode. Only a site adapter writes `groups`, `freeleech`, `full_slots` and `banned_clients`.
#[derive(Clone)]
pub struct Directory {
    pub users: Arc<Table<Users>>,
    pub torrents: Arc<Table<Torrents>>,
    pub groups: Arc<Table<Groups>>,
    pub freeleech: Arc<Table<Freeleech>>,
    pub full_slots: Arc<Table<FullSlots>>,
    pub banned_clients: Arc<Table<BannedClients>>,
    pub(crate) token_secrets: Arc<Table<TokenSecrets>>,
    pub(crate) revocations: Arc<Table<Revocations>>,
}

impl Directory {
    pub(super) fn open(metadata: &mut Metadata) -> Result<Self, MetadataError> {
        Ok(Self {
            users: metadata.open_table(|_| {})?,
            torrents: metadata.open_table(|_| {})?,
            groups: metadata.open_table(|_| {})?,
            freeleech: metadata.open_table(|_| {})?,
            full_slots: metadata.open_table(|_| {})?,
            banned_clients: metadata.open_table(|_| {})?,
            token_secrets: metadata.open_table(|_| {})?,
            revocations: metadata.open_table(|_| {})?,
        })
    }

    /// Whether a site adapter manages the users and torrents. It need not run on this node.
    pub fn has_site(&self) -> bool {
        self.groups.snapshot().row_count() > 0
    }
}
