//! The metadata RPC service: nodes broadcast table digests, and pull from any node whose digest differs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Link, LinkError, Links, ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::change::{Version, VersionVector};
use super::table::{ChangePage, Replica, RowPage};
use super::{Metadata, MetadataError};
use crate::workers::{Workers, run_blocking};

/// Interval between digests while nothing changes. Bounds the delay before catch-up after a network partition.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);
/// Coalesces the digests of a burst of writes.
const MIN_DIGEST_INTERVAL: Duration = Duration::from_millis(10);
/// Time that a node may take to serve a request, not counting the transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a full page at 9 kB/s. A dead connection or a stalled disk fails the request much sooner.
const PAGE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_PAGE_RETRIES: usize = 5;
const PAGE_RETRY_DELAY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Mismatches of a table beyond this are dropped, and detected again with the next digest.
const MAX_PENDING_SYNCS: usize = 1024;

/// A request to the metadata service.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum MetadataRequest {
    /// The sender's digest of each table. The receiver ignores unknown tables, so an upgrade can add some.
    Digests(BTreeMap<String, u64>),
    /// Reads the changes above `after` that `seen` does not cover.
    Changes { table: String, seen: VersionVector, after: Option<Version> },
    /// Reads the live rows above the encoded key `after`.
    Rows { table: String, after: Option<ByteBuf> },
}

/// The reply to a [`MetadataRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum MetadataReply {
    Done,
    Changes(ChangePage),
    Rows(RowPage),
}

impl Request for MetadataRequest {
    const SERVICE: ServiceId = ServiceId(3);
    type Reply = MetadataReply;

    fn size_hint(&self) -> usize {
        if matches!(self, Self::Digests(_)) { 0 } else { 100_000 }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("unexpected reply")]
    UnexpectedReply,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// Serves the local tables to other nodes and keeps them in sync.
#[derive(Clone)]
pub struct MetadataService {
    metadata: Arc<Metadata>,
    /// One queue and worker per table, so that a large import does not delay changes to the other tables.
    queues: Arc<BTreeMap<&'static str, SyncQueue>>,
}

#[derive(Default)]
struct SyncQueue {
    /// Remote nodes with a digest mismatch, without duplicates.
    nodes: Mutex<VecDeque<NodeId>>,
    ready: Notify,
    /// The table has been equal to, or pulled from, another node's since startup.
    has_synced: AtomicBool,
    /// Like `has_synced`, but not counting nodes that had nothing either.
    has_loaded: AtomicBool,
    is_pulling: AtomicBool,
}

impl MetadataService {
    /// Starts the synchronization workers. The caller must register the returned service.
    pub fn start(metadata: Arc<Metadata>, links: &Arc<Links>, workers: &Workers) -> Self {
        let queues = Arc::new(metadata.tables.keys().map(|name| (*name, SyncQueue::default())).collect());
        let service = Self { metadata, queues };
        let state = (service.clone(), links.clone());
        workers.spawn("metadata-digests", state.clone(), |(service, links)| service.broadcast_digests(links));
        for &table in service.queues.keys() {
            let name = format!("metadata-sync/{table}");
            workers.spawn(&name, state.clone(), move |(service, links)| service.sync_pending(table, links));
        }
        service
    }

    /// Whether every table has been brought up to date with another node since startup.
    pub fn has_synced(&self) -> bool {
        self.queues.values().all(|queue| queue.has_synced.load(Relaxed))
    }

    /// Whether a table whose name `matters` is being pulled for the first time since startup.
    pub(crate) fn is_loading(&self, matters: impl Fn(&str) -> bool) -> bool {
        let mut queues = self.queues.iter().filter(|(table, _)| matters(table));
        queues.any(|(_, queue)| queue.is_pulling.load(Relaxed) && !queue.has_loaded.load(Relaxed))
    }

    fn mark_synced(&self, table: &str) {
        let queue = &self.queues[table];
        queue.has_synced.store(true, Relaxed);
        if !queue.has_loaded.load(Relaxed) {
            queue.has_loaded.store(self.metadata.tables[table].state().0 != VersionVector::default(), Relaxed);
        }
    }

    async fn broadcast_digests(self, links: Arc<Links>) {
        loop {
            let digests = self.metadata.tables.iter().map(|(name, table)| ((*name).to_owned(), table.digest()));
            let request = MetadataRequest::Digests(digests.collect());
            links.all().iter().for_each(|link| link.notify(Class::Bulk, &request, link.timeout(REQUEST_TIMEOUT)));
            sleep(MIN_DIGEST_INTERVAL).await;
            let _ = timeout(DIGEST_INTERVAL - MIN_DIGEST_INTERVAL, self.metadata.shared.changed.notified()).await;
        }
    }

    async fn sync_pending(self, table: &'static str, links: Arc<Links>) {
        let queue = &self.queues[table];
        let mut next_warning = Duration::ZERO;
        loop {
            let Some(node) = queue.nodes.lock().pop_front() else {
                queue.ready.notified().await;
                continue;
            };
            let Some(link) = links.link(&node) else { continue };
            queue.is_pulling.store(true, Relaxed);
            let result = sync_table(table, &self.metadata.tables[table], &*link).await;
            queue.is_pulling.store(false, Relaxed);
            let Err(error) = result else {
                self.mark_synced(table);
                continue;
            };
            let now = self.metadata.shared.clock.uptime();
            // Links report their own failures. Any other error leaves the table stale until an operator acts.
            if matches!(error, SyncError::Link(_)) || now < next_warning {
                tracing::debug!(event = "metadata_sync_failed", %node, table, %error, "cannot sync table");
            } else {
                next_warning = now + WARNING_INTERVAL;
                tracing::warn!(event = "metadata_sync_failed", %node, table, %error, "cannot sync table");
            }
        }
    }

    fn compare_digests(&self, from: &NodeId, digests: &BTreeMap<String, u64>) {
        for (name, queue) in self.queues.iter() {
            let differs = digests.get(*name).is_some_and(|digest| *digest != self.metadata.tables[name].digest());
            if !differs {
                self.mark_synced(name);
            }
            let mut nodes = queue.nodes.lock();
            if differs && nodes.len() < MAX_PENDING_SYNCS && !nodes.contains(from) {
                nodes.push_back(from.clone());
                queue.ready.notify_one();
            }
        }
    }
}

impl Service for MetadataService {
    type Request = MetadataRequest;

    fn handle(&self, from: &NodeId, request: MetadataRequest, reply: ReplyTo<MetadataReply>) {
        if let MetadataRequest::Digests(digests) = &request {
            self.compare_digests(from, digests);
            return reply.send(&MetadataReply::Done, true);
        }
        let metadata = self.metadata.clone();
        let page = tokio::task::spawn_blocking(move || read(&metadata, &request));
        tokio::spawn(async move {
            match timeout(REQUEST_TIMEOUT, page).await {
                Ok(Ok(Ok(page))) => reply.send(&page, true),
                Ok(Ok(Err(MetadataError::Malformed))) => reply.reject(RejectReason::Malformed),
                _ => reply.reject(RejectReason::Overloaded),
            }
        });
    }
}

/// Serves a read request. Blocks on disk I/O.
pub(super) fn read(metadata: &Metadata, request: &MetadataRequest) -> Result<MetadataReply, MetadataError> {
    let find = |table: &str| metadata.tables.get(table).ok_or(MetadataError::Malformed);
    match request {
        MetadataRequest::Digests(_) => Ok(MetadataReply::Done),
        MetadataRequest::Changes { table, seen, after } => {
            find(table)?.read_changes(seen, *after).map(MetadataReply::Changes)
        }
        MetadataRequest::Rows { table, after } => find(table)?.read_rows(after.as_ref()).map(MetadataReply::Rows),
    }
}

/// One incarnation of a remote node.
pub(super) trait Remote {
    async fn request(&self, request: MetadataRequest) -> Result<MetadataReply, SyncError>;
}

impl Remote for Link {
    async fn request(&self, request: MetadataRequest) -> Result<MetadataReply, SyncError> {
        // An abandoned transfer starts over, so every page after the first is worth retrying.
        if let MetadataRequest::Changes { after: Some(_), .. } | MetadataRequest::Rows { after: Some(_), .. } = request
        {
            for _ in 0..MAX_PAGE_RETRIES {
                if let Ok(reply) = self.call(Class::Bulk, &request, PAGE_TIMEOUT).await {
                    return Ok(reply);
                }
                sleep(PAGE_RETRY_DELAY).await;
            }
        }
        Ok(self.call(Class::Bulk, &request, PAGE_TIMEOUT).await?)
    }
}

/// Brings the local replica up to date with a remote one.
pub(super) async fn sync_table(name: &str, local: &Arc<dyn Replica>, remote: &impl Remote) -> Result<(), SyncError> {
    let (remote_seen, remote_checksum) = pull(name, local, remote).await?;
    let (seen, checksum) = local.state();
    if seen != remote_seen || checksum == remote_checksum {
        return Ok(());
    }
    // Same history but different rows: one side has missed tombstones that no longer exist.
    let stale = find_stale(name, local, remote).await?;
    if !stale.is_empty() {
        // A row that was overwritten during the comparison must get its new value before it loses the old one.
        pull(name, local, remote).await?;
        let (local, rows) = (local.clone(), stale.len());
        run_blocking(move || local.purge(&stale, &seen)).await?;
        tracing::info!(event = "metadata_repaired", table = name, rows, "reconciled rows after missed deletions");
    }
    Ok(())
}

/// Merges all missing changes. Returns the latest remote version vector and checksum.
async fn pull(name: &str, local: &Arc<dyn Replica>, remote: &impl Remote) -> Result<(VersionVector, u64), SyncError> {
    let (mut after, mut first_seen) = (None, None);
    loop {
        let request = MetadataRequest::Changes { table: name.to_owned(), seen: local.state().0, after };
        let ChangePage { changes, next, seen, checksum } = match remote.request(request).await? {
            MetadataReply::Changes(page) if page.next.is_none() || page.next > after => page,
            _ => return Err(SyncError::UnexpectedReply),
        };
        // The vector advances only with the last page, because a compacted change may be superseded by one on a later
        // page. It advances only to the vector of the first page, because later arrivals may be behind the cursor.
        let first_seen = first_seen.get_or_insert_with(|| seen.clone());
        let covered = if next.is_none() { first_seen.clone() } else { VersionVector::default() };
        let local = local.clone();
        run_blocking(move || local.merge(&changes, &covered)).await?;
        if next.is_none() {
            return Ok((seen, checksum));
        }
        after = next;
    }
}

/// Compares all rows. Returns the encoded keys of the local rows that the remote replica lacks.
async fn find_stale(name: &str, local: &Arc<dyn Replica>, remote: &impl Remote) -> Result<Vec<ByteBuf>, SyncError> {
    let (mut after, mut stale) = (None, Vec::new());
    loop {
        let request = MetadataRequest::Rows { table: name.to_owned(), after: after.clone() };
        let MetadataReply::Rows(page) = remote.request(request).await? else { return Err(SyncError::UnexpectedReply) };
        let (local, start) = (local.clone(), std::mem::replace(&mut after, page.next.clone()));
        stale.extend(run_blocking(move || local.find_stale(start.as_ref(), &page)).await?);
        if after.is_none() {
            return Ok(stale);
        }
    }
}
