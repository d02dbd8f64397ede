//! What the site's database has of a set of accounts.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::net::SocketAddr;

use siphasher::sip::SipHasher13;
use tidings_accounting::{AccountId, LedgerTime};
use tidings_config::Unit3d;

use super::sql::{Rows, values};
use super::sums::Sums;
use crate::database::{Connection, Result, Row};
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
    pub history: Option<HistoryRow>,
}

/// The columns of `history` that seldom change.
#[derive(Clone, Debug)]
pub(super) struct HistoryRow {
    pub agent: String,
    pub is_seeder: bool,
    pub is_immune: bool,
}

/// A row of `tidings_accounts`: what the site has been given.
#[derive(Clone, Debug, Default)]
pub(super) struct Given {
    /// The stamp of the latest announce that the sums include.
    pub latest: LedgerTime,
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
    /// `None` if the stored address is invalid.
    pub addr: Option<SocketAddr>,
    pub agent: String,
    /// The time of the latest announce, in seconds since the Unix epoch.
    pub updated_at: u64,
    pub uploaded: u64,
    pub downloaded: u64,
    pub is_seeder: bool,
    pub is_active: bool,
    pub is_visible: bool,
}

impl Given {
    /// Whether the row exists.
    pub(super) fn is_stored(&self) -> bool {
        self.latest > LedgerTime::ZERO
    }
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

/// Omits the accounts whose user or torrent does not exist.
pub(super) async fn read(
    connection: &mut Connection,
    settings: &Unit3d,
    ids: &[AccountId],
) -> Result<BTreeMap<AccountId, AccountRows>> {
    let mut accounts = BTreeMap::new();
    let Some(keys) = Rows::collect(ids.iter().map(|id| values! { "user_id": id.user, "torrent_id": id.torrent }))
    else {
        return Ok(accounts);
    };
    // A row for each peer, or one if the account has none.
    let sql = format!(
        "SELECT STRAIGHT_JOIN new.user_id, new.torrent_id, `groups`.is_immune, users.is_donor, users.is_lifetime, \
             given.latest, given.announced, given.volume, given.uploaded, given.downloaded, given.raw_uploaded, \
             given.raw_downloaded, given.seedtime, given.completed, given.own_peers, \
             history.user_id IS NOT NULL AS has_history, UNIX_TIMESTAMP(history.updated_at) AS history_time, \
             history.agent AS history_agent, history.seeder AS history_seeder, history.immune, \
             peers.peer_id, peers.ip, peers.port, peers.agent, UNIX_TIMESTAMP(peers.updated_at) AS peer_time, \
             peers.uploaded AS peer_uploaded, peers.downloaded AS peer_downloaded, peers.seeder, peers.active, \
             peers.visible \
         FROM {} \
         JOIN users ON users.id = new.user_id \
         JOIN torrents ON torrents.id = new.torrent_id \
         LEFT JOIN `groups` ON `groups`.id = users.group_id \
         LEFT JOIN tidings_accounts AS given ON given.user_id = new.user_id AND given.torrent_id = new.torrent_id \
         LEFT JOIN history ON history.user_id = new.user_id AND history.torrent_id = new.torrent_id \
         LEFT JOIN peers ON peers.user_id = new.user_id AND peers.torrent_id = new.torrent_id",
        keys.table()
    );
    let convert = |row: &Row| {
        let id = AccountId { user: row.get("user_id")?, torrent: row.get("torrent_id")? };
        Some((id, account_rows(row, settings), peer_row(row)))
    };
    let joined: Vec<_> = connection.select(sql, convert).await?;
    for (id, rows, peer) in joined {
        accounts.entry(id).or_insert(rows).peers.extend(peer);
    }
    Ok(accounts)
}

/// Leaves the peers empty.
fn account_rows(row: &Row, settings: &Unit3d) -> AccountRows {
    let is_immune_as_donor = donor_benefits(settings, row.flag("is_donor"), row.flag("is_lifetime")).immunity;
    let history = row.flag("has_history").then(|| HistoryRow {
        agent: row.get("history_agent").unwrap_or_default(),
        is_seeder: row.flag("history_seeder"),
        is_immune: row.flag("immune"),
    });
    AccountRows {
        is_immune: row.flag("is_immune") || is_immune_as_donor,
        given: given(row).unwrap_or_default(),
        peers: Vec::new(),
        announced: row.count("history_time"),
        history,
    }
}

fn given(row: &Row) -> Option<Given> {
    Some(Given {
        latest: LedgerTime(row.get("latest")?),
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
    })
}

fn peer_row(row: &Row) -> Option<PeerRow> {
    Some(PeerRow {
        peer_id: row.bytes("peer_id").try_into().ok()?,
        addr: row.ip("ip").zip(row.get::<u16>("port")).map(SocketAddr::from),
        agent: row.get("agent").unwrap_or_default(),
        updated_at: row.count("peer_time"),
        uploaded: row.count("peer_uploaded"),
        downloaded: row.count("peer_downloaded"),
        is_seeder: row.flag("seeder"),
        is_active: row.flag("active"),
        is_visible: row.flag("visible"),
    })
}
