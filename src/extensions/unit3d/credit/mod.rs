//! Brings the site's tables up to date with a set of accounts: reads their [`rows`], works out the [`update`] of each,
//! and writes those with a few [`statements`].

mod handover;
pub(crate) mod markers;
mod recovery;
mod rows;
mod sql;
mod statements;
mod sums;
#[cfg(test)]
mod tests;
mod update;

use tidings_accounting::{Account, AccountId};

use self::rows::{AccountRows, TorrentRow};
pub(crate) use self::statements::recount;
use self::update::Update;
use crate::Adapter;
use crate::database::{Connection, Error, Result};

/// Selects the rows of `peers` that count as seeders or leechers. Nobody can connect to port 0.
pub(crate) const IS_LISTED: &str = "peers.active AND peers.visible AND peers.port <> 0 \
                                    AND peers.updated_at > UTC_TIMESTAMP() - INTERVAL 7200 SECOND";
/// A peer that is silent for this long is inactive, as in [`IS_LISTED`].
const ACTIVE_SECONDS: u64 = 7200;

/// Whether the site's tables can be relied on to agree with `tidings_accounts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// They can, so `users` and `torrents` get each difference.
    Incremental,
    /// They cannot, so `users` and `torrents` are left to the audit of their [`markers`].
    Reconciling,
}

/// The result of a transaction.
#[derive(Default)]
pub(crate) struct Outcome {
    /// Number of accounts that have changed.
    pub written: u64,
    /// Number of accounts whose user is not in the database.
    pub orphaned: u64,
    /// An account whose volume has grown in all tables.
    pub witness: Option<AccountId>,
}

/// Runs inside the writer's transaction.
pub(crate) async fn write(
    adapter: &Adapter,
    connection: &mut Connection,
    ledger: u64,
    mode: Mode,
    accounts: &[(AccountId, Account)],
) -> Result<Outcome> {
    let rows = rows::read(connection, &adapter.config.settings, ledger, accounts.iter().map(|(id, _)| *id)).await?;
    if mode == Mode::Incremental
        && let Some(table) = rows.values().find_map(AccountRows::outdated_table)
    {
        return Err(Error::RolledBack(table));
    }
    let now = adapter.private.unix_seconds();
    let mut updates = Vec::new();
    let mut orphaned = 0;
    for (id, account) in accounts {
        match rows.get(id) {
            Some(rows) => updates.extend(Update::new(*id, account, rows, now)),
            None => orphaned += 1,
        }
    }
    let mut statements = statements::accounts(&updates, &rows, ledger);
    if mode == Mode::Incremental {
        statements.extend(statements::totals(&updates, &rows));
    }
    statements.extend(statements::counts(&updates));
    for statement in statements {
        connection.execute(statement).await?;
    }
    let witness = updates.iter().find(|it| it.credit.volume > 0 && rows[&it.id].torrent == TorrentRow::Live);
    Ok(Outcome { written: updates.len() as u64, orphaned, witness: witness.map(|it| it.id) })
}
