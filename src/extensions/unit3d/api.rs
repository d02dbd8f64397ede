//! The API that the site calls below `/announce/KEY/`. It treats every status but 200 as a failure.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Value, json};
use tidings_accounting::AccountId;
use tidings_common::task::run_blocking;
use tidings_private::SiteRequest;
use tidings_private::directory::{Grant, Torrent, TorrentKey, User};
use tidings_protocol::InfoHash;
use tidings_tracker::metadata::{Audit, Index, MetadataError, Mutation, Schema, Table};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::model::{SiteGroup, SiteTorrent, SiteUser, precedence};
use crate::sync::{self, Removals};
use crate::writer::{Reconciled, Request};
use crate::{Adapter, database, swarms};

/// Time after which a request to reconcile is answered, although the work goes on.
const RECONCILE_WAIT: Duration = Duration::from_secs(45);

#[derive(Debug, thiserror::Error)]
enum ApiError {
    /// serde's message is omitted, because it may quote a passkey.
    #[error("the body lacks a field or has a malformed one")]
    Malformed,
    #[error("not found")]
    NotFound,
    #[error("this tracker has no .env to reload; change the factors of all nodes with `tidings private factors`")]
    NoReload,
    #[error("the user is not in the database; the next reread adds them")]
    UnknownUser,
    #[error("still reconciling; `tidings status` reports credit_held until that has succeeded")]
    Reconciling,
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Database(#[from] database::Error),
    #[error(transparent)]
    Directory(#[from] MetadataError),
}

/// A change that the site reports.
enum Change {
    PutTorrent(TorrentKey, SiteTorrent),
    DeleteTorrent(TorrentKey, u32),
    PutUser(SiteUser),
    DeleteUser(u32),
    PutGroup(SiteGroup),
    DeleteGroup(u32),
    PutFreeleech(AccountId),
    DeleteFreeleech(AccountId),
    /// The site sends a client's name instead of its prefix, so the table must be reread.
    BannedClients,
}

/// The fields by which the bodies identify their subjects.
#[derive(Deserialize)]
struct Keys {
    id: Option<u32>,
    user_id: Option<u32>,
    torrent_id: Option<u32>,
    info_hash: Option<String>,
    #[serde(default)]
    is_deleted: bool,
}

pub(crate) fn audit() -> Audit {
    Audit { author: "UNIT3D".into(), reason: String::new() }
}

fn parse(resource: &str, is_put: bool, body: &[u8]) -> Result<Change, ApiError> {
    fn json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ApiError> {
        serde_json::from_slice(body).map_err(|_| ApiError::Malformed)
    }
    let keys: Keys = json(body)?;
    // Zero is a wildcard in the freeleech table.
    let required = |id: Option<u32>| id.filter(|id| *id > 0).ok_or(ApiError::Malformed);
    let hash = || keys.info_hash.as_ref().and_then(|it| it.parse::<InfoHash>().ok()).ok_or(ApiError::Malformed);
    let change = if is_put { Change::PutFreeleech } else { Change::DeleteFreeleech };
    let freeleech = |grant: Grant| change(grant.key());
    Ok(match resource {
        "torrents" if is_put && !keys.is_deleted => {
            required(keys.id)?;
            Change::PutTorrent(hash()?.0.into(), json(body)?)
        }
        "torrents" => Change::DeleteTorrent(hash()?.0.into(), required(keys.id)?),
        "users" if is_put => {
            required(keys.id)?;
            Change::PutUser(json(body)?)
        }
        "users" => Change::DeleteUser(required(keys.id)?),
        "groups" if is_put => Change::PutGroup(json(body)?),
        "groups" => Change::DeleteGroup(required(keys.id)?),
        "freeleech-tokens" => {
            freeleech(Grant::Token { user: required(keys.user_id)?, torrent: required(keys.torrent_id)? })
        }
        "personal-freeleech" => freeleech(Grant::Personal(required(keys.user_id)?)),
        "featured-torrents" => freeleech(Grant::Featured(required(keys.torrent_id)?)),
        "blacklisted-agents" => Change::BannedClients,
        _ => return Err(ApiError::NotFound),
    })
}

/// Parses arbitrary input as each request body. Not part of the API.
pub fn fuzz(body: &[u8]) {
    for resource in ["torrents", "users", "groups", "freeleech-tokens", "personal-freeleech", "featured-torrents"] {
        for change in [true, false].map(|is_put| parse(resource, is_put, body)) {
            if let Ok(Change::PutFreeleech(id) | Change::DeleteFreeleech(id)) = change {
                assert_ne!(id, AccountId::default());
            }
        }
    }
}

/// Handles a request on `runtime`, so that a change is completed even if the site disconnects.
pub(crate) fn spawn(
    runtime: &Handle,
    adapter: Option<Arc<Adapter>>,
    request: SiteRequest,
) -> BoxFuture<'static, (StatusCode, String)> {
    let task = adapter.map(|adapter| runtime.spawn(adapter.handle(request)));
    Box::pin(async move {
        let error = |status, message: String| (status, json!({ "error": message }).to_string());
        let result = match task {
            Some(task) => task.await.unwrap_or(Err(ApiError::Stopping)),
            None => Err(ApiError::Stopping),
        };
        match result {
            Ok(body) => (StatusCode::OK, body.to_string()),
            Err(it @ ApiError::Malformed) => error(StatusCode::BAD_REQUEST, it.to_string()),
            Err(it @ ApiError::NotFound) => error(StatusCode::NOT_FOUND, it.to_string()),
            Err(it @ ApiError::NoReload) => error(StatusCode::NOT_IMPLEMENTED, it.to_string()),
            Err(it @ ApiError::Reconciling) => (StatusCode::ACCEPTED, json!({ "status": it.to_string() }).to_string()),
            Err(it) => error(StatusCode::SERVICE_UNAVAILABLE, it.to_string()),
        }
    })
}

impl Adapter {
    async fn handle(self: Arc<Self>, SiteRequest { method, path, body }: SiteRequest) -> Result<Value, ApiError> {
        let (resource, id) = path.split_once('/').map_or((&*path, None), |(resource, id)| (resource, Some(id)));
        match (method.as_str(), resource, id) {
            ("GET", "stats", None) => Ok(self.rates.lock().to_json()),
            ("GET", "torrents" | "users", Some(id)) => {
                let id = id.parse().map_err(|_| ApiError::NotFound)?;
                let _slot = self.requests.acquire().await;
                let mut connection = self.connect().await?;
                let report = if resource == "users" { connection.user(id).await } else { connection.torrent(id).await };
                report?.ok_or(ApiError::NotFound)
            }
            ("POST", "config", Some("reload")) => Err(ApiError::NoReload),
            // Not part of UNIT3D's interface: an operator releases a held reread, or loads the peers of another tracker.
            ("POST", "reread", None) => {
                let _slot = self.requests.acquire().await;
                sync::sync(&self, Removals::Any).await?;
                swarms::load(&self).await?;
                Ok(json!({}))
            }
            // Nor is this: an operator ends a hold.
            ("POST", "reconcile", None) => match timeout(RECONCILE_WAIT, tokio::spawn(self.reconcile_once())).await {
                Ok(Ok(reconciled)) => Ok(json!(reconciled?)),
                Ok(Err(_)) => Err(ApiError::Stopping),
                Err(_) => Err(ApiError::Reconciling),
            },
            ("PUT" | "DELETE", _, None) => {
                let change = parse(resource, method == "PUT", &body)?;
                self.apply(change).await.map(|()| json!({}))
            }
            _ => Err(ApiError::NotFound),
        }
    }

    /// Reconciles, unless this node is already doing so.
    async fn reconcile_once(self: Arc<Self>) -> Result<Reconciled, ApiError> {
        let writer = self.reconcile.try_lock().map_err(|_| ApiError::Reconciling)?;
        let result = self.reconcile(&writer).await;
        if let Err(error) = &result {
            tracing::warn!(event = "unit3d_reconcile_failed", %error, "cannot reconcile the UNIT3D database");
        }
        result
    }

    async fn reconcile(&self, writer: &mpsc::Sender<Request>) -> Result<Reconciled, ApiError> {
        self.connect().await?.add_columns().await?;
        sync::sync(self, Removals::Restored).await?;
        let (request, reply) = oneshot::channel();
        writer.send(request).await.map_err(|_| ApiError::Stopping)?;
        let reconciled = reply.await.map_err(|_| ApiError::Stopping)??;
        swarms::load(self).await?;
        Ok(reconciled)
    }

    /// Returns the row for a user. The site sends neither the name nor what would tell two users with one ID apart.
    async fn identify(&self, user: &SiteUser) -> Result<User, ApiError> {
        let known =
            self.private.directory.users.snapshot().index().find(user.id).filter(|known| user.is(known)).cloned();
        let (name, incarnation) = match known {
            Some(known) => (known.name, known.incarnation),
            None => self.look_up(user.id).await.inspect_err(|_| self.needs_reread.store(true, Relaxed))?,
        };
        user.to_row(name, incarnation, &self.config.settings).ok_or(ApiError::Malformed)
    }

    /// Reads a user's name and incarnation.
    async fn look_up(&self, id: u32) -> Result<(String, u32), ApiError> {
        let _slot = self.requests.acquire().await;
        let mut connection = self.connect().await?;
        let sql = format!("SELECT username, {} FROM users WHERE id = {id}", connection.incarnation().await?);
        // The site may be calling from the transaction that adds the user.
        connection.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").await?;
        connection.select_one(sql, |row| row.get(0).zip(row.get(1))).await?.ok_or(ApiError::UnknownUser)
    }

    async fn apply(&self, change: Change) -> Result<(), ApiError> {
        let directory = &self.private.directory;
        let torrent = |hash: &TorrentKey| directory.torrents.snapshot().index().get(hash).cloned();
        match change {
            Change::PutTorrent(hash, new) => {
                let mut new = new.to_row(&hash);
                new.succeed(torrent(&hash).as_ref());
                let keeps = |old: &_| precedence(old) < precedence(&new);
                let served = torrent(&hash).filter(|old| old.id != new.id).filter(keeps).unwrap_or(new);
                write(&directory.torrents, Mutation::Put(vec![(hash, served)])).await
            }
            Change::DeleteTorrent(hash, number) => {
                // Only a reread marks it as deleted, because another torrent may have the same info hash.
                let id = Torrent::site_id(number, &hash);
                let is_served = torrent(&hash).is_some_and(|served| served.exists() && served.id == id);
                write(&directory.torrents, Mutation::Delete(is_served.then_some(hash).into_iter().collect())).await
            }
            Change::PutUser(user) => {
                let row = self.identify(&user).await?;
                write(&directory.users, Mutation::Put(vec![(user.id, row)])).await
            }
            Change::DeleteUser(id) => {
                // Nodes hide the peers of a removed user, but not those of an unknown one.
                let row = directory.users.snapshot().index().find(id).map(|_| (id, User::removed()));
                write(&directory.users, Mutation::Put(row.into_iter().collect())).await
            }
            Change::PutGroup(group) => write(&directory.groups, Mutation::Put(vec![(group.id, group.to_row())])).await,
            Change::DeleteGroup(id) => write(&directory.groups, Mutation::Delete(vec![id])).await,
            Change::PutFreeleech(id) => write(&directory.freeleech, Mutation::Put(vec![(id, ())])).await,
            Change::DeleteFreeleech(id) => write(&directory.freeleech, Mutation::Delete(vec![id])).await,
            Change::BannedClients => {
                self.banned_clients_changed.notify_one();
                Ok(())
            }
        }
    }
}

async fn write<S: Schema>(table: &Arc<Table<S>>, mutation: Mutation<S>) -> Result<(), ApiError> {
    let table = table.clone();
    run_blocking(move || table.write(mutation, audit())).await?;
    Ok(())
}
