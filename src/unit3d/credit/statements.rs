//! The statements that apply a set of updates. Each changes many rows, and only the columns that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tidings_accounting::AccountId;

use super::IS_LISTED;
use super::rows::{AccountRows, Given, HistoryRow, PeerRow};
use super::sql::{Column, Rows, Table, Value, Values, values};
use super::sums::Sums;
use super::update::{Peer, Update};
use crate::database::list;

const BIGINT_MAX: i64 = i64::MAX;

const GIVEN: Table =
    Table { name: "tidings_accounts", key: &["user_id", "torrent_id"], merge: |column| Some(column.new.clone()) };
const PEERS: Table = Table {
    name: "peers",
    key: &["user_id", "torrent_id", "peer_id"],
    merge: |column| match column.name {
        "connectable" | "created_at" => None,
        _ => Some(column.new.clone()),
    },
};
const HISTORY: Table = Table {
    name: "history",
    key: &["user_id", "torrent_id"],
    merge: |column @ Column { name, old, new }| match *name {
        "uploaded" | "downloaded" | "actual_uploaded" | "actual_downloaded" | "seedtime" => Some(add(column, 0)),
        "immune" => Some(format!("{old} AND {new}")),
        "completed_at" => Some(format!("COALESCE({old}, {new})")),
        "updated_at" => Some(format!("GREATEST(COALESCE({old}, {new}), {new})")),
        "created_at" => None,
        _ => Some(column.new.clone()),
    },
};
const USERS: Table = Table { name: "users", key: &["id"], merge: |column| Some(add(column, 0)) };
const TORRENTS: Table = Table {
    name: "torrents",
    key: &["id"],
    merge: |column| match column.name {
        "balance" => Some(add(column, -BIGINT_MAX)),
        _ => Some(add(column, 0)),
    },
};

type Stored = BTreeMap<AccountId, AccountRows>;

/// Returns the statements in the order in which they must run. `stored` must have the rows of each update.
pub(super) fn all(updates: &[Update<'_>], stored: &Stored) -> Vec<String> {
    let mut statements = write_given(updates, stored);
    statements.extend(deactivate_peers(updates));
    statements.extend(reuse_peers(updates));
    statements.extend(write_peers(updates, stored));
    statements.extend(write_history(updates, stored));
    statements.extend(credit_users(updates));
    statements.extend(credit_torrents(updates));
    let recounted: BTreeSet<_> = updates.iter().filter(|it| it.needs_recount).map(|it| it.id.torrent).collect();
    if !recounted.is_empty() {
        statements.push(recount(&format!("IN ({})", list(recounted))));
    }
    statements
}

/// Returns a statement that recounts the seeders and leechers of the torrents whose IDs meet `condition`. The site's search
/// indexes a torrent again only if `updated_at` has moved.
pub(crate) fn recount(condition: &str) -> String {
    format!(
        "UPDATE torrents LEFT JOIN ( \
             SELECT torrent_id, SUM(seeder) AS seeding, SUM(NOT seeder) AS leeching FROM peers \
             WHERE torrent_id {condition} AND {IS_LISTED} GROUP BY torrent_id \
         ) AS counted ON counted.torrent_id = torrents.id \
         SET seeders = COALESCE(counted.seeding, 0), leechers = COALESCE(counted.leeching, 0), \
             torrents.updated_at = NOW() \
         WHERE torrents.id {condition} \
             AND (seeders <> COALESCE(counted.seeding, 0) OR leechers <> COALESCE(counted.leeching, 0))"
    )
}

fn write_given(updates: &[Update<'_>], stored: &Stored) -> Vec<String> {
    let mut writes = GIVEN.writes();
    for Update { id, given, .. } in updates {
        let row = [account_key(*id), given_values(given)].concat();
        match &stored[id].given {
            before if before.is_stored() => writes.update(without(row, &given_values(before))),
            _ => writes.upsert(row),
        }
    }
    writes.statements()
}

fn given_values(given: &Given) -> Values {
    // Each sum is an account's total, so it fits.
    let total = |sum: i128| sum.clamp(0, u64::MAX.into()) as u64;
    values! {
        "latest": given.latest.0,
        "announced": given.announced,
        "volume": given.volume,
        "uploaded": total(given.sums.uploaded),
        "downloaded": total(given.sums.downloaded),
        "raw_uploaded": total(given.sums.raw_uploaded),
        "raw_downloaded": total(given.sums.raw_downloaded),
        "seedtime": total(given.sums.seed_seconds),
        "completed": total(given.sums.completed),
        "own_peers": Value::bytes(given.own_peers.as_flattened()),
    }
}

fn deactivate_peers(updates: &[Update<'_>]) -> Vec<String> {
    let mut writes = PEERS.writes();
    for Update { id, replaced, .. } in updates {
        for peer_id in replaced {
            writes.update([account_key(*id), values! { "peer_id": Value::bytes(peer_id), "active": false }].concat());
        }
    }
    writes.statements()
}

fn reuse_peers(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, peer): (AccountId, &Peer<'_>)| {
        Some(values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "peer_id": Value::bytes(peer.reuses?),
            "successor": Value::bytes(peer.client.peer_id),
            "created_at": Value::time(peer.latest.time),
        })
    };
    let rows = Rows::collect(peers(updates).filter_map(row))?;
    Some(PEERS.update(&rows, "peers.peer_id = UNHEX(new.successor), peers.created_at = FROM_UNIXTIME(new.created_at)"))
}

fn write_peers(updates: &[Update<'_>], stored: &Stored) -> Vec<String> {
    let mut writes = PEERS.writes();
    for (id, peer) in peers(updates) {
        let new = peer.row();
        let mut row = values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "peer_id": Value::bytes(new.peer_id),
            "uploaded": new.uploaded,
            "downloaded": new.downloaded,
            "`left`": peer.latest.left,
            "active": new.is_active,
            "updated_at": Value::time(peer.latest.time),
        };
        row.extend(peer_details(&new));
        // The site may delete an inactive row at any time.
        if let Some(before) = stored[&id].peer(&new.peer_id).filter(|before| before.is_active) {
            writes.update(without(row, &peer_details(before)));
        } else {
            row.extend(values! { "connectable": false, "created_at": Value::time(peer.latest.time) });
            writes.upsert(row);
        }
    }
    writes.statements()
}

/// Returns the columns of `peers` that seldom change.
fn peer_details(row: &PeerRow) -> Values {
    let mut details = values! { "agent": Value::bytes(&row.agent), "seeder": row.is_seeder, "visible": row.is_visible };
    details.extend(row.addr.into_iter().flat_map(address));
    details
}

fn address(addr: SocketAddr) -> Values {
    let ip = match addr.ip() {
        IpAddr::V4(ip) => Value::bytes(ip.octets()),
        IpAddr::V6(ip) => Value::bytes(ip.octets()),
    };
    values! { "ip": ip, "port": addr.port() }
}

fn write_history(updates: &[Update<'_>], stored: &Stored) -> Vec<String> {
    let mut writes = HISTORY.writes();
    for update in updates {
        let latest = update.newest.latest();
        let mut row = values! {
            "user_id": update.id.user,
            "torrent_id": update.id.torrent,
            "client_uploaded": latest.counters.uploaded,
            "client_downloaded": latest.counters.downloaded(),
            "agent": Value::bytes(update.newest.client.as_ref().map_or("", |client| &client.agent)),
            "seeder": latest.left == 0,
            "active": update.is_active,
            "immune": update.is_immune,
            "completed_at": Value::Time(update.completed_at),
            "updated_at": Value::time(latest.time),
        };
        if let Some(before) = &stored[&update.id].history {
            row.extend(history_sums(update.credit));
            writes.update(without(row, &unchanged_history(before)));
        } else {
            // A new row has nothing to refund.
            row.extend(history_sums(update.credit.max(Sums::default())));
            row.push(("created_at", Value::time(update.newest.baseline.time)));
            writes.upsert(row);
        }
    }
    writes.statements()
}

fn history_sums(credit: Sums) -> Values {
    values! {
        "uploaded": difference(credit.uploaded),
        "downloaded": difference(credit.downloaded),
        "actual_uploaded": difference(credit.raw_uploaded),
        "actual_downloaded": difference(credit.raw_downloaded),
        "seedtime": difference(credit.seed_seconds),
    }
}

/// Returns the values that would leave their columns as they are.
fn unchanged_history(row: &HistoryRow) -> Values {
    let details = values! {
        "agent": Value::bytes(&row.agent),
        "seeder": row.is_seeder,
        "immune": row.is_immune,
        "completed_at": Value::Time(None),
    };
    [details, history_sums(Sums::default())].concat()
}

/// One statement, so that it locks the rows in the order of their IDs.
fn credit_users(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, credit): (u64, Sums)| {
        let is_changed = credit.uploaded != 0 || credit.downloaded != 0;
        is_changed.then(|| {
            values! { "id": id, "uploaded": difference(credit.uploaded), "downloaded": difference(credit.downloaded) }
        })
    };
    let rows = Rows::collect(sum_by(updates, |id| id.user.into()).filter_map(row))?;
    Some(USERS.update(&rows, &USERS.assignments(&rows)))
}

/// One statement, so that it locks the rows in the order of their IDs.
fn credit_torrents(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, credit): (u64, Sums)| {
        let balance = credit.raw_uploaded - credit.raw_downloaded;
        let is_changed = balance != 0 || credit.completed != 0;
        is_changed.then(
            || values! { "id": id, "times_completed": difference(credit.completed), "balance": difference(balance) },
        )
    };
    let rows = Rows::collect(sum_by(updates, |id| id.torrent).filter_map(row))?;
    Some(TORRENTS.update(&rows, &format!("{}, torrents.updated_at = NOW()", TORRENTS.assignments(&rows))))
}

fn peers<'a, 'b>(updates: &'a [Update<'b>]) -> impl Iterator<Item = (AccountId, &'a Peer<'b>)> {
    updates.iter().flat_map(|update| update.peers.iter().map(|peer| (update.id, peer)))
}

fn sum_by(updates: &[Update<'_>], key: fn(AccountId) -> u64) -> impl Iterator<Item = (u64, Sums)> + use<> {
    let mut sums = BTreeMap::<u64, Sums>::new();
    for update in updates {
        let sum = sums.entry(key(update.id)).or_default();
        *sum = *sum + update.credit;
    }
    sums.into_iter()
}

fn account_key(id: AccountId) -> Values {
    values! { "user_id": id.user, "torrent_id": id.torrent }
}

/// Removes the columns that have the same value in `unchanged`.
fn without(mut row: Values, unchanged: &Values) -> Values {
    row.retain(|column| !unchanged.contains(column));
    row
}

/// Returns an operand for [`add`].
fn difference(credit: i128) -> Value {
    Value::Signed(credit.clamp((-BIGINT_MAX).into(), BIGINT_MAX.into()) as i64)
}

/// Adds a signed difference. The site changes these columns too, so they cannot be overwritten. Decimal arithmetic and
/// clamping rule out an overflow, which would fail the statement.
fn add(Column { old, new, .. }: &Column, min: i64) -> String {
    format!("GREATEST(LEAST(COALESCE({old}, 0) + 0.0 + {new}, {BIGINT_MAX}), {min})")
}
