//! Copies the site's users and torrents into the directory. The site gives up on a failed API call, so this repeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_bytes::ByteBuf;
use tidings_accounting::AccountId;
use tidings_common::database::run_blocking;
use tidings_tracker::metadata::{Index, Mutation, Schema, Table, TableSnapshot};
use tidings_tracker::tables::directory::{Directory, Torrent, TorrentKey};
use tokio::time::sleep;

use crate::Adapter;
use crate::api::audit;
use crate::database::{Connection, Result, Row};
use crate::model::{SiteGroup, SiteTorrent, SiteUser, download_factor, precedence, upload_factor};

/// Time that the site may take to store a change that it has already sent to the API.
const COMMIT_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PAGE_ROWS: usize = 8192;

/// A table, and its contents before the database was read.
struct Target<S: Schema>(Arc<Table<S>>, Arc<TableSnapshot<S>>);

impl<S: Schema> Target<S> {
    fn new(table: &Arc<Table<S>>) -> Self {
        Self(table.clone(), table.snapshot())
    }

    /// Makes the table equal to `wanted`, except for rows that the API has changed in the meantime.
    async fn reconcile(self, wanted: BTreeMap<S::Key, S::Value>) -> Result<()> {
        let Self(table, before) = self;
        run_blocking(move || {
            let is_untouched = |key: &S::Key| table.snapshot().index().get(key) == before.index().get(key);
            let mut after = None;
            loop {
                let page = before.index().page(after.as_ref(), PAGE_ROWS);
                let Some((last, _)) = page.last() else { break };
                after = Some(last.clone());
                let stale =
                    page.into_iter().map(|(key, _)| key).filter(|key| !wanted.contains_key(key) && is_untouched(key));
                table.write(Mutation::Delete(stale.collect()), audit())?;
            }
            let mut changed =
                wanted.into_iter().filter(|(key, value)| before.index().get(key) != Some(value)).peekable();
            while changed.peek().is_some() {
                let rows = changed.by_ref().take(PAGE_ROWS).filter(|(key, _)| is_untouched(key));
                table.write(Mutation::Put(rows.collect()), audit())?;
            }
            Ok(())
        })
        .await
    }
}

/// Syncs at every interval while this node is the writer.
pub(crate) async fn run(adapter: Arc<Adapter>) {
    let mut last_error = String::new();
    loop {
        if !adapter.metrics.is_writer.load(Relaxed) && !adapter.lacks_ledger.load(Relaxed) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        match sync(&adapter).await {
            Ok(()) => {
                last_error.clear();
                sleep(adapter.config.settings.sync_interval).await;
            }
            Err(error) => {
                adapter.report("sync", &error, &mut last_error);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn sync(adapter: &Adapter) -> Result<()> {
    let directory @ Directory { groups, banned_clients, freeleech, torrents, users, .. } = &adapter.private.directory;
    let (groups, banned_clients, freeleech) =
        (Target::new(groups), Target::new(banned_clients), Target::new(freeleech));
    let (torrents, users, is_first) = (Target::new(torrents), Target::new(users), !directory.has_site());
    if !is_first {
        sleep(COMMIT_DELAY).await;
    }
    let mut connection = adapter.connect().await?;

    let group = |row: &Row| {
        let (slug, download_slots) = (row.get(1)?, row.get(2));
        let group = SiteGroup {
            id: row.get(0)?,
            slug,
            download_slots,
            is_freeleech: row.flag(3),
            is_double_upload: row.flag(4),
        };
        Some((group.id, group.to_row()))
    };
    let all_groups = connection
        .select("SELECT id, slug, download_slots, is_freeleech, is_double_upload FROM `groups`", group)
        .await?;
    let all_banned = select_banned_clients(&mut connection).await?;
    let grants = "SELECT user_id, torrent_id FROM freeleech_tokens UNION SELECT user_id, 0 FROM personal_freeleeches \
                  UNION SELECT 0, torrent_id FROM featured_torrents";
    let all_grants =
        connection.select(grants, |row| Some((AccountId { user: row.get(0)?, torrent: row.get(1)? }, ()))).await?;
    let torrent = |row: &Row| {
        let (download_factor, upload_factor) = (download_factor(row.count(3)), upload_factor(row.flag(4)));
        let torrent = SiteTorrent { id: row.get(0)?, status: row.get(2)?, download_factor, upload_factor };
        Some((TorrentKey::new(row.bytes(1).try_into().ok()?), torrent.to_row()))
    };
    let sql = "SELECT id, info_hash, status, free, doubleup FROM torrents WHERE deleted_at IS NULL";
    let all_torrents = connection.select(sql, torrent).await?;
    let user = |row: &Row| {
        let (can_download, is_donor, is_lifetime) = (row.flag(3), row.flag(4), row.flag(5));
        let (id, group_id, passkey) = (row.get(0)?, row.get(1)?, row.get(2)?);
        let user = SiteUser { id, group_id, passkey, new_passkey: None, can_download, is_donor, is_lifetime };
        Some((id, user.to_row(row.get(6)?, &adapter.config.settings)?))
    };
    let sql = "SELECT id, group_id, passkey, can_download, is_donor, is_lifetime, username FROM users WHERE deleted_at IS NULL";
    let all_users = connection.select(sql, user).await?;
    drop(connection);

    // Users come last, so that no passkey works before its group and its torrents are known.
    groups.reconcile(all_groups).await?;
    banned_clients.reconcile(all_banned).await?;
    freeleech.reconcile(all_grants).await?;
    torrents.reconcile(run_blocking(|| served_torrents(all_torrents)).await).await?;
    users.reconcile(all_users).await?;
    if is_first {
        let (users, torrents) = (directory.users.snapshot().row_count(), directory.torrents.snapshot().row_count());
        tracing::info!(event = "unit3d_loaded", users, torrents, "loaded the site's users and torrents");
    }
    Ok(())
}

/// Selects one torrent for each info hash, which is not unique in the database.
fn served_torrents(mut all: Vec<(TorrentKey, Torrent)>) -> BTreeMap<TorrentKey, Torrent> {
    all.sort_unstable_by_key(|(hash, torrent)| (*hash, precedence(torrent)));
    all.dedup_by_key(|(hash, _)| *hash);
    all.into_iter().collect()
}

async fn select_banned_clients(connection: &mut Connection) -> Result<BTreeMap<ByteBuf, ()>> {
    let prefix = |row: &Row| Some(row.bytes(0)).filter(|it| !it.is_empty()).map(|it| (ByteBuf::from(it), ()));
    connection.select("SELECT peer_id_prefix FROM blacklist_clients", prefix).await
}

/// Rereads the banned clients when the site reports a change: at once, and again after the site has committed it.
pub(crate) async fn follow_banned_clients(adapter: Arc<Adapter>) {
    let mut last_error = String::new();
    loop {
        adapter.banned_clients_changed.notified().await;
        for delay in [Duration::ZERO, COMMIT_DELAY] {
            sleep(delay).await;
            let target = Target::new(&adapter.private.directory.banned_clients);
            let reread = async { target.reconcile(select_banned_clients(&mut adapter.connect().await?).await?).await };
            if let Err(error) = reread.await {
                adapter.report("banned clients", &error, &mut last_error);
            }
        }
    }
}
