//! The statements that apply a set of updates. Each changes many rows, because round trips dominate the cost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tidings_accounting::AccountId;

use super::IS_LISTED;
use super::sums::Sums;
use super::update::{Peer, Update};
use crate::database::{binary, list};

const BIGINT_MAX: i64 = i64::MAX;
/// The columns of `history` that are added to.
const HISTORY_SUMS: [&str; 5] = ["uploaded", "downloaded", "actual_uploaded", "actual_downloaded", "seedtime"];

/// Columns and their values in SQL. All rows of a statement have the same columns.
type Values = Vec<(&'static str, String)>;

macro_rules! values {
    ($($column:literal: $value:expr),* $(,)?) => {
        vec![$(($column, $value.to_string())),*]
    };
}

/// Returns the statements in the order in which they must run.
pub(super) fn all(updates: &[Update<'_>]) -> Vec<String> {
    let recounted: BTreeSet<_> = updates.iter().filter(|it| it.needs_recount).map(|it| it.id.torrent).collect();
    let statements = [
        write_given(updates),
        deactivate_peers(updates),
        reuse_peers(updates),
        write_peers(updates),
        write_history(updates),
        refund_history(updates),
        credit_users(updates),
        credit_torrents(updates),
        (!recounted.is_empty()).then(|| recount(&format!("IN ({})", list(recounted)))),
    ];
    statements.into_iter().flatten().collect()
}

/// Returns a statement that recounts the seeders and leechers of the torrents whose IDs meet `condition`. The site's search
/// indexes a torrent again only if `updated_at` has moved.
pub(crate) fn recount(condition: &str) -> String {
    format!(
        "UPDATE torrents LEFT JOIN ( \
             SELECT torrent_id, SUM(seeder) AS seeding, SUM(NOT seeder) AS leeching FROM peers \
             WHERE torrent_id {condition} AND {IS_LISTED} GROUP BY torrent_id \
         ) AS counted ON torrent_id = torrents.id \
         SET seeders = COALESCE(seeding, 0), leechers = COALESCE(leeching, 0), torrents.updated_at = NOW() \
         WHERE torrents.id {condition} AND (seeders <> COALESCE(seeding, 0) OR leechers <> COALESCE(leeching, 0))"
    )
}

fn write_given(updates: &[Update<'_>]) -> Option<String> {
    let row = |Update { id, given, .. }: &Update<'_>| {
        values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "latest": given.latest.0,
            "announced": given.announced,
            "volume": given.volume,
            "uploaded": given.sums.uploaded,
            "downloaded": given.sums.downloaded,
            "raw_uploaded": given.sums.raw_uploaded,
            "raw_downloaded": given.sums.raw_downloaded,
            "seedtime": given.sums.seed_seconds,
            "completed": given.sums.completed,
            "own_peers": binary(given.own_peers.as_flattened()),
        }
    };
    upsert("tidings_accounts", updates.iter().map(row), |column| match column {
        "user_id" | "torrent_id" => None,
        _ => Some(new_value(column)),
    })
}

fn deactivate_peers(updates: &[Update<'_>]) -> Option<String> {
    let mut rows = Vec::new();
    for Update { id, replaced, .. } in updates {
        for peer_id in replaced {
            rows.push(values! { "user_id": id.user, "torrent_id": id.torrent, "peer_id": binary(peer_id) });
        }
    }
    update("peers", &["user_id", "torrent_id", "peer_id"], rows, "peers.active = FALSE")
}

fn reuse_peers(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, peer): (AccountId, &Peer<'_>)| {
        Some(values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "peer_id": binary(peer.reuses?),
            "successor": binary(peer.client.peer_id),
            "created_at": time(peer.latest.time),
        })
    };
    let assignments = "peers.peer_id = new.successor, peers.created_at = new.created_at";
    update("peers", &["user_id", "torrent_id", "peer_id"], peers(updates).filter_map(row), assignments)
}

fn write_peers(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, peer): (AccountId, &Peer<'_>)| {
        let row = peer.row();
        let ip = match peer.client.addr.ip() {
            IpAddr::V4(ip) => binary(ip.octets()),
            IpAddr::V6(ip) => binary(ip.octets()),
        };
        values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "peer_id": binary(row.peer_id),
            "ip": ip,
            "port": peer.client.addr.port(),
            "agent": binary(&peer.client.agent),
            "uploaded": row.uploaded,
            "downloaded": row.downloaded,
            "`left`": peer.latest.left,
            "seeder": row.is_seeder,
            "active": row.is_active,
            "visible": row.is_visible,
            "connectable": false,
            "created_at": time(peer.latest.time),
            "updated_at": time(peer.latest.time),
        }
    };
    upsert("peers", peers(updates).map(row), |column| match column {
        "user_id" | "torrent_id" | "peer_id" | "connectable" | "created_at" => None,
        _ => Some(new_value(column)),
    })
}

fn write_history(updates: &[Update<'_>]) -> Option<String> {
    let row = |update: &Update<'_>| {
        let latest = update.newest.latest();
        let increase = |credit: i128| credit.clamp(0, BIGINT_MAX.into());
        values! {
            "user_id": update.id.user,
            "torrent_id": update.id.torrent,
            "uploaded": increase(update.credit.uploaded),
            "downloaded": increase(update.credit.downloaded),
            "actual_uploaded": increase(update.credit.raw_uploaded),
            "actual_downloaded": increase(update.credit.raw_downloaded),
            "seedtime": increase(update.credit.seed_seconds),
            "client_uploaded": latest.counters.uploaded,
            "client_downloaded": latest.counters.downloaded(),
            "agent": binary(update.newest.client.as_ref().map_or("", |client| &client.agent)),
            "seeder": latest.left == 0,
            "active": update.is_active,
            "immune": update.is_immune,
            "completed_at": update.completed_at.map_or("NULL".into(), time),
            "created_at": time(update.newest.baseline.time),
            "updated_at": time(latest.time),
        }
    };
    upsert("history", updates.iter().map(row), |column| match column {
        "client_uploaded" | "client_downloaded" | "agent" | "seeder" | "active" => Some(new_value(column)),
        _ if HISTORY_SUMS.contains(&column) => {
            Some(format!("LEAST(COALESCE({column}, 0) + 0.0 + VALUES({column}), {BIGINT_MAX})"))
        }
        "immune" => Some("immune AND VALUES(immune)".into()),
        "completed_at" => Some("COALESCE(completed_at, VALUES(completed_at))".into()),
        "updated_at" => Some("GREATEST(COALESCE(updated_at, VALUES(updated_at)), VALUES(updated_at))".into()),
        _ => None,
    })
}

/// Applies the rare negative credit, which [`write_history`] cannot pass through the unsigned columns.
fn refund_history(updates: &[Update<'_>]) -> Option<String> {
    let row = |Update { id, credit, .. }: &Update<'_>| {
        let refund = credit.min(Sums::default());
        if refund == Sums::default() {
            return None;
        }
        Some(values! {
            "user_id": id.user,
            "torrent_id": id.torrent,
            "uploaded": refund.uploaded,
            "downloaded": refund.downloaded,
            "actual_uploaded": refund.raw_uploaded,
            "actual_downloaded": refund.raw_downloaded,
            "seedtime": refund.seed_seconds,
        })
    };
    let assignments = list(HISTORY_SUMS.map(|column| add("history", column, 0)));
    update("history", &["user_id", "torrent_id"], updates.iter().filter_map(row), &assignments)
}

fn credit_users(updates: &[Update<'_>]) -> Option<String> {
    let users =
        sum_by(updates, |id| id.user.into()).filter(|(_, credit)| credit.uploaded != 0 || credit.downloaded != 0);
    let rows =
        users.map(|(id, credit)| values! { "id": id, "uploaded": credit.uploaded, "downloaded": credit.downloaded });
    update("users", &["id"], rows, &list([add("users", "uploaded", 0), add("users", "downloaded", 0)]))
}

fn credit_torrents(updates: &[Update<'_>]) -> Option<String> {
    let row = |(id, credit): (u64, Sums)| {
        let balance = credit.raw_uploaded - credit.raw_downloaded;
        let is_changed = balance != 0 || credit.completed != 0;
        is_changed.then(|| values! { "id": id, "times_completed": credit.completed, "balance": balance })
    };
    let assignments = [
        add("torrents", "times_completed", 0),
        add("torrents", "balance", -BIGINT_MAX),
        "torrents.updated_at = NOW()".into(),
    ];
    update("torrents", &["id"], sum_by(updates, |id| id.torrent).filter_map(row), &list(assignments))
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

fn time(unix_seconds: u32) -> String {
    format!("FROM_UNIXTIME({unix_seconds})")
}

fn new_value(column: &str) -> String {
    format!("VALUES({column})")
}

/// Returns an assignment for [`update`] that adds a signed difference. The site changes these columns too, so they cannot
/// be overwritten. Decimal arithmetic and clamping rule out an overflow, which would fail the statement.
fn add(table: &str, column: &str, min: i64) -> String {
    format!(
        "{table}.{column} = GREATEST(LEAST(COALESCE({table}.{column}, 0) + 0.0 + new.{column}, {BIGINT_MAX}), {min})"
    )
}

/// Inserts rows. In those that exist, each column gets the value of `existing`, or keeps its own if that is `None`.
fn upsert(table: &str, rows: impl Iterator<Item = Values>, existing: fn(&str) -> Option<String>) -> Option<String> {
    let rows: Vec<_> = rows.collect();
    let columns = rows.first()?.iter().map(|(column, _)| *column);
    let updates = list(columns.clone().filter_map(|column| Some(format!("{column} = {}", existing(column)?))));
    let values = list(rows.iter().map(|row| format!("({})", list(row.iter().map(|(_, value)| value)))));
    Some(format!("INSERT INTO {table} ({}) VALUES {values} ON DUPLICATE KEY UPDATE {updates}", list(columns)))
}

/// Updates the rows whose `key` columns equal those of one of `rows`, which `assignments` can read as `new`.
fn update(table: &str, key: &[&str], rows: impl IntoIterator<Item = Values>, assignments: &str) -> Option<String> {
    let select =
        |row: Values| format!("SELECT {}", list(row.iter().map(|(column, value)| format!("{value} {column}"))));
    let rows: Vec<_> = rows.into_iter().map(select).collect();
    if rows.is_empty() {
        return None;
    }
    let rows = rows.join(" UNION ALL ");
    let condition: Vec<_> = key.iter().map(|column| format!("{table}.{column} = new.{column}")).collect();
    let condition = condition.join(" AND ");
    Some(format!("UPDATE ({rows}) AS new STRAIGHT_JOIN {table} ON {condition} SET {assignments}"))
}
