//! Brings the site's tables up to date with a set of accounts: reads their [`rows`], works out the [`update`] of each,
//! and writes those with a few [`statements`].

mod handover;
mod rows;
mod sql;
mod statements;
mod sums;
#[cfg(test)]
mod tests;
mod update;

use tidings_accounting::{Account, AccountId};

pub(crate) use self::statements::recount;
use self::update::Update;
use crate::Adapter;
use crate::database::{Connection, Result};

/// Selects the rows of `peers` that count as seeders or leechers.
pub(crate) const IS_LISTED: &str = "peers.active AND peers.visible AND peers.updated_at > NOW() - INTERVAL 7200 SECOND";
/// A peer that is silent for this long is inactive, as in [`IS_LISTED`].
const ACTIVE_SECONDS: u64 = 7200;

/// The result of a transaction, in accounts.
#[derive(Default)]
pub(crate) struct Outcome {
    pub written: u64,
    /// The user or the torrent is not in the database.
    pub orphaned: u64,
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
    let ids: Vec<_> = accounts.iter().map(|(id, _)| *id).collect();
    let rows = rows::read(connection, &adapter.config.settings, &ids).await?;
    let now = adapter.private.unix_seconds();
    let mut updates = Vec::new();
    let mut orphaned = 0;
    for (id, account) in accounts {
        match rows.get(id) {
            Some(rows) => updates.extend(Update::new(*id, account, rows, now)),
            None => orphaned += 1,
        }
    }
    for statement in statements::all(&updates, &rows) {
        connection.execute(statement).await?;
    }
    Ok(Outcome { written: updates.len() as u64, orphaned })
}
