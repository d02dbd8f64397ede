//! The statements that bring the site's tables up to date with a set of accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tidings_accounting::{Account, AccountId, Client, Observation, Stream};
use tidings_protocol::Event;

use crate::Adapter;
use crate::database::{Connection, Result, Row, binary, list};
use crate::model::donor_benefits;

/// Selects the rows of `peers` that count as seeders or leechers.
pub(crate) const IS_LISTED: &str = "peers.active AND peers.visible AND peers.updated_at > NOW() - INTERVAL 7200 SECOND";
/// A peer that is silent for this long is inactive, as in [`IS_LISTED`].
const ACTIVE_SECONDS: u64 = 7200;
const MAX_SEED_GAP_SECONDS: u64 = 9000;
/// Maximum increase over a row from another tracker.
const MAX_TAKEOVER_BYTES: u64 = 16 << 40;
const BIGINT_MAX: u64 = i64::MAX as u64;

/// Uploaded, downloaded, raw uploaded and raw downloaded bytes, seed seconds, and completions.
type Sums<T> = [T; 6];

/// The result of a transaction.
#[derive(Default)]
pub(crate) struct Outcome {
    pub written: u64,
    pub orphaned: u64,
    /// For users with limited slots: the torrents that occupy them, or `None` if one is free.
    pub downloads: BTreeMap<u32, Option<Vec<u64>>>,
}

/// A row of `tidings_accounts`: what the site has been given.
#[derive(Clone, Copy, Default)]
struct Given {
    /// Time of the account's first announce, in seconds since the Unix epoch. Older rows of `peers` are not ours.
    opened: Option<u64>,
    announces: u64,
    sums: Sums<u64>,
}

struct UserRow {
    is_immune: bool,
    download_slots: Option<usize>,
}

struct PeerRow {
    peer_id: Vec<u8>,
    updated_at: u64,
    uploaded: u64,
    downloaded: u64,
    is_seeder: bool,
    is_active: bool,
    is_visible: bool,
}

/// The rows and differences to write.
#[derive(Default)]
struct Changes {
    accounts: Vec<String>,
    peers: Vec<String>,
    replaced_peers: Vec<String>,
    history: Vec<String>,
    differences: Vec<(AccountId, Sums<i128>)>,
    recount: BTreeSet<u64>,
}

fn key(id: &AccountId) -> String {
    format!("{},{}", id.user, id.torrent)
}

/// Runs inside the writer's transaction.
pub(crate) async fn write(
    adapter: &Adapter,
    connection: &mut Connection,
    accounts: &[(AccountId, Account)],
) -> Result<Outcome> {
    if accounts.is_empty() {
        return Ok(Outcome::default());
    }
    let ids = || accounts.iter().map(|(id, _)| id);
    let user = |row: &Row| {
        let is_immune = row.flag(1) || donor_benefits(&adapter.config.settings, row.flag(2), row.flag(3)).1;
        Some((row.get(0)?, UserRow { is_immune, download_slots: row.get(4) }))
    };
    let sql = format!(
        "SELECT users.id, is_immune, users.is_donor, users.is_lifetime, download_slots FROM users \
         LEFT JOIN `groups` ON `groups`.id = group_id WHERE users.id IN ({})",
        list(ids().map(|id| id.user))
    );
    let users: BTreeMap<u32, UserRow> = connection.select(sql, user).await?;
    let sql = format!("SELECT id FROM torrents WHERE id IN ({})", list(ids().map(|id| id.torrent)));
    let torrents: BTreeSet<u64> = connection.select(sql, |row| row.get::<u64>(0)).await?;

    let filter = format!("(user_id, torrent_id) IN ({})", list(ids().map(|id| format!("({})", key(id)))));
    let id = |row: &Row| Some(AccountId { user: row.get(0)?, torrent: row.get(1)? });
    let sql = format!(
        "SELECT user_id, torrent_id, opened, announces, uploaded, downloaded, raw_uploaded, raw_downloaded, seedtime, \
         completed FROM tidings_accounts WHERE {filter}"
    );
    let given = |row: &Row| Given {
        opened: row.get(2),
        announces: row.count(3),
        sums: std::array::from_fn(|at| row.count(4 + at)),
    };
    let given: BTreeMap<AccountId, Given> = connection.select(sql, |row| Some((id(row)?, given(row)))).await?;
    let sql = format!(
        "SELECT user_id, torrent_id, peer_id, UNIX_TIMESTAMP(updated_at), uploaded, downloaded, seeder, active, visible \
         FROM peers WHERE {filter}"
    );
    let peer = |row: &Row| {
        let (peer_id, updated_at, uploaded, downloaded) =
            (row.bytes(2).into(), row.count(3), row.count(4), row.count(5));
        let (is_seeder, is_active, is_visible) = (row.flag(6), row.flag(7), row.flag(8));
        Some((id(row)?, PeerRow { peer_id, updated_at, uploaded, downloaded, is_seeder, is_active, is_visible }))
    };
    let mut peers = BTreeMap::<_, Vec<_>>::new();
    for (id, row) in connection.select::<_, Vec<_>>(sql, peer).await? {
        peers.entry(id).or_default().push(row);
    }

    let (mut changes, mut outcome, now) = (Changes::default(), Outcome::default(), adapter.private.accounting.now());
    for (id, account) in accounts {
        let Some(user) = users.get(&id.user).filter(|_| torrents.contains(&id.torrent)) else {
            outcome.orphaned += 1;
            continue;
        };
        let rows = peers.get(id).map_or(&[][..], Vec::as_slice);
        let is_changed =
            changes.add(*id, account, given.get(id).copied().unwrap_or_default(), (user, rows), now.unix_seconds());
        outcome.written += u64::from(is_changed);
    }
    for statement in changes.statements() {
        connection.execute(statement).await?;
    }
    outcome.downloads = downloads(connection, &users).await?;
    Ok(outcome)
}

async fn downloads(
    connection: &mut Connection,
    users: &BTreeMap<u32, UserRow>,
) -> Result<BTreeMap<u32, Option<Vec<u64>>>> {
    let limited: BTreeMap<_, _> = users.iter().filter_map(|(id, user)| Some((*id, user.download_slots?))).collect();
    if limited.is_empty() {
        return Ok(BTreeMap::new());
    }
    let sql = format!(
        "SELECT user_id, torrent_id FROM peers WHERE user_id IN ({}) AND NOT seeder AND {IS_LISTED}",
        list(limited.keys())
    );
    let active: BTreeSet<(u32, u64)> = connection.select(sql, |row| row.get::<u32>(0).zip(row.get::<u64>(1))).await?;
    let occupied = |(user, slots)| {
        let torrents: Vec<_> = active.range((user, 0)..=(user, u64::MAX)).map(|(_, torrent)| *torrent).collect();
        (user, Some(torrents).filter(|it| !it.is_empty() && it.len() >= slots))
    };
    Ok(limited.into_iter().map(occupied).collect())
}

/// Returns a statement that recounts the seeders and leechers of the torrents whose IDs meet `condition`.
pub(crate) fn recount(condition: &str) -> String {
    let count = |seeder| {
        format!("(SELECT COUNT(*) FROM peers WHERE torrent_id = torrents.id AND seeder = {seeder} AND {IS_LISTED})")
    };
    format!("UPDATE torrents SET seeders = {}, leechers = {} WHERE id {condition}", count(1), count(0))
}

/// Returns the credit for the time between a row that another tracker wrote and the stream's first announce. Writing the
/// stream makes the row newer than that announce, so this applies once.
fn takeover_credit(stream: &Stream, row: &PeerRow) -> Sums<u64> {
    let (first, factors) = (stream.baseline, stream.latest().factors);
    let Some(gap @ 1..) = first.stamp.unix_seconds().checked_sub(row.updated_at) else { return [0; 6] };
    let increase = |new: u64, old| new.checked_sub(old).filter(|bytes| *bytes <= MAX_TAKEOVER_BYTES);
    let bytes =
        increase(first.counters.uploaded, row.uploaded).zip(increase(first.counters.downloaded(), row.downloaded));
    let (up, down) = bytes.filter(|_| row.is_active).unwrap_or_default();
    let is_seeding = row.is_active && first.is_complete;
    [
        up * u64::from(factors.upload) / 100,
        down * u64::from(factors.download) / 100,
        up,
        down,
        if is_seeding && row.is_seeder && gap < MAX_SEED_GAP_SECONDS { gap } else { 0 },
        (is_seeding && !row.is_seeder).into(),
    ]
}

impl Changes {
    /// Returns whether the account differs from what the site has been `given`.
    fn add(
        &mut self,
        id: AccountId,
        account: &Account,
        given: Given,
        (user, rows): (&UserRow, &[PeerRow]),
        now: u64,
    ) -> bool {
        let (it, Given { opened, announces, sums: given }) = (&account.totals, given);
        let mut sums =
            [it.uploaded, it.downloaded, it.raw_uploaded, it.raw_downloaded, it.seed_millis / 1000, it.completed];
        // An earlier writer had announces that this node lacks, so a lower sum is no reason to take credit away.
        if it.announces < announces {
            sums = std::array::from_fn(|at| sums[at].max(given[at]));
        }
        let newest = account.streams.iter().max_by_key(|stream| stream.latest().stamp);
        let Some(newest) = newest.filter(|_| it.announces > announces || sums != given) else { return false };
        let first = account.streams.iter().map(|stream| stream.baseline.stamp.unix_seconds());
        let opened = first.chain(opened).min().unwrap_or_default();
        self.accounts.push(format!("({},{opened},{},{})", key(&id), it.announces.max(announces), list(sums)));
        let mut difference: Sums<i128> = std::array::from_fn(|at| i128::from(sums[at]) - i128::from(given[at]));

        let is_recent = |seconds: u64| seconds + ACTIVE_SECONDS > now;
        let (mut is_active, mut completed_at) = (false, account.completed_at);
        for (stream, client) in account.streams.iter().filter_map(|stream| Some((stream, stream.client.as_deref()?))) {
            let (latest, row) = (stream.latest(), rows.iter().find(|row| row.peer_id == client.peer_id));
            let seconds = latest.stamp.unix_seconds();
            let is_live = latest.event != Event::Stopped && is_recent(seconds);
            is_active |= is_live;
            // The site deletes the rows of stopped peers, which must not come back.
            if row.map_or(is_live, |row| {
                seconds > row.updated_at || (seconds == row.updated_at && (is_live || row.is_active))
            }) {
                let credit = row
                    .filter(|row| row.updated_at < opened)
                    .map(|row| takeover_credit(stream, row))
                    .unwrap_or_default();
                difference.iter_mut().zip(credit).for_each(|(sum, more)| *sum += i128::from(more));
                completed_at = completed_at.or((credit[5] > 0).then_some(stream.baseline.stamp));
                self.add_peer(id, client, &latest, is_live);
                let state = (latest.left == 0, is_live, client.is_visible);
                if row.is_none_or(|row| {
                    (row.is_seeder, row.is_active, row.is_visible) != state || !is_recent(row.updated_at)
                }) {
                    self.recount.insert(id.torrent);
                }
            }
        }
        let is_known =
            |row: &PeerRow| account.streams.iter().flat_map(|it| &it.client).any(|it| row.peer_id == it.peer_id);
        for row in rows.iter().filter(|row| row.is_active && is_recent(row.updated_at) && !is_known(row)) {
            // Transmission 3 changes its peer ID within a stream. Any other row is a client that has not moved here yet.
            let is_replaced = |stream: &Stream| stream.baseline.stamp.unix_seconds() <= row.updated_at;
            if row.peer_id.starts_with(b"-TR") && account.streams.iter().any(is_replaced) {
                self.replaced_peers.push(format!("({},{})", key(&id), binary(&row.peer_id)));
                self.recount.insert(id.torrent);
            } else {
                is_active = true;
            }
        }

        let (latest, agent) = (newest.latest(), newest.client.as_ref().map_or("", |client| &client.agent));
        let completed_at = completed_at.map_or("NULL".into(), |at| format!("FROM_UNIXTIME({})", at.unix_seconds()));
        self.history.push(format!(
            "({},0,0,0,0,0,{},{},{},{},{is_active},{},{completed_at},FROM_UNIXTIME({}),FROM_UNIXTIME({}))",
            key(&id),
            latest.counters.uploaded,
            latest.counters.downloaded(),
            binary(agent),
            latest.left == 0,
            user.is_immune,
            newest.baseline.stamp.unix_seconds(),
            latest.stamp.unix_seconds(),
        ));
        self.differences.push((id, difference));
        true
    }

    fn add_peer(&mut self, id: AccountId, client: &Client, latest: &Observation, is_active: bool) {
        let ip = match client.addr.ip() {
            IpAddr::V4(ip) => binary(ip.octets()),
            IpAddr::V6(ip) => binary(ip.octets()),
        };
        self.peers.push(format!(
            "({},{},{ip},{},{},{},{},{},{},{is_active},{},FALSE,FROM_UNIXTIME({seconds}),FROM_UNIXTIME({seconds}))",
            key(&id),
            binary(client.peer_id),
            client.addr.port(),
            binary(&client.agent),
            latest.counters.uploaded,
            latest.counters.downloaded(),
            latest.left,
            latest.left == 0,
            client.is_visible,
            seconds = latest.stamp.unix_seconds(),
        ));
    }

    fn statements(&self) -> impl Iterator<Item = String> + use<> {
        let (mut users, mut torrents) = (BTreeMap::<_, [i128; 2]>::new(), BTreeMap::<_, [i128; 2]>::new());
        for (id, [up, down, raw_up, raw_down, _, completed]) in &self.differences {
            let (user, torrent) = (users.entry(id.user).or_default(), torrents.entry(id.torrent).or_default());
            *user = [user[0] + up, user[1] + down];
            *torrent = [torrent[0] + completed, torrent[1] + raw_up - raw_down];
        }
        let sums = [
            "opened",
            "announces",
            "uploaded",
            "downloaded",
            "raw_uploaded",
            "raw_downloaded",
            "seedtime",
            "completed",
        ];
        let peer = ["ip", "port", "agent", "uploaded", "downloaded", "`left`", "seeder", "active", "visible"];
        let credit = ["uploaded", "downloaded", "actual_uploaded", "actual_downloaded", "seedtime"];
        let state = ["client_uploaded", "client_downloaded", "agent", "seeder", "active"];
        let history = self.differences.iter().map(|(id, sums)| (format!("{} a,{} b", id.user, id.torrent), &sums[..5]));
        let replaced = format!(
            "UPDATE peers SET active = FALSE WHERE (user_id, torrent_id, peer_id) IN ({})",
            list(&self.replaced_peers)
        );
        [
            upsert("tidings_accounts", &list(sums), &self.accounts, &sums, ""),
            upsert(
                "peers",
                &format!("peer_id,{},connectable,created_at,updated_at", list(peer)),
                &self.peers,
                &peer,
                ",updated_at = VALUES(updated_at)",
            ),
            (!self.replaced_peers.is_empty()).then_some(replaced),
            upsert(
                "history",
                &format!("{},{},immune,completed_at,created_at,updated_at", list(credit), list(state)),
                &self.history,
                &state,
                ",immune = immune AND VALUES(immune),completed_at = COALESCE(completed_at, VALUES(completed_at)),\
                 updated_at = GREATEST(COALESCE(updated_at, VALUES(updated_at)), VALUES(updated_at))",
            ),
            add("history", "user_id = a AND torrent_id = b", &credit, history, ""),
            add("users", "id = a", &credit[..2], users.iter().map(|(id, sums)| (format!("{id} a"), &sums[..])), ""),
            add(
                "torrents",
                "id = a",
                &["times_completed"],
                torrents.iter().map(|(id, sums)| (format!("{id} a"), &sums[..])),
                &format!(",balance = GREATEST(LEAST(COALESCE(balance, 0) + 0.0 + d1, {BIGINT_MAX}), -{BIGINT_MAX}),updated_at = NOW()"),
            ),
            (!self.recount.is_empty()).then(|| recount(&format!("IN ({})", list(&self.recount)))),
        ]
        .into_iter()
        .flatten()
    }
}

/// Inserts rows, which begin with a user and a torrent. In existing rows, it overwrites `updated` and appends `more`.
fn upsert(table: &str, columns: &str, rows: &[String], updated: &[&str], more: &str) -> Option<String> {
    let updates = list(updated.iter().map(|column| format!("{column} = VALUES({column})")));
    let sql = || {
        format!(
            "INSERT INTO {table} (user_id,torrent_id,{columns}) VALUES {} ON DUPLICATE KEY UPDATE {updates}{more}",
            list(rows)
        )
    };
    (!rows.is_empty()).then(sql)
}

/// Adds signed differences, `d0` and so on, to unsigned columns. The site changes these columns too, so they cannot be
/// overwritten. Decimal arithmetic and clamping rule out an overflow, which would fail the statement.
fn add<'a>(
    table: &str,
    join: &str,
    columns: &[&str],
    rows: impl Iterator<Item = (String, &'a [i128])>,
    more: &str,
) -> Option<String> {
    let select = |(key, sums): (String, &[i128])| {
        format!("SELECT {key},{}", list(sums.iter().enumerate().map(|(at, sum)| format!("{sum} d{at}"))))
    };
    let rows: Vec<_> = rows.filter(|(_, sums)| sums.iter().any(|sum| *sum != 0)).map(select).collect();
    let sums = columns
        .iter()
        .enumerate()
        .map(|(at, it)| format!("{it} = GREATEST(LEAST({it} + 0.0 + d{at}, {BIGINT_MAX}), 0)"));
    let sql =
        format!("UPDATE ({}) d STRAIGHT_JOIN {table} ON {join} SET {}{more}", rows.join(" UNION ALL "), list(sums));
    (!rows.is_empty()).then_some(sql)
}

#[cfg(test)]
mod tests;
