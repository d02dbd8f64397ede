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
/// `wait_timeout` releases the locks of a writer that hangs in a transaction.
const SESSION: &str = "SET SESSION wait_timeout = 12, innodb_lock_wait_timeout = 10; \
                       SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// MySQL 8.4 gives these errors of a row a general SQLSTATE: truncated data, an incorrect value, and a violated check.
const UNCLASSIFIED_ROW_ERRORS: [u16; 3] = [1265, 1366, 3819];
/// An ambiguous column is a fault of the statement, although its SQLSTATE is that of a violated constraint.
const AMBIGUOUS_COLUMN: u16 = 1052;
const DEADLOCK: u16 = 1213;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The server's message is omitted, because it may quote a row.
    #[error("the database refused a row (error {0})")]
    Row(u16),
    #[error("the database rolled the transaction back to resolve a deadlock")]
    Deadlock,
    #[error(transparent)]
    Database(sqlx::Error),
    #[error("the database did not respond in time")]
    Timeout(#[from] Elapsed),
    #[error("another node has taken over as the writer, or the database was restored")]
    Fenced,
    #[error(
        "the database has credit from accounts that this node does not have; if the cluster has lost its data, run \
         DROP TABLE tidings_accounts, tidings_cursor"
    )]
    OtherLedger,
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
            DEADLOCK => Self::Deadlock,
            AMBIGUOUS_COLUMN => Self::Database(error),
            number if is_row_class || UNCLASSIFIED_ROW_ERRORS.contains(&number) => Self::Row(number),
            _ => Self::Database(error),
        }
    }
}

/// After any error but [`Error::Row`] and [`Error::Deadlock`], drop the connection. That rolls back its transaction.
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
        let (mut rows, mut all) = (sqlx::Executor::fetch(&mut self.0, statement), C::default());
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
