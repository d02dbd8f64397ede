//! A connection with timeouts, and helpers for building statements.
//!
//! Statements are plain text, because their number of rows varies. Their values are only numbers and hexadecimal digits.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::TryStreamExt;
use sqlx::mysql::{MySqlConnection, MySqlDatabaseError, MySqlRow};
use sqlx::{AssertSqlSafe, ColumnIndex, ConnectOptions, Row as _};
use tidings_accounting::StorageError;
use tidings_tracker::metadata::MetadataError;
use tidings_tracker::router::Unavailable;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::Adapter;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to the next row of a result.
const ROW_TIMEOUT: Duration = Duration::from_secs(30);
/// `wait_timeout` releases the locks of a writer that hangs in a transaction. The site's queries queue behind a statement
/// that waits for a whole table, so `lock_wait_timeout` is short.
const SESSION: &str = "SET SESSION wait_timeout = 12, innodb_lock_wait_timeout = 10, lock_wait_timeout = 3; \
                       SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// MySQL 8.4 gives these errors of a row a general SQLSTATE: truncated data, an incorrect value, and a violated check.
const UNCLASSIFIED_ROW_ERRORS: [u16; 3] = [1265, 1366, 3819];
/// An ambiguous column is a fault of the statement, although its SQLSTATE is that of a violated constraint.
const AMBIGUOUS_COLUMN: u16 = 1052;
const LOCK_WAIT_TIMEOUT: u16 = 1205;
const DEADLOCK: u16 = 1213;
const UNKNOWN_COLUMN: u16 = 1054;
const UNKNOWN_TABLE: u16 = 1146;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The server's message is omitted, because it may quote a row.
    #[error("the database refused a row (error {0})")]
    Row(u16),
    /// After a deadlock or a timeout.
    #[error("other sessions keep rows or tables locked")]
    Locked,
    #[error(transparent)]
    Database(sqlx::Error),
    #[error("the database did not respond in time")]
    Timeout(#[from] Elapsed),
    #[error("another node has taken over as the writer")]
    Fenced,
    /// With the server's message.
    #[error("the database lacks a table or a column ({0})")]
    Schema(String),
    #[error("some of Tidings' columns were dropped from the table {0}; restore it from any dump, then reconcile")]
    MarkerDropped(&'static str),
    #[error("the table {0} has gone back in time, as it does in a restore")]
    RolledBack(&'static str),
    #[error(
        "the table peers has times in the future; if the site stores local time, or comes from UNIT3D-Announce, add \
         ?timezone=%2B00:00 to the database URL"
    )]
    TimeZone,
    #[error("the database belongs to another cluster, or this one has lost its data")]
    OtherCluster,
    #[error("another cluster is writing to the database; stop it, and try again after 10 seconds")]
    OtherWriter,
    #[error("the table {0} is empty; wait until the restore has finished or, if it has, call reread first")]
    Restoring(&'static str),
    #[error("this node lacks totals that others have, or is revoked; try again, or use another node")]
    Unfit,
    #[error(transparent)]
    Accounting(#[from] StorageError),
    #[error(transparent)]
    Directory(#[from] MetadataError),
    #[error("some swarms have no responsive node")]
    Swarms(#[from] Unavailable),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let server = error.as_database_error().and_then(|it| it.try_downcast_ref::<MySqlDatabaseError>());
        let Some(server) = server else { return Self::Database(error) };
        // SQLSTATE classes: data exception, integrity constraint violation, and an error raised by a trigger.
        let is_row_class = server.code().is_some_and(|code| ["22", "23", "45"].iter().any(|it| code.starts_with(it)));
        match server.number() {
            DEADLOCK | LOCK_WAIT_TIMEOUT => Self::Locked,
            UNKNOWN_COLUMN | UNKNOWN_TABLE => Self::Schema(server.message().into()),
            AMBIGUOUS_COLUMN => Self::Database(error),
            number if is_row_class || UNCLASSIFIED_ROW_ERRORS.contains(&number) => Self::Row(number),
            _ => Self::Database(error),
        }
    }
}

/// After any error but [`Error::Row`] and [`Error::Locked`], drop the connection. That rolls back its transaction.
pub(crate) struct Connection(MySqlConnection);

pub(crate) struct Row(MySqlRow);

impl Adapter {
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let mut connection = Connection(timeout(CONNECT_TIMEOUT, self.config.database.connect()).await??);
        connection.execute(SESSION).await?;
        Ok(connection)
    }

    /// Counts an error, and logs it unless it repeats `last`.
    pub(crate) fn report(&self, task: &'static str, error: &Error, last: &mut String) {
        self.metrics.errors.fetch_add(1, Relaxed);
        let error = error.to_string();
        if error != *last {
            tracing::warn!(event = "unit3d_failed", task, error, "cannot use the UNIT3D database; retrying");
        }
        *last = error;
    }
}

impl Connection {
    /// Returns the number of matched rows.
    pub(crate) async fn execute(&mut self, sql: impl Into<String>) -> Result<u64> {
        let statement = sqlx::raw_sql(AssertSqlSafe(sql.into()));
        Ok(timeout(ROW_TIMEOUT, sqlx::Executor::execute(&mut self.0, statement)).await??.rows_affected())
    }

    /// Collects the rows for which `convert` returns a value.
    pub(crate) async fn select<T, C: Default + Extend<T>>(
        &mut self,
        sql: impl Into<String>,
        convert: impl Fn(&Row) -> Option<T>,
    ) -> Result<C> {
        let statement = sqlx::raw_sql(AssertSqlSafe(sql.into()));
        let mut rows = sqlx::Executor::fetch(&mut self.0, statement);
        let mut all = C::default();
        while let Some(row) = timeout(ROW_TIMEOUT, rows.try_next()).await?? {
            all.extend(convert(&Row(row)));
        }
        Ok(all)
    }

    /// Returns the first row for which `convert` returns a value.
    pub(crate) async fn select_one<T>(
        &mut self,
        sql: impl Into<String>,
        convert: impl Fn(&Row) -> Option<T>,
    ) -> Result<Option<T>> {
        Ok(self.select::<_, Vec<_>>(sql, convert).await?.into_iter().next())
    }
}

/// Values arrive as text, so these accessors do not depend on the exact column types of a site's version. A column is a
/// position or a name.
impl Row {
    /// `NULL` is empty.
    pub(crate) fn bytes(&self, column: impl ColumnIndex<MySqlRow>) -> &[u8] {
        self.0.try_get_unchecked(column).unwrap_or_default()
    }

    /// Returns `None` for `NULL` and for a number that does not fit.
    pub(crate) fn get<T: std::str::FromStr>(&self, column: impl ColumnIndex<MySqlRow>) -> Option<T> {
        str::from_utf8(self.bytes(column)).ok()?.parse().ok()
    }

    /// `NULL` is zero.
    pub(crate) fn count(&self, column: impl ColumnIndex<MySqlRow>) -> u64 {
        self.get(column).unwrap_or_default()
    }

    pub(crate) fn flag(&self, column: impl ColumnIndex<MySqlRow>) -> bool {
        self.count(column) != 0
    }

    /// Returns `None` unless the value has 4 or 16 bytes.
    pub(crate) fn ip(&self, column: impl ColumnIndex<MySqlRow>) -> Option<IpAddr> {
        let bytes = self.bytes(column);
        <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    }
}

/// Joins items with commas.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Formats a binary literal.
pub(crate) fn binary(bytes: impl AsRef<[u8]>) -> String {
    format!("X'{}'", hex::encode(bytes))
}
