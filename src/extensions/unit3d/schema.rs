//! The tables and columns that Tidings adds to the site's database, and the identities of users and torrents.

use std::collections::{BTreeMap, BTreeSet};

use tidings_private::directory::Torrent;

use crate::credit::markers::{HISTORY, MARKER_TYPE, TORRENTS, USERS};
use crate::database::{Connection, Error, Result, list};

/// The row of `tidings_cursor` comes last, so that it stands for a complete set-up.
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS tidings_accounts (
        user_id INT UNSIGNED NOT NULL,
        incarnation INT UNSIGNED NOT NULL,
        torrent BIGINT UNSIGNED NOT NULL,
        ledger BIGINT UNSIGNED NOT NULL,
        announced BIGINT UNSIGNED NOT NULL,
        latest BIGINT UNSIGNED NOT NULL,
        volume BIGINT UNSIGNED NOT NULL,
        uploaded BIGINT UNSIGNED NOT NULL,
        downloaded BIGINT UNSIGNED NOT NULL,
        raw_uploaded BIGINT UNSIGNED NOT NULL,
        raw_downloaded BIGINT UNSIGNED NOT NULL,
        seedtime BIGINT UNSIGNED NOT NULL,
        completed BIGINT UNSIGNED NOT NULL,
        handover_uploaded BIGINT NOT NULL,
        handover_downloaded BIGINT NOT NULL,
        handover_raw_uploaded BIGINT NOT NULL,
        handover_raw_downloaded BIGINT NOT NULL,
        handover_seedtime BIGINT NOT NULL,
        handover_completed BIGINT NOT NULL,
        PRIMARY KEY (user_id, incarnation, torrent, ledger),
        KEY (torrent)
    ) ENGINE = InnoDB;
    CREATE TABLE IF NOT EXISTS tidings_cursor (
        id TINYINT UNSIGNED PRIMARY KEY,
        ledger BIGINT UNSIGNED NOT NULL,
        commits BIGINT UNSIGNED NOT NULL DEFAULT 0,
        writer BIGINT UNSIGNED NOT NULL DEFAULT 0,
        lease_until DATETIME(3) NOT NULL
    ) ENGINE = InnoDB";

/// The incarnation of a user who has not been credited yet. Of all columns, only the time of registration never changes.
const FIRST_INCARNATION: &str = "COALESCE(UNIX_TIMESTAMP(users.created_at), CRC32(users.username))";

/// Returns an expression for a user's incarnation. The first credit stores it, so that no edit of the row changes it.
pub(crate) fn incarnation() -> String {
    format!("COALESCE(users.tidings_incarnation, {FIRST_INCARNATION})")
}

/// Returns an expression for a torrent's [`Torrent::site_id`].
pub(crate) fn torrent_id() -> String {
    format!("torrents.id * {0} + CRC32(torrents.info_hash) % {0}", Torrent::SITE_ID_BASE)
}

/// Returns the names and types of the columns that Tidings adds to each of the site's tables.
fn additions() -> BTreeMap<&'static str, Vec<(&'static str, &'static str)>> {
    let mut additions = BTreeMap::from([
        ("users", vec![("tidings_incarnation", "INT UNSIGNED NULL")]),
        ("peers", vec![("tidings_fingerprint", "BIGINT UNSIGNED NULL")]),
    ]);
    for credited in [&USERS, &TORRENTS, &HISTORY] {
        let markers = credited.markers().map(|marker| (marker, MARKER_TYPE));
        additions.entry(credited.table).or_default().extend(markers);
    }
    additions
}

impl Connection {
    /// Like [`incarnation`], but also for a database that is not set up.
    pub(crate) async fn incarnation(&mut self) -> Result<String> {
        let is_set_up = self.columns("users").await?.contains("tidings_incarnation");
        Ok(if is_set_up { incarnation() } else { FIRST_INCARNATION.into() })
    }

    /// Adds whatever is missing. If the database is new to Tidings, it then belongs to `ledger`.
    ///
    /// This would make a running restore fail, so it is only for the first start and for an operator's command.
    pub(crate) async fn set_up(&mut self, ledger: u64) -> Result<()> {
        self.add_columns().await?;
        self.execute(TABLES).await?;
        self.execute(format!(
            "INSERT IGNORE INTO tidings_cursor (id, ledger, lease_until) \
             VALUES (1, {ledger}, UTC_TIMESTAMP(3) - INTERVAL 1 SECOND)"
        ))
        .await?;
        Ok(())
    }

    /// The part of [`Self::set_up`] that changes the site's own tables.
    pub(crate) async fn add_columns(&mut self) -> Result<()> {
        // Otherwise the second of two starting nodes would fail.
        self.execute("DO GET_LOCK('tidings_set_up', 20)").await?;
        for (table, columns) in additions() {
            let present = self.columns(table).await?;
            match columns.iter().filter(|(name, _)| present.contains(*name)).count() {
                0 => {
                    let clauses = columns.iter().map(|(name, kind)| format!("ADD COLUMN {name} {kind}"));
                    self.execute(format!("ALTER TABLE {table} {}", list(clauses))).await?;
                }
                count if count == columns.len() => {}
                // A new marker would say that the row lacks all its credit.
                _ => return Err(Error::MarkerDropped(table)),
            }
        }
        self.execute("DO RELEASE_LOCK('tidings_set_up')").await?;
        Ok(())
    }

    async fn columns(&mut self, table: &str) -> Result<BTreeSet<String>> {
        let sql = format!(
            "SELECT column_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = '{table}'"
        );
        self.select(sql, |row| row.get::<String>(0)).await
    }
}

#[cfg(test)]
mod frozen {
    use std::fmt::Write;

    use tidings_common::format::VERSION;
    use tidings_common::frozen::Format;

    use super::*;

    #[test]
    fn database_is_set_up_as_released() {
        let mut text = format!("{}\nincarnation: {}\ntorrent: {}\n", TABLES.trim(), incarnation(), torrent_id());
        for (table, columns) in additions() {
            for (name, kind) in columns {
                writeln!(text, "{table}.{name}: {kind}").unwrap();
            }
        }
        Format::new("unit3d", VERSION).assert_unchanged("schema.txt", text);
    }
}
