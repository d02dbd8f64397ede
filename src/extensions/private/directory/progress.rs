//! What the cluster remembers of its writes to a site's database, which may forget them at any time.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_accounting::{AccountId, LedgerTime};

/// How far credit has been written. The writer publishes it every few seconds, so it may lag behind the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    /// The ID under which the database knows this cluster's ledger.
    pub ledger: u64,
    /// The node that has published this.
    pub writer: String,
    /// That node's interval between writes.
    pub flush_interval: Duration,
    /// All announces that the writer had received by then are written.
    pub written_through: LedgerTime,
    /// That moment on the writer's wall clock. Stamps cannot tell an age, because they jump at a node's first announce.
    pub written_at: LedgerTime,
    /// All announces up to this stamp are written, whichever node has received them.
    pub watermark: LedgerTime,
    /// Number of transactions with credit that the database has committed.
    pub commits: u64,
    /// `None` before the first transaction.
    pub witness: Option<Witness>,
    /// Why nothing may be written until an operator has reconciled the database.
    pub hold: Option<String>,
}

/// The state of the site's tables after a transaction. Any older copy of one of them falls short of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Witness {
    /// The last account that was credited with bytes, if any.
    pub account: AccountId,
    /// One for each table, in the adapter's order.
    pub tables: Vec<TableMark>,
}

/// The state of one table in a [`Witness`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TableMark {
    /// When the table was created, in seconds since the Unix epoch.
    pub created: u64,
    /// The bytes that the account's row includes, which only grow. `None` if there is no such row.
    pub volume: Option<u64>,
}
