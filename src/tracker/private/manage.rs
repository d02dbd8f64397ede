//! Changes to users and torrents through the admin API. All of them block on disk I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidings_accounting::Factors;
use tidings_api::{MAX_PRIVATE_BATCH, SavedUser, TorrentInfo, TorrentSpec, UserSpec};
use tidings_protocol::{InfoHash, health_check};

use super::Private;
use crate::metadata::{Audit, Index, MetadataError, Mutation};
use crate::tables::directory::{
    MAX_PASSKEYS, Passkey, Revoked, Torrent, TorrentKey, TorrentStatus, User, passkey_digest,
};

/// Marks a torrent ID that consists of the first six bytes of its info hash. Such IDs stay exact in JavaScript.
const DERIVED_ID: u64 = 1 << 48;

/// A failed change. No message contains a credential.
#[derive(Debug, thiserror::Error)]
pub enum ManageError {
    #[error("no such user")]
    UnknownUser,
    #[error("this torrent is not registered")]
    UnknownTorrent,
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

pub(super) fn audit() -> Audit {
    Audit { author: "admin API".into(), reason: String::new() }
}

pub(super) fn parse_info_hash(text: &str) -> Result<InfoHash, ManageError> {
    let hash = text.parse().ok().filter(|hash| !health_check::is_reserved(hash));
    hash.ok_or_else(|| ManageError::InfoHash(text.escape_debug().collect()))
}

fn is_word(text: &str, lengths: std::ops::RangeInclusive<usize>, punctuation: &[u8]) -> bool {
    lengths.contains(&text.len()) && text.bytes().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(&c))
}

fn derived_id(info_hash: &[u8; 20]) -> u64 {
    info_hash[..6].iter().fold(1, |id, byte| id << 8 | u64::from(*byte))
}

fn override_factors(factors: Factors, upload: Option<u8>, download: Option<u8>) -> Factors {
    Factors { upload: upload.unwrap_or(factors.upload), download: download.unwrap_or(factors.download) }
}

impl Private {
    /// Looks up a user by ID or name.
    pub fn find_user(&self, key: &str) -> Result<(u32, User), ManageError> {
        let users = self.directory.users.snapshot();
        let by_id = key.parse().ok().and_then(|id| Some((id, users.index().get(&id)?)));
        let by_name = || users.index().by_id.iter().find(|(_, user)| user.name == key).map(|(id, user)| (*id, &**user));
        by_id.or_else(by_name).map(|(id, user)| (id, user.clone())).ok_or(ManageError::UnknownUser)
    }

    /// Creates or updates users, all or none.
    pub fn save_users(&self, specs: Vec<UserSpec>) -> Result<Vec<SavedUser>, ManageError> {
        let _editing = self.begin_edit(specs.len())?;
        let (snapshot, now) = (self.directory.users.snapshot(), self.clock.now().wall_millis);
        let index = snapshot.index();
        let mut names: HashMap<_, _> = index.by_id.iter().map(|(id, user)| (user.name.clone(), *id)).collect();
        let (mut rows, mut digests, mut saved) = (BTreeMap::<u32, User>::new(), BTreeSet::new(), Vec::new());
        for spec in specs {
            // Random, so that nodes need not coordinate, and a new user does not inherit a deleted one's accounts.
            let mut unused = std::iter::repeat_with(|| rand::random_range(1_000_000_000..i32::MAX as u32))
                .filter(|id| index.get(id).is_none() && !rows.contains_key(id));
            let id = spec.id.or_else(|| unused.next()).filter(|id| *id > 0).ok_or(ManageError::Id(0))?;
            let existing = rows.get(&id).or_else(|| index.get(&id)).cloned();
            if spec.must_be_new && existing.is_some() {
                return Err(ManageError::IdTaken(id));
            }
            let needs_passkey = existing.is_none() || spec.rotate_passkey;
            let mut user =
                existing.or_else(|| spec.name.as_ref().map(|_| User::default())).ok_or(ManageError::NoName)?;
            if let Some(name) = spec.name {
                if !is_word(&name, 1..=64, b"._@-") || !name.bytes().any(|c| c.is_ascii_alphabetic()) {
                    return Err(ManageError::Name(name.escape_debug().collect()));
                }
                if *names.entry(name.clone()).or_insert(id) != id {
                    return Err(ManageError::NameTaken(name));
                }
                user.name = name;
            }
            user.access = spec.access.unwrap_or(user.access);
            user.factors = override_factors(user.factors, spec.upload_factor, spec.download_factor);

            let generated = (needs_passkey && spec.passkey.is_none()).then(|| hex::encode(rand::random::<[u8; 16]>()));
            if let Some(passkey) = spec.passkey.as_ref().or(generated.as_ref()) {
                let digest = passkey_digest(passkey.as_bytes());
                if !is_word(passkey, 16..=64, b"_-") {
                    return Err(ManageError::Passkey(user.name));
                }
                if index.find_passkey(digest).is_some_and(|(owner, ..)| owner != id) || !digests.insert(digest) {
                    return Err(ManageError::PasskeyTaken(user.name));
                }
                // Otherwise a repeated import would restore a revoked passkey.
                if !needs_passkey && user.passkeys.first().is_some_and(|current| current.digest != digest) {
                    return Err(ManageError::PasskeyDiffers(user.name));
                }
                replace_passkey(&mut user, Passkey { digest, expires: None }, spec.grace_seconds, now);
            }
            saved.push(SavedUser { id, name: user.name.clone(), passkey: generated });
            rows.insert(id, user);
        }
        self.directory.users.write(Mutation::Put(rows.into_iter().collect()), audit())?;
        Ok(saved)
    }

    /// Deletes a user, and revokes the user's tokens in case the ID is reused. The accounts stay.
    pub fn delete_user(&self, key: &str) -> Result<SavedUser, ManageError> {
        let _editing = self.begin_edit(1)?;
        let (id, user) = self.find_user(key)?;
        self.revoke(Revoked::User(id))?;
        self.directory.users.write(Mutation::Delete(vec![id]), audit())?;
        Ok(SavedUser { id, name: user.name, passkey: None })
    }

    /// Registers or updates torrents, all or none.
    pub fn save_torrents(&self, specs: Vec<TorrentSpec>) -> Result<Vec<TorrentInfo>, ManageError> {
        let _editing = self.begin_edit(specs.len())?;
        let (snapshot, mut rows) = (self.directory.torrents.snapshot(), Vec::new());
        for spec in specs {
            let hash = parse_info_hash(&spec.info_hash)?.0;
            let existing = snapshot.index().get(&hash.into());
            if let Some(id) = spec.id.filter(|id| !(1..DERIVED_ID).contains(id)) {
                return Err(ManageError::Id(id));
            }
            let id = spec.id.or(existing.map(|it| it.id)).unwrap_or_else(|| derived_id(&hash));
            let factors = existing.map(|it| it.factors).unwrap_or_default();
            let factors = override_factors(factors, spec.upload_factor, spec.download_factor);
            let hybrid = spec.hybrid_info_hash.as_deref().map(parse_info_hash).transpose()?.map(|it| it.0);
            let torrent = Torrent { id, status: TorrentStatus::Approved, factors };
            rows.extend([Some(hash), hybrid].into_iter().flatten().map(|hash| (hash.into(), torrent)));
        }
        let saved = rows.iter().map(Self::describe_torrent).collect();
        // The first row of a key counts.
        rows.reverse();
        self.directory.torrents.write(Mutation::Put(rows), audit())?;
        Ok(saved)
    }

    /// Unregisters a torrent under all its info hashes. The accounts stay.
    pub fn delete_torrent(&self, info_hash: &str) -> Result<Vec<TorrentInfo>, ManageError> {
        let _editing = self.begin_edit(1)?;
        let snapshot = self.directory.torrents.snapshot();
        let id = snapshot.index().get(&parse_info_hash(info_hash)?.0.into()).ok_or(ManageError::UnknownTorrent)?.id;
        let rows: Vec<_> = snapshot.index().iter().filter(|(_, torrent)| torrent.id == id).collect();
        self.directory.torrents.write(Mutation::Delete(rows.iter().map(|(hash, _)| *hash).collect()), audit())?;
        Ok(rows.into_iter().map(Self::describe_torrent).collect())
    }

    pub fn describe_torrent((hash, torrent): &(TorrentKey, Torrent)) -> TorrentInfo {
        let Factors { upload, download } = torrent.factors;
        TorrentInfo { info_hash: hex::encode(**hash), id: torrent.id, upload_factor: upload, download_factor: download }
    }

    /// Returns the info hash of a registered torrent whose ID was derived from it.
    pub fn info_hash_of(&self, id: u64) -> Option<String> {
        let torrents = self.directory.torrents.snapshot();
        let (hash, _) = torrents.index().seek(|hash| derived_id(hash) < id).next().filter(|(_, it)| it.id == id)?;
        Some(hex::encode(**hash))
    }

    fn begin_edit(&self, items: usize) -> Result<parking_lot::MutexGuard<'_, ()>, ManageError> {
        match items {
            _ if self.directory.has_site() => Err(ManageError::ManagedBySite),
            0..=MAX_PRIVATE_BATCH => Ok(self.editing.lock()),
            _ => Err(ManageError::TooMany),
        }
    }
}

/// Makes `new` the current passkey. All others expire within the grace period, or are forgotten if there is none.
fn replace_passkey(user: &mut User, new: Passkey, grace_seconds: u64, now_millis: u64) {
    if user.passkeys.first() == Some(&new) {
        return;
    }
    let deadline = now_millis.saturating_add(grace_seconds.saturating_mul(1000));
    user.passkeys.retain(|old| old.digest != new.digest && grace_seconds > 0);
    user.passkeys.iter_mut().for_each(|old| old.expires = Some(old.expires.map_or(deadline, |at| at.min(deadline))));
    user.passkeys.insert(0, new);
    user.passkeys.truncate(MAX_PASSKEYS);
}
