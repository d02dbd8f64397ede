//! Copies the site's users and torrents into the directory. The site gives up on a failed API call, so this repeats.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_bytes::ByteBuf;
use tidings_accounting::AccountId;
use tidings_common::task::run_blocking;
use tidings_config::Unit3d;
use tidings_private::HeldReread;
use tidings_private::directory::{Group, Torrent, TorrentKey, TorrentStatus, Torrents, User, Users};
use tidings_tracker::metadata::{Index, Mutation, Schema, Table, TableSnapshot};
use tokio::time::{Instant, sleep};

use crate::api::audit;
use crate::database::{Connection, Error, Result, Row};
use crate::model::{SiteGroup, SiteTorrent, SiteUser, download_factor, precedence, upload_factor};
use crate::{Adapter, swarms};

/// Time that the site may take to store a change that it has already sent to the API.
const COMMIT_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PAGE_ROWS: usize = 8192;
/// Maximum interval between rereads while one is held.
const HELD_INTERVAL: Duration = Duration::from_secs(30);
/// A small site may lose this many rows of a table without a reread being held, unless they are all.
const TOLERATED_ROWS: usize = 10;
/// Likewise for a large site.
const TOLERATED_PERCENT: usize = 10;

/// How much a reread may remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removals {
    Few,
    /// Any, unless a table is empty, which shows that a restore has not finished.
    Restored,
    Any,
}

/// The contents of the site's database.
struct Reading {
    groups: BTreeMap<u32, Group>,
    banned_clients: BTreeMap<ByteBuf, ()>,
    freeleech: BTreeMap<AccountId, ()>,
    /// Includes the deleted ones.
    torrents: BTreeMap<TorrentKey, Torrent>,
    users: BTreeMap<u32, User>,
}

/// A table, and its contents before the database was read.
struct Target<S: Schema> {
    table: Arc<Table<S>>,
    before: Arc<TableSnapshot<S>>,
}

impl<S: Schema> Target<S> {
    fn new(table: &Arc<Table<S>>) -> Self {
        Self { table: table.clone(), before: table.snapshot() }
    }

    /// Returns the earlier contents in pages, none of which is empty.
    fn pages(&self) -> impl Iterator<Item = Vec<(S::Key, S::Value)>> {
        let index = self.before.index();
        let first = index.page(None, PAGE_ROWS);
        let pages = successors(Some(first), |page| Some(index.page(Some(&page.last()?.0), PAGE_ROWS)));
        pages.take_while(|page| !page.is_empty())
    }

    /// Returns why to hold `wanted`, if it lacks too many of the rows for which `is_live` holds.
    fn check_removals(
        &self,
        wanted: &BTreeMap<S::Key, S::Value>,
        is_live: fn(&S::Value) -> bool,
    ) -> Option<HeldReread> {
        let mut held = HeldReread { table: S::NAME, missing: 0, rows: 0 };
        for (key, _) in self.pages().flatten().filter(|(_, value)| is_live(value)) {
            held.rows += 1;
            held.missing += usize::from(!wanted.get(&key).is_some_and(is_live));
        }
        is_too_many(held.missing, held.rows).then_some(held)
    }

    /// Fails if `wanted` would empty the table.
    fn check_filled(&self, wanted: &BTreeMap<S::Key, S::Value>) -> Result<()> {
        if wanted.is_empty() && self.before.row_count() > 0 { Err(Error::Restoring(S::NAME)) } else { Ok(()) }
    }

    /// Makes the table equal to `wanted`, except for rows that the API has changed in the meantime. Blocks on disk I/O.
    fn reconcile(&self, wanted: BTreeMap<S::Key, S::Value>) -> Result<()> {
        let Self { table, before } = self;
        let is_untouched = |key: &S::Key| table.snapshot().index().get(key) == before.index().get(key);
        for page in self.pages() {
            let stale = page.iter().map(|(key, _)| key).filter(|key| !wanted.contains_key(key) && is_untouched(key));
            table.write(Mutation::Delete(stale.cloned().collect()), audit())?;
        }
        let mut changed = wanted.into_iter().filter(|(key, value)| before.index().get(key) != Some(value)).peekable();
        while changed.peek().is_some() {
            let rows = changed.by_ref().take(PAGE_ROWS).filter(|(key, _)| is_untouched(key));
            table.write(Mutation::Put(rows.collect()), audit())?;
        }
        Ok(())
    }
}

impl Target<Users> {
    /// Lets each user with a known passkey keep their accounts, even if `created_at` has changed before their first credit.
    /// A dump from before the migration has that effect if it is restored in another time zone.
    async fn keep_incarnations(&self, adapter: &Adapter, wanted: &mut BTreeMap<u32, User>) -> Result<()> {
        let mut changed = Vec::new();
        for (id, user) in wanted.iter() {
            let known = self.before.index().find(*id).filter(|known| known.group.is_some());
            if let Some(known) =
                known.filter(|known| known.passkeys == user.passkeys && known.incarnation != user.incarnation)
            {
                changed.push((*id, known.incarnation));
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let mut connection = adapter.connect().await?;
        for (id, incarnation) in changed {
            let pin = format!(
                "UPDATE users SET tidings_incarnation = {incarnation} WHERE id = {id} AND tidings_incarnation IS NULL"
            );
            if connection.execute(pin).await? > 0
                && let Some(user) = wanted.get_mut(&id)
            {
                user.incarnation = incarnation;
            }
        }
        Ok(())
    }

    /// Adds the users whom the site has deleted. Nodes hide the peers of a removed user, but not those of an unknown one.
    fn with_removed(&self, mut wanted: BTreeMap<u32, User>) -> BTreeMap<u32, User> {
        for (id, user) in self.pages().flatten() {
            wanted.entry(id).or_insert_with(|| if user.is_removed() { user } else { User::removed() });
        }
        wanted
    }
}

impl Target<Torrents> {
    /// Applies only the return of deleted torrents, which must not be called unregistered while a reread is held.
    fn reinstate(&self, wanted: &BTreeMap<TorrentKey, Torrent>) -> Result<()> {
        let current = self.table.snapshot();
        let mut rows = Vec::new();
        for (hash, _) in current.index().iter().filter(|(_, torrent)| !torrent.exists()) {
            if let Some(torrent) = wanted.get(hash).filter(|torrent| torrent.exists()) {
                rows.push((*hash, torrent.clone()));
            }
        }
        for page in rows.chunks(PAGE_ROWS) {
            self.table.write(Mutation::Put(page.to_vec()), audit())?;
        }
        Ok(())
    }
}

fn is_too_many(missing: usize, rows: usize) -> bool {
    let is_everything = missing > 0 && missing == rows;
    is_everything || missing > TOLERATED_ROWS.max(rows * TOLERATED_PERCENT / 100)
}

/// Syncs at every interval while this node is responsible for that.
pub(crate) async fn run(adapter: Arc<Adapter>) {
    let interval = adapter.config.settings.sync_interval;
    let mut last_error = String::new();
    let mut next = Instant::now();
    loop {
        if !adapter.is_rereader() {
            adapter.set_held_reread(None);
        }
        let is_due = adapter.is_rereader() && Instant::now() >= next;
        let is_requested = !adapter.is_held() && adapter.needs_reread.swap(false, Relaxed);
        if !is_due && !is_requested {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        match sync(&adapter, Removals::Few).await {
            Ok(held) => {
                match swarms::load(&adapter).await {
                    Ok(()) => last_error.clear(),
                    Err(error) => adapter.report("peers", &error, &mut last_error),
                }
                next = Instant::now() + if held.is_some() { interval.min(HELD_INTERVAL) } else { interval };
            }
            Err(error) => {
                adapter.needs_reread.fetch_or(is_requested, Relaxed);
                adapter.report("sync", &error, &mut last_error);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl Adapter {
    /// The writer rereads the database. So does a node that cannot write, because no other may be able to. During a hold, the
    /// tables may be half restored.
    fn is_rereader(&self) -> bool {
        if self.is_held() {
            return !self.private.directory.has_site();
        }
        self.metrics.is_writer.load(Relaxed) || self.write_failure.borrow().is_some()
    }

    fn set_held_reread(&self, held: Option<HeldReread>) {
        if let Some(site) = self.private.site.get() {
            *site.held_reread.lock() = held;
        }
    }
}

/// Rereads the database, and applies it unless it would remove too much. Returns the reason in that case.
pub(crate) async fn sync(adapter: &Adapter, removals: Removals) -> Result<Option<HeldReread>> {
    let directory = &adapter.private.directory;
    let groups = Target::new(&directory.groups);
    let banned_clients = Target::new(&directory.banned_clients);
    let freeleech = Target::new(&directory.freeleech);
    let torrents = Target::new(&directory.torrents);
    let users = Target::new(&directory.users);
    let is_first = !directory.has_site();
    if !is_first {
        sleep(COMMIT_DELAY).await;
    }
    let mut reading = read(adapter).await?;
    users.keep_incarnations(adapter, &mut reading.users).await?;
    if removals == Removals::Restored {
        groups.check_filled(&reading.groups)?;
        users.check_filled(&reading.users)?;
        torrents.check_filled(&reading.torrents)?;
    }

    let apply = move || -> Result<Option<HeldReread>> {
        for (info_hash, torrent) in &mut reading.torrents {
            torrent.succeed(torrents.before.index().get(info_hash));
        }
        // The first reading replaces whatever was added through the admin API.
        if removals == Removals::Few && !is_first {
            let held = groups.check_removals(&reading.groups, |_| true);
            let held = held.or_else(|| users.check_removals(&reading.users, |user| !user.is_removed()));
            let held = held.or_else(|| torrents.check_removals(&reading.torrents, Torrent::exists));
            if held.is_some() {
                torrents.reinstate(&reading.torrents)?;
                return Ok(held);
            }
        }
        // Users come last, so that no passkey works before its group and its torrents are known.
        groups.reconcile(reading.groups)?;
        banned_clients.reconcile(reading.banned_clients)?;
        freeleech.reconcile(reading.freeleech)?;
        torrents.reconcile(reading.torrents)?;
        users.reconcile(users.with_removed(reading.users))?;
        Ok(None)
    };
    let held = run_blocking(apply).await?;
    adapter.set_held_reread(held);
    if is_first {
        let users = directory.users.snapshot().index().by_id.len();
        let torrents = directory.torrents.snapshot().row_count();
        tracing::info!(event = "unit3d_loaded", users, torrents, "loaded the site's users and torrents");
    }
    Ok(held)
}

async fn read(adapter: &Adapter) -> Result<Reading> {
    let mut connection = adapter.connect().await?;
    Ok(Reading {
        groups: select_groups(&mut connection).await?,
        banned_clients: select_banned_clients(&mut connection).await?,
        freeleech: select_freeleech(&mut connection).await?,
        users: select_users(&mut connection, &adapter.config.settings).await?,
        // Last, because the server closes a connection that is idle while these are sorted.
        torrents: select_torrents(&mut connection).await?,
    })
}

async fn select_groups(connection: &mut Connection) -> Result<BTreeMap<u32, Group>> {
    let sql = "SELECT id, slug, download_slots, is_freeleech, is_double_upload FROM `groups`";
    let convert = |row: &Row| {
        let group = SiteGroup {
            id: row.get(0)?,
            slug: row.get(1)?,
            download_slots: row.get(2),
            is_freeleech: row.flag(3),
            is_double_upload: row.flag(4),
        };
        Some((group.id, group.to_row()))
    };
    connection.select(sql, convert).await
}

async fn select_freeleech(connection: &mut Connection) -> Result<BTreeMap<AccountId, ()>> {
    // The two columns are those of `Grant::key`.
    let sql = "SELECT user_id, torrent_id FROM freeleech_tokens UNION SELECT user_id, 0 FROM personal_freeleeches \
               UNION SELECT 0, torrent_id FROM featured_torrents";
    connection.select(sql, |row| Some((AccountId::new(row.get(0)?, row.get(1)?), ()))).await
}

async fn select_users(connection: &mut Connection, settings: &Unit3d) -> Result<BTreeMap<u32, User>> {
    let sql = format!(
        "SELECT id, group_id, passkey, can_download, is_donor, is_lifetime, username, {} FROM users \
         WHERE deleted_at IS NULL",
        connection.incarnation().await?
    );
    let convert = |row: &Row| {
        let user = SiteUser {
            id: row.get(0)?,
            group_id: row.get(1)?,
            passkey: row.get(2)?,
            new_passkey: None,
            can_download: row.flag(3),
            is_donor: row.flag(4),
            is_lifetime: row.flag(5),
        };
        Some((user.id, user.to_row(row.get(6)?, row.get(7)?, settings)?))
    };
    connection.select(sql, convert).await
}

async fn select_torrents(connection: &mut Connection) -> Result<BTreeMap<TorrentKey, Torrent>> {
    let sql = "SELECT id, info_hash, status, free, doubleup, deleted_at IS NOT NULL FROM torrents";
    let convert = |row: &Row| {
        let torrent = SiteTorrent {
            id: row.get(0)?,
            status: row.get(2)?,
            download_factor: download_factor(row.count(3)),
            upload_factor: upload_factor(row.flag(4)),
        };
        let info_hash = TorrentKey::new(row.bytes(1).try_into().ok()?);
        let mut torrent = torrent.to_row(&info_hash);
        if row.flag(5) {
            torrent.status = TorrentStatus::Removed;
        }
        Some((info_hash, torrent))
    };
    let all = connection.select(sql, convert).await?;
    Ok(run_blocking(|| served_torrents(all)).await)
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
            let reread = async {
                let wanted = select_banned_clients(&mut adapter.connect().await?).await?;
                run_blocking(move || target.reconcile(wanted)).await
            };
            if let Err(error) = reread.await {
                adapter.report("banned clients", &error, &mut last_error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings_accounting::Factors;

    use super::*;

    #[test]
    fn reread_may_remove_a_tenth_but_never_everything() {
        for (missing, rows, is_held) in [
            (0, 0, false),
            (1, 1, true),
            (8, 9, false),
            (9, 9, true),
            (10, 20, false),
            (11, 20, true),
            (10_000, 100_000, false),
            (10_001, 100_000, true),
        ] {
            assert_eq!(is_too_many(missing, rows), is_held, "{missing} of {rows}");
        }
    }

    #[test]
    fn info_hash_is_deleted_only_if_all_its_torrents_are() {
        use TorrentStatus::{Approved, Pending, Removed};
        use tidings_private::directory::Restrictions;
        for (statuses, served_id) in [
            ([Approved, Approved], 1),
            ([Pending, Approved], 2),
            ([Removed, Approved], 2),
            ([Removed, Pending], 2),
            ([Removed, Removed], 1),
        ] {
            let key = TorrentKey::new([7; 20]);
            let row = |(id, status)| {
                (
                    key,
                    Torrent {
                        id,
                        status,
                        factors: Factors::default(),
                        revision: 0,
                        removals: Restrictions::default(),
                        generation: 0,
                    },
                )
            };
            let served = served_torrents((1..).zip(statuses).map(row).collect());
            assert_eq!(served[&key].id, served_id, "{statuses:?}");
        }
    }
}
