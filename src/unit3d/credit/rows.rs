//! What the site's database has of a set of accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use tidings_accounting::{AccountId, Stamp};
use tidings_config::Unit3d;

use super::sums::Sums;
use crate::database::{Connection, Result, Row, list};
use crate::model::donor_benefits;

/// The rows of one account.
#[derive(Clone, Debug, Default)]
pub(super) struct AccountRows {
    /// Whether the user is exempt from hit-and-run warnings.
    pub is_immune: bool,
    pub given: Given,
    pub peers: Vec<PeerRow>,
    /// The time of the latest announce at any tracker, from `history`, in seconds since the Unix epoch.
    pub announced: u64,
}

/// A row of `tidings_accounts`: what the site has been given.
#[derive(Clone, Debug, Default)]
pub(super) struct Given {
    /// The stamp of the latest announce that the sums include.
    pub latest: Stamp,
    /// The time of that announce, in seconds since the Unix epoch.
    pub announced: u64,
    /// The account's volume, which only more announces raise.
    pub volume: u64,
    pub sums: Sums,
    /// The [fingerprints](PeerRow::fingerprint) of the rows in `peers` that Tidings has written.
    pub own_peers: Vec<[u8; 8]>,
}

/// A row of `peers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerRow {
    pub peer_id: [u8; 20],
    /// The time of the latest announce, in seconds since the Unix epoch.
    pub updated_at: u64,
    pub uploaded: u64,
    pub downloaded: u64,
    pub is_seeder: bool,
    pub is_active: bool,
    pub is_visible: bool,
}

impl PeerRow {
    /// Changes whenever a tracker writes an announce, but not when the site marks the peer as inactive.
    pub(super) fn fingerprint(&self) -> [u8; 8] {
        let mut hasher = SipHasher13::new();
        hasher.write(&self.peer_id);
        hasher.write([self.updated_at, self.uploaded, self.downloaded].map(u64::to_le_bytes).as_flattened());
        hasher.finish().to_le_bytes()
    }
}

impl AccountRows {
    pub(super) fn peer(&self, peer_id: &[u8; 20]) -> Option<&PeerRow> {
        self.peers.iter().find(|row| row.peer_id == *peer_id)
    }

    /// Whether Tidings, and not another tracker, has written a row last.
    pub(super) fn is_own(&self, row: &PeerRow) -> bool {
        self.given.own_peers.contains(&row.fingerprint())
    }
}

/// Omits the accounts whose user or torrent does not exist. `ids` must not be empty.
pub(super) async fn read(
    connection: &mut Connection,
    settings: &Unit3d,
    ids: &[AccountId],
) -> Result<BTreeMap<AccountId, AccountRows>> {
    let immunity = select_immunity(connection, settings, ids).await?;
    let sql = format!("SELECT id FROM torrents WHERE id IN ({})", list(ids.iter().map(|id| id.torrent)));
    let torrents: BTreeSet<u64> = connection.select(sql, |row| row.get::<u64>("id")).await?;

    let mut accounts = BTreeMap::new();
    for id in ids.iter().filter(|id| torrents.contains(&id.torrent)) {
        if let Some(&is_immune) = immunity.get(&id.user) {
            accounts.insert(*id, AccountRows { is_immune, ..AccountRows::default() });
        }
    }
    let keys = list(ids.iter().map(|id| format!("({},{})", id.user, id.torrent)));
    for (id, given) in select_given(connection, &keys).await? {
        if let Some(rows) = accounts.get_mut(&id) {
            rows.given = given;
        }
    }
    for (id, peer) in select_peers(connection, &keys).await? {
        if let Some(rows) = accounts.get_mut(&id) {
            rows.peers.push(peer);
        }
    }
    let sql = format!(
        "SELECT user_id, torrent_id, UNIX_TIMESTAMP(updated_at) AS time FROM history WHERE (user_id, torrent_id) IN ({keys})"
    );
    let times: Vec<_> = connection.select(sql, |row| Some((account_id(row)?, row.count("time")))).await?;
    for (id, time) in times {
        if let Some(rows) = accounts.get_mut(&id) {
            rows.announced = time;
        }
    }
    Ok(accounts)
}

async fn select_immunity(
    connection: &mut Connection,
    settings: &Unit3d,
    ids: &[AccountId],
) -> Result<BTreeMap<u32, bool>> {
    let sql = format!(
        "SELECT users.id, is_immune, users.is_donor, users.is_lifetime FROM users \
         LEFT JOIN `groups` ON `groups`.id = group_id WHERE users.id IN ({})",
        list(ids.iter().map(|id| id.user))
    );
    let convert = |row: &Row| {
        let (_, is_immune_as_donor) = donor_benefits(settings, row.flag("is_donor"), row.flag("is_lifetime"));
        Some((row.get("id")?, row.flag("is_immune") || is_immune_as_donor))
    };
    connection.select(sql, convert).await
}

async fn select_given(connection: &mut Connection, keys: &str) -> Result<Vec<(AccountId, Given)>> {
    let sql = format!(
        "SELECT user_id, torrent_id, latest, announced, volume, uploaded, downloaded, raw_uploaded, raw_downloaded, \
         seedtime, completed, own_peers FROM tidings_accounts WHERE (user_id, torrent_id) IN ({keys})"
    );
    let convert = |row: &Row| {
        let given = Given {
            latest: Stamp(row.get("latest")?),
            announced: row.get("announced")?,
            volume: row.get("volume")?,
            sums: Sums {
                uploaded: row.get("uploaded")?,
                downloaded: row.get("downloaded")?,
                raw_uploaded: row.get("raw_uploaded")?,
                raw_downloaded: row.get("raw_downloaded")?,
                seed_seconds: row.get("seedtime")?,
                completed: row.get("completed")?,
            },
            own_peers: row.bytes("own_peers").as_chunks().0.to_vec(),
        };
        Some((account_id(row)?, given))
    };
    connection.select(sql, convert).await
}

async fn select_peers(connection: &mut Connection, keys: &str) -> Result<Vec<(AccountId, PeerRow)>> {
    let sql = format!(
        "SELECT user_id, torrent_id, peer_id, UNIX_TIMESTAMP(updated_at) AS time, uploaded, downloaded, seeder, active, \
         visible FROM peers WHERE (user_id, torrent_id) IN ({keys})"
    );
    let convert = |row: &Row| {
        let peer = PeerRow {
            peer_id: row.bytes("peer_id").try_into().ok()?,
            updated_at: row.count("time"),
            uploaded: row.count("uploaded"),
            downloaded: row.count("downloaded"),
            is_seeder: row.flag("seeder"),
            is_active: row.flag("active"),
            is_visible: row.flag("visible"),
        };
        Some((account_id(row)?, peer))
    };
    connection.select(sql, convert).await
}

fn account_id(row: &Row) -> Option<AccountId> {
    Some(AccountId { user: row.get("user_id")?, torrent: row.get("torrent_id")? })
}
