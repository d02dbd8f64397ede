//! Changes to users and torrents through the admin API. All of them block on disk I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use tidings_accounting::Factors;
use tidings_api::{MAX_PRIVATE_BATCH, SavedUser, TorrentInfo, TorrentSpec, UserAccess, UserSpec};
use tidings_protocol::private::MIN_PASSKEY_LEN;
use tidings_protocol::{InfoHash, health_check};
use tidings_tracker::metadata::{Audit, Index, MetadataError, Mutation};

use super::Private;
use crate::directory::{Adjustment, Grace, Torrent, TorrentKey, User, passkey_digest};

/// The IDs that a site may give to torrents.
const SITE_IDS: Range<u64> = 1..1 << 48;
/// Marks a torrent ID whose lower bits are derived from its info hash. Such IDs stay exact in JavaScript.
const DERIVED_ID: u64 = 1 << 52;

/// A failed change. No message contains a credential.
#[derive(Debug, thiserror::Error)]
pub enum ManageError {
    #[error("no such user")]
    UnknownUser,
    #[error("several users are named {0}: use one of their IDs, {1:?}")]
    AmbiguousName(String, Vec<u32>),
    #[error("this torrent is not registered")]
    UnknownTorrent,
    #[error("this user is disabled, so the token would be refused")]
    DisabledUser,
    #[error("cannot derive an ID for {0}, because another torrent has it: give this one an id")]
    TorrentIdTaken(String),
    #[error("invalid factors: expected an upload factor from 100 to 255, and a download factor from 0 to 100")]
    Factors,
    #[error("a new user needs a name")]
    NoName,
    #[error("invalid name \"{0:.80}\": expected 1 to 64 letters, digits, `.`, `_`, `@` and `-`, including a letter")]
    Name(String),
    #[error("the name {0} is taken")]
    NameTaken(String),
    #[error("the ID {0} is taken")]
    IdTaken(u32),
    #[error("invalid passkey for {0}: expected 16 to 64 letters, digits, `_` and `-`")]
    Passkey(String),
    #[error("the passkey for {0} belongs to another user")]
    PasskeyTaken(String),
    #[error("{0} has another passkey: set rotate_passkey to replace it")]
    PasskeyDiffers(String),
    #[error("this would undo {0}: leave the record out, or set reinstate in it")]
    Withdrawn(Withdrawal),
    #[error("invalid ID {0}: expected a positive number, which for a torrent must be below 2^48")]
    Id(u64),
    #[error("invalid info hash \"{0:.80}\": expected 40 hexadecimal digits")]
    InfoHash(String),
    #[error("ttl_seconds must be from 1 to {0}")]
    Lifetime(u64),
    #[error("at most {MAX_PRIVATE_BATCH} items are allowed in one request")]
    TooMany,
    #[error("UNIT3D manages the users and torrents of this tracker: make the change on the site")]
    ManagedBySite,
    #[error("cannot sign the token: {0}")]
    Signing(#[from] jsonwebtoken::errors::Error),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// Something that only a record with `reinstate` may undo.
#[derive(Debug, thiserror::Error)]
pub enum Withdrawal {
    #[error("the removal of the user with the ID {0}")]
    User(u32),
    #[error("the removal of the user named {0}")]
    Name(String),
    #[error("the restriction of the user with the ID {0}")]
    Access(u32),
    #[error("the revocation of a passkey, in the record for {0}")]
    Passkey(String),
    #[error("the removal of the torrent {0}")]
    Torrent(String),
}

pub(crate) fn audit() -> Audit {
    Audit { author: "admin API".into(), reason: String::new() }
}

pub(crate) fn parse_info_hash(text: &str) -> Result<InfoHash, ManageError> {
    let hash = text.parse().ok().filter(|hash| !health_check::is_reserved(hash));
    hash.ok_or_else(|| ManageError::InfoHash(text.escape_debug().collect()))
}

fn is_word(text: &str, lengths: std::ops::RangeInclusive<usize>, punctuation: &[u8]) -> bool {
    lengths.contains(&text.len()) && text.bytes().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(&c))
}

/// Returns the ID of the one user among `ids`, who all have this name.
fn only_id(name: &str, ids: &[u32]) -> Result<u32, ManageError> {
    match ids {
        [] => Err(ManageError::UnknownUser),
        [id] => Ok(*id),
        _ => Err(ManageError::AmbiguousName(name.into(), ids.into())),
    }
}

fn override_factors(factors: Factors, upload: Option<u8>, download: Option<u8>) -> Factors {
    Factors { upload: upload.unwrap_or(factors.upload), download: download.unwrap_or(factors.download) }
}

impl Private {
    /// Looks up a user by ID or name.
    pub fn find_user(&self, key: &str) -> Result<(u32, User), ManageError> {
        let users = self.directory.users.snapshot();
        let index = users.index();
        let id = match key.parse().ok().filter(|id| index.find(*id).is_some()) {
            Some(id) => id,
            None => only_id(key, &index.find_name(key))?,
        };
        index.find(id).map(|user| (id, user.clone())).ok_or(ManageError::UnknownUser)
    }

    /// Creates or updates users, all or none.
    pub fn save_users(&self, specs: Vec<UserSpec>) -> Result<Vec<SavedUser>, ManageError> {
        let _editing = self.begin_edit(specs.len())?;
        let snapshot = self.directory.users.snapshot();
        let now = self.clock.now().wall_millis;
        let index = snapshot.index();
        let mut names = HashMap::new();
        let mut rows = BTreeMap::<u32, User>::new();
        let mut digests = BTreeSet::new();
        let mut saved = Vec::new();
        for spec in specs {
            // Random, so that nodes need not coordinate, and a new user does not inherit a deleted one's accounts.
            let mut unused = std::iter::repeat_with(|| rand::random_range(1_000_000_000..i32::MAX as u32))
                .filter(|id| index.get(id).is_none() && !rows.contains_key(id));
            let id = spec.id.or_else(|| unused.next()).filter(|id| *id > 0).ok_or(ManageError::Id(0))?;
            let before = rows.get(&id).or_else(|| index.get(&id)).cloned();
            let is_new = before.as_ref().is_none_or(User::is_removed);
            if spec.must_be_new && !is_new {
                return Err(ManageError::IdTaken(id));
            }
            if let Some(before) = before.as_ref().filter(|_| !spec.reinstate) {
                if before.is_removed() {
                    return Err(ManageError::Withdrawn(Withdrawal::User(id)));
                }
                if spec.access.is_some_and(|access| !before.has_at_least(access)) {
                    return Err(ManageError::Withdrawn(Withdrawal::Access(id)));
                }
            }
            let needs_passkey = is_new || spec.rotate_passkey;
            let mut user = before.clone().unwrap_or_default();
            match &spec.name {
                None if is_new => return Err(ManageError::NoName),
                Some(name) if user.is_removed() => {
                    user.reassign(name, spec.passkey.as_ref().map(|passkey| passkey_digest(passkey.as_bytes())));
                }
                _ => {}
            }
            if let Some(access) = spec.access.or(is_new.then_some(UserAccess::Full)) {
                user.set_access(access, self.directory.writer);
            }
            if let Some(name) = spec.name {
                if !is_word(&name, 1..=64, b"._@-") || !name.bytes().any(|c| c.is_ascii_alphabetic()) {
                    return Err(ManageError::Name(name.escape_debug().collect()));
                }
                let is_taken = name != user.name && !index.find_name(&name).is_empty();
                if is_taken || *names.entry(name.clone()).or_insert(id) != id {
                    return Err(ManageError::NameTaken(name));
                }
                // Nothing else connects such a record with the user whom it has created before.
                let has_only_name = spec.id.is_none() && spec.passkey.is_none();
                if has_only_name && !spec.reinstate && !index.find_former_name(&name).is_empty() {
                    return Err(ManageError::Withdrawn(Withdrawal::Name(name)));
                }
                user.name = name;
            }
            user.factors = override_factors(user.factors, spec.upload_factor, spec.download_factor);
            user.adjustment = Adjustment {
                uploaded: spec.upload_adjustment.unwrap_or(user.adjustment.uploaded),
                downloaded: spec.download_adjustment.unwrap_or(user.adjustment.downloaded),
            };
            let is_edited = |before: User| {
                (before.name.as_str(), before.factors, before.adjustment)
                    != (user.name.as_str(), user.factors, user.adjustment)
            };
            if before.is_none_or(is_edited) {
                user.revise();
            }

            let generated = (needs_passkey && spec.passkey.is_none()).then(|| hex::encode(rand::random::<[u8; 16]>()));
            if let Some(passkey) = spec.passkey.as_ref().or(generated.as_ref()) {
                let digest = passkey_digest(passkey.as_bytes());
                if !is_word(passkey, MIN_PASSKEY_LEN..=64, b"_-") {
                    return Err(ManageError::Passkey(user.name));
                }
                if index.find_passkey(digest).is_some_and(|(owner, ..)| owner != id) || !digests.insert(digest) {
                    return Err(ManageError::PasskeyTaken(user.name));
                }
                if !user.has_current_passkey(digest) {
                    if !needs_passkey {
                        return Err(ManageError::PasskeyDiffers(user.name));
                    }
                    if !spec.reinstate && index.is_replaced(digest) {
                        return Err(ManageError::Withdrawn(Withdrawal::Passkey(user.name)));
                    }
                    let grace = (spec.grace_seconds > 0).then(|| Grace::starting(now, spec.grace_seconds));
                    user.replace_passkey(digest, grace);
                }
            }
            saved.push(SavedUser { id, name: user.name.clone(), passkey: generated });
            rows.insert(id, user);
        }
        self.directory.users.write(Mutation::Put(rows.into_iter().collect()), audit())?;
        Ok(saved)
    }

    /// Deletes a user, and revokes the user's tokens in case the ID is reused. The accounts stay.
    ///
    /// A removed user is removed again, because another node may be adding the user back.
    pub fn delete_user(&self, key: &str) -> Result<SavedUser, ManageError> {
        let _editing = self.begin_edit(1)?;
        let (id, mut user) = match self.find_user(key) {
            Err(ManageError::UnknownUser) => self.find_removed_user(key)?,
            found => found?,
        };
        let name = if user.is_removed() { key.to_owned() } else { user.name.clone() };
        self.directory.revocations.write(Mutation::Put(self.revocations_of(id)), audit())?;
        user.remove(self.directory.writer);
        self.directory.users.write(Mutation::Put(vec![(id, user)]), audit())?;
        Ok(SavedUser { id, name, passkey: None })
    }

    fn find_removed_user(&self, key: &str) -> Result<(u32, User), ManageError> {
        let users = self.directory.users.snapshot();
        let id = match key.parse() {
            Ok(id) => id,
            Err(_) => only_id(key, &users.index().find_former_name(key))?,
        };
        users.index().get(&id).map(|user| (id, user.clone())).ok_or(ManageError::UnknownUser)
    }

    /// Registers or updates torrents, all or none.
    pub fn save_torrents(&self, specs: Vec<TorrentSpec>) -> Result<Vec<TorrentInfo>, ManageError> {
        let _editing = self.begin_edit(specs.len())?;
        let snapshot = self.directory.torrents.snapshot();
        let mut rows = Vec::new();
        let mut derived = HashMap::new();
        for spec in specs {
            let hash = parse_info_hash(&spec.info_hash)?.0;
            // A torrent that was removed gets its accounts back.
            let known = snapshot.index().get(&hash.into());
            let id = match (spec.id, known) {
                (Some(id), _) if !SITE_IDS.contains(&id) => return Err(ManageError::Id(id)),
                (Some(id), _) => id,
                (None, Some(known)) => known.id,
                (None, None) => {
                    let id = DERIVED_ID | (self.torrent_ids.hash(&hash) % DERIVED_ID);
                    if *derived.entry(id).or_insert(hash) != hash {
                        return Err(ManageError::TorrentIdTaken(spec.info_hash));
                    }
                    id
                }
            };
            let factors = known.filter(|torrent| torrent.exists()).map(|torrent| torrent.factors).unwrap_or_default();
            let factors = override_factors(factors, spec.upload_factor, spec.download_factor);
            let hybrid = spec.hybrid_info_hash.as_deref().map(parse_info_hash).transpose()?.map(|hash| hash.0);
            for key in [Some(hash), hybrid].into_iter().flatten().map(TorrentKey::from) {
                let before = snapshot.index().get(&key);
                if !spec.reinstate && before.is_some_and(|before| !before.exists()) {
                    return Err(ManageError::Withdrawn(Withdrawal::Torrent(hex::encode(*key))));
                }
                rows.push((key, Torrent::registered(id, factors, before)));
            }
        }
        if !derived.is_empty()
            && let Some(hash) = snapshot.index().iter().find_map(|(_, torrent)| derived.get(&torrent.id))
        {
            return Err(ManageError::TorrentIdTaken(hex::encode(hash)));
        }
        let saved = rows.iter().map(Self::describe_torrent).collect();
        // The first row of a key counts.
        rows.reverse();
        self.directory.torrents.write(Mutation::Put(rows), audit())?;
        Ok(saved)
    }

    /// Unregisters a torrent under all its info hashes. The accounts stay.
    ///
    /// A removed torrent is removed again, because another node may be adding it back.
    pub fn delete_torrent(&self, info_hash: &str) -> Result<Vec<TorrentInfo>, ManageError> {
        let _editing = self.begin_edit(1)?;
        let snapshot = self.directory.torrents.snapshot();
        let torrent = snapshot.index().get(&parse_info_hash(info_hash)?.0.into()).ok_or(ManageError::UnknownTorrent)?;
        // The ID of a removed torrent may have been given to another.
        let is_same = |other: &Torrent| other.id == torrent.id && other.exists() == torrent.exists();
        let rows: Vec<_> = snapshot.index().iter().filter(|(_, other)| is_same(other)).collect();
        let removed = rows.iter().map(|(hash, torrent)| (*hash, torrent.removed(self.directory.writer)));
        self.directory.torrents.write(Mutation::Put(removed.collect()), audit())?;
        Ok(rows.into_iter().map(Self::describe_torrent).collect())
    }

    /// Returns up to `limit` registered torrents whose info hashes are above `after`.
    pub fn list_torrents(&self, after: Option<InfoHash>, limit: usize) -> Vec<TorrentInfo> {
        let snapshot = self.directory.torrents.snapshot();
        let rows = snapshot.index().seek(|hash| after.is_some_and(|after| **hash <= after.0));
        rows.filter(|(_, torrent)| torrent.exists()).take(limit).map(Self::describe_torrent).collect()
    }

    fn describe_torrent((hash, torrent): &(TorrentKey, Torrent)) -> TorrentInfo {
        let Factors { upload, download } = torrent.factors;
        TorrentInfo { info_hash: hex::encode(**hash), id: torrent.id, upload_factor: upload, download_factor: download }
    }

    /// Returns an info hash for each of these torrents that is or was registered. It reads the whole table.
    pub fn info_hashes_of(&self, ids: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        let torrents = self.directory.torrents.snapshot();
        let wanted = torrents.index().iter().filter(|(_, torrent)| ids.contains(&torrent.id));
        wanted.map(|(hash, torrent)| (torrent.id, hex::encode(**hash))).collect()
    }

    /// Returns the factors for all users and torrents: the better of the settings and of those set at run time.
    pub fn site_factors(&self) -> Factors {
        let configured = Factors { upload: self.settings.upload_factor, download: self.settings.download_factor };
        self.directory.site_factors.snapshot().index().get(&()).map_or(configured, |stored| configured.best(*stored))
    }

    /// Changes the factors for all users and torrents on all nodes, also if a site manages those.
    pub fn set_site_factors(&self, upload: Option<u8>, download: Option<u8>) -> Result<Factors, ManageError> {
        let _editing = self.editing.lock();
        let table = &self.directory.site_factors;
        let factors =
            override_factors(table.snapshot().index().get(&()).copied().unwrap_or_default(), upload, download);
        if factors.best(Factors::default()) != factors {
            return Err(ManageError::Factors);
        }
        table.write(Mutation::Put(vec![((), factors)]), audit())?;
        tracing::info!(
            event = "factors_changed",
            upload = factors.upload,
            download = factors.download,
            "changed the site's factors"
        );
        Ok(self.site_factors())
    }

    fn begin_edit(&self, items: usize) -> Result<parking_lot::MutexGuard<'_, ()>, ManageError> {
        match items {
            _ if self.directory.has_site() => Err(ManageError::ManagedBySite),
            0..=MAX_PRIVATE_BATCH => Ok(self.editing.lock()),
            _ => Err(ManageError::TooMany),
        }
    }
}
