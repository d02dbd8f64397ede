//! Detects that one of the site's tables has been restored from an older copy.
//!
//! Each row that Tidings credits has a `tidings_volume` column, a count of bytes that only grows. The cluster remembers
//! these volumes outside the database for one account, the *witness*, which is the last that it has credited. Any older
//! copy of a table has a lower volume for that account, or lacks its row. Reading one row of each table is therefore
//! enough, and cheap enough for every transaction.

use std::collections::BTreeMap;

use tidings_accounting::AccountId;
use tidings_private::directory::{TableMark, Torrent, Witness};

use crate::database::{Connection, Error, Result, Row, list};

/// Whether a table may lose the witness's row in the normal course of things.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletions {
    Never,
    Routine,
}

/// In the order of [`Witness::tables`]. `peers` has no volume.
const TABLES: [(&str, Deletions); 5] = [
    ("tidings_accounts", Deletions::Never),
    ("users", Deletions::Never),
    ("torrents", Deletions::Routine),
    ("history", Deletions::Routine),
    ("peers", Deletions::Routine),
];

/// The present state of a table.
#[derive(Clone, Copy, Debug, Default)]
struct Observed {
    mark: TableMark,
    is_empty: bool,
}

impl Observed {
    fn is_older_than(self, known: TableMark, deletions: Deletions) -> bool {
        // A restore creates each table again. So do some changes of its columns, but those keep all rows.
        let is_replaced = self.mark.created != known.created;
        match (self.mark.volume, known.volume) {
            (Some(volume), Some(known)) => volume < known,
            (None, Some(_)) => is_replaced || deletions == Deletions::Never,
            // A row that Tidings inserts now might make the restore fail.
            (_, None) => is_replaced && self.is_empty,
        }
    }
}

/// Returns the state of the tables, with `account` as the witness.
pub(crate) async fn take(connection: &mut Connection, account: AccountId) -> Result<Witness> {
    Ok(to_witness(account, &observe(connection, account).await?))
}

/// Compares the tables with an earlier state, and returns the present one. In a transaction, that also keeps a restore from
/// replacing them before its end.
///
/// # Errors
/// [`Error::RolledBack`] if a table is older.
pub(crate) async fn verify(connection: &mut Connection, known: &Witness) -> Result<Witness> {
    let observed = observe(connection, known.account).await?;
    for (((table, deletions), observed), known) in TABLES.into_iter().zip(&observed).zip(&known.tables) {
        if observed.is_older_than(*known, deletions) {
            return Err(Error::RolledBack(table));
        }
    }
    Ok(to_witness(known.account, &observed))
}

fn to_witness(account: AccountId, observed: &[Observed]) -> Witness {
    Witness { account, tables: observed.iter().map(|it| it.mark).collect() }
}

async fn observe(connection: &mut Connection, account: AccountId) -> Result<Vec<Observed>> {
    let AccountId { user, torrent, incarnation } = account;
    let number = Torrent::site_number(torrent);
    let sql = format!(
        "SELECT (SELECT SUM(volume) FROM tidings_accounts \
                 WHERE user_id = {user} AND incarnation = {incarnation} AND torrent = {torrent}), \
             (SELECT tidings_volume FROM users WHERE id = {user}), \
             (SELECT tidings_volume FROM torrents WHERE id = {number}), \
             (SELECT tidings_volume FROM history WHERE user_id = {user} AND torrent_id = {number}), \
             (SELECT tidings_fingerprint FROM peers WHERE FALSE), {}",
        list(TABLES.map(|(table, _)| format!("EXISTS (SELECT 1 FROM {table})")))
    );
    let convert = |row: &Row| {
        let observed = |at| {
            let volume = row.get::<u128>(at).map(|volume| volume.try_into().unwrap_or(u64::MAX));
            Observed { mark: TableMark { created: 0, volume }, is_empty: !row.flag(TABLES.len() + at) }
        };
        Some((0..TABLES.len()).map(observed).collect::<Vec<_>>())
    };
    let mut observed = connection.select_one(sql, convert).await?.unwrap_or_default();

    let sql = format!(
        "SELECT table_name, UNIX_TIMESTAMP(create_time) FROM information_schema.tables \
         WHERE table_schema = DATABASE() AND table_name IN ({})",
        list(TABLES.map(|(table, _)| format!("'{table}'")))
    );
    let created: BTreeMap<_, _> = connection.select(sql, |row| Some((row.get::<String>(0)?, row.count(1)))).await?;
    for ((table, _), observed) in TABLES.into_iter().zip(&mut observed) {
        observed.mark.created = created.get(table).copied().unwrap_or_default();
    }
    Ok(observed)
}

#[cfg(test)]
mod tests {
    use super::Deletions::{Never, Routine};
    use super::*;

    #[test]
    fn table_is_older_only_if_the_site_would_not_have_left_it_so() {
        for (name, known, created, volume, is_empty, deletions, is_older) in [
            ("unchanged", Some(5), 1, Some(5), false, Never, false),
            ("written by another node", Some(5), 1, Some(6), false, Never, false),
            ("altered", Some(5), 2, Some(5), false, Never, false),
            ("overwritten in place", Some(5), 1, Some(4), false, Routine, true),
            ("user is gone", Some(5), 1, None, false, Never, true),
            ("row was deleted", Some(5), 1, None, true, Routine, false),
            ("replaced by a copy without the row", Some(5), 2, None, false, Routine, true),
            ("last peer was deleted", None, 1, None, true, Routine, false),
            ("created, but not yet filled", None, 2, None, true, Routine, true),
            ("altered without a witness", None, 2, None, false, Routine, false),
        ] {
            let observed = Observed { mark: TableMark { created, volume }, is_empty };
            assert_eq!(observed.is_older_than(TableMark { created: 1, volume: known }, deletions), is_older, "{name}");
        }
    }
}
