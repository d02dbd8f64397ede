//! The metadata RPC service: nodes broadcast table digests, and pull from any node whose digest differs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Link, LinkError, Links, ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tidings_common::clock::Uptime;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::change::{Version, VersionVector};
use super::table::{ChangePage, Replica, Scope};
use super::{Metadata, MetadataError};
use crate::workers::Workers;

/// Interval between rounds of digests while nothing changes. Bounds the delay before catch-up after a reconnect. A node
/// that stays connected gets the same digests only in every other round.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a node that lacks the tables and has heard from no other, because its clients are waiting.
const FIRST_DIGEST_INTERVAL: Duration = Duration::from_millis(100);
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
/// Listed among the digests by a node whose tables are complete. No table has this name.
const COMPLETE: &str = "";
/// A node without digests for this long is silent.
const SILENCE: Duration = Duration::from_secs(5);
/// Time for which a table may differ from another node's without being pulled successfully.
const TOLERATED_DIFFERENCE: Duration = Duration::from_secs(15);

/// A request to the metadata service.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum MetadataRequest {
    /// The sender's digest of each table. The receiver ignores unknown tables, so an upgrade can add some.
    Digests(BTreeMap<String, u64>),
    /// Reads the changes above `after` that `seen` does not cover.
    Changes { table: String, seen: VersionVector, after: Option<Version> },
    /// Reads all changes above `after`, even from a damaged table.
    AllChanges { table: String, after: Option<Version> },
}

/// The reply to a [`MetadataRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum MetadataReply {
    Done,
    Changes(ChangePage),
    /// The table is damaged, so it is no source.
    Damaged,
}

impl Request for MetadataRequest {
    const SERVICE: ServiceId = ServiceId::METADATA;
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
    #[error("one copy is damaged, and the other cannot repair it")]
    Damaged,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// Serves the local tables to other nodes and keeps them in sync.
#[derive(Clone)]
pub struct MetadataService {
    metadata: Arc<Metadata>,
    /// One queue and worker per table, so that a large import does not delay changes to the other tables.
    queues: Arc<BTreeMap<&'static str, SyncQueue>>,
    remotes: Arc<Mutex<BTreeMap<NodeId, RemoteState>>>,
}

/// What this node knows about the tables of another. All times are uptimes.
#[derive(Default)]
struct RemoteState {
    heard_at: Uptime,
    is_complete: bool,
    /// Its latest digest of each table.
    digests: BTreeMap<String, u64>,
    /// When its digests last matched all local ones.
    equal_at: Option<Uptime>,
    /// The tables that have been equal to, or pulled from, this node's since the last silence.
    synced: BTreeSet<&'static str>,
    /// For each table, the time of the first difference that has been neither pulled nor resolved.
    behind_since: BTreeMap<&'static str, Uptime>,
}

/// How the tables of this node compare with those of another that is sending its digests.
#[derive(Clone, Debug)]
pub struct TableAgreement {
    pub node: NodeId,
    /// Whether the other node's tables are [complete](Metadata::is_complete).
    pub is_complete: bool,
    /// The uptime at which all tables were last equal.
    pub equal_at: Option<Uptime>,
    /// Whether this node has fetched every table since it came into contact with the other.
    pub has_synced: bool,
    /// A table whose difference has lasted longer than a pull should take.
    pub diverged: Option<&'static str>,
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
    /// The link of the running pull, and the bytes of bulk traffic that it had received before.
    pull: Mutex<Option<(Arc<Link>, u64)>>,
    /// Like `has_synced`, but counting only complete nodes.
    is_complete: AtomicBool,
}

impl SyncQueue {
    fn is_pulling(&self) -> bool {
        self.pull.lock().is_some()
    }

    fn push(&self, node: &NodeId) {
        let mut nodes = self.nodes.lock();
        if nodes.len() < MAX_PENDING_SYNCS && !nodes.contains(node) {
            nodes.push_back(node.clone());
            self.ready.notify_one();
        }
    }
}

impl MetadataService {
    /// Starts the synchronization workers. The caller must register the returned service.
    pub fn start(metadata: Arc<Metadata>, links: &Arc<Links>, workers: &Workers) -> Self {
        let queues = Arc::new(metadata.tables.keys().map(|name| (*name, SyncQueue::default())).collect());
        let service = Self { metadata, queues, remotes: Arc::default() };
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
    pub fn is_loading(&self, matters: impl Fn(&str) -> bool) -> bool {
        let mut queues = self.queues.iter().filter(|(table, _)| matters(table));
        queues.any(|(_, queue)| queue.is_pulling() && !queue.has_loaded.load(Relaxed))
    }

    /// Whether the first pull of a table since startup has found more than a page of changes, and is still going on.
    pub(crate) fn is_catching_up(&self) -> bool {
        let mut first_pulls = self.queues.iter().filter(|(_, it)| it.is_pulling() && !it.has_synced.load(Relaxed));
        first_pulls.any(|(table, _)| self.metadata.tables[table].is_partial())
    }

    /// Returns the bytes that have arrived since the start of the longest running pull. They include the other bulk
    /// traffic on its link, behind which its pages have to wait.
    pub(crate) fn received_bytes(&self) -> u64 {
        let pulls = self.queues.values().filter_map(|queue| queue.pull.lock().clone());
        pulls.map(|(link, before)| link.status().bulk.bytes_in - before).max().unwrap_or(0)
    }

    /// Pulls the tables that are not complete yet from the connected nodes that send no digests. A firewall may keep
    /// those from connecting to this node, while it can connect to them.
    pub(crate) fn pull_from_silent_nodes(&self, links: &Links) {
        let mut silent = links.all();
        silent.retain(|link| link.is_connected(Class::Bulk) && !self.remotes.lock().contains_key(&link.target().id));
        // The order must be the same in every run of a simulation.
        silent.sort_by(|a, b| a.target().id.cmp(&b.target().id));
        for queue in self.queues.values().filter(|queue| !queue.is_complete.load(Relaxed) && !queue.is_pulling()) {
            for link in &silent {
                queue.push(&link.target().id);
            }
        }
    }

    /// Whether this node has fetched every table of `node`, and still gets its digests.
    pub(crate) fn has_copied(&self, node: &NodeId) -> bool {
        self.agreements().iter().any(|agreement| agreement.node == *node && agreement.has_synced)
    }

    /// Whether the latest digests of `node` equal this one's, for all tables whose name `matters`.
    pub(crate) fn agrees_with(&self, node: &NodeId, matters: impl Fn(&str) -> bool) -> bool {
        let Some(digests) = self.remotes.lock().get(node).map(|remote| remote.digests.clone()) else { return false };
        self.metadata.tables.iter().all(|(name, table)| !matters(name) || digests.get(*name) == Some(&table.digest()))
    }

    /// Whether all `expected` nodes are sending their digests, and every node's digest of `table` equals this one's.
    pub fn is_current(&self, table: &str, mut expected: impl Iterator<Item = NodeId>) -> bool {
        let now = self.metadata.shared.clock.uptime();
        let own = self.metadata.tables[table].digest();
        let mut remotes = self.remotes.lock();
        remotes.retain(|_, remote| now.duration_since(remote.heard_at) < SILENCE);
        expected.all(|node| remotes.contains_key(&node))
            && remotes.values().all(|remote| remote.digests.get(table) == Some(&own))
    }

    /// Returns the comparison with each node that is sending its digests.
    pub fn agreements(&self) -> Vec<TableAgreement> {
        let now = self.metadata.shared.clock.uptime();
        let mut remotes = self.remotes.lock();
        remotes.retain(|_, remote| now.duration_since(remote.heard_at) < SILENCE);
        let describe = |(node, remote): (&NodeId, &RemoteState)| {
            let mut behind = remote.behind_since.iter();
            let diverged = behind.find(|(_, since)| now.duration_since(**since) >= TOLERATED_DIFFERENCE);
            TableAgreement {
                node: node.clone(),
                is_complete: remote.is_complete,
                equal_at: remote.equal_at,
                has_synced: remote.synced.len() == self.queues.len(),
                diverged: diverged.map(|(table, _)| *table),
            }
        };
        remotes.iter().map(describe).collect()
    }

    /// Whether every table has been brought up to date with a complete node since startup.
    pub fn has_copied_all(&self) -> bool {
        self.queues.values().all(|queue| queue.is_complete.load(Relaxed))
    }

    fn mark_synced(&self, table: &'static str, node: &NodeId, is_source_complete: bool) {
        if let Some(remote) = self.remotes.lock().get_mut(node) {
            remote.synced.insert(table);
            remote.behind_since.remove(table);
        }
        let queue = &self.queues[table];
        queue.is_complete.fetch_or(is_source_complete, Relaxed);
        queue.has_synced.store(true, Relaxed);
        if !queue.has_loaded.load(Relaxed) {
            queue.has_loaded.store(self.metadata.tables[table].state().0 != VersionVector::default(), Relaxed);
        }
    }

    async fn broadcast_digests(self, links: Arc<Links>) {
        // What the last round has sent, by node and incarnation.
        let mut sent = BTreeMap::new();
        loop {
            // Read first, so that the digests are those of the complete tables.
            let mark = self.metadata.is_complete().then(|| (COMPLETE.to_owned(), 0));
            let digests = self.metadata.tables.iter().map(|(name, table)| ((*name).to_owned(), table.digest()));
            let request = MetadataRequest::Digests(digests.chain(mark).collect());
            let mut all = links.all();
            // The order must be the same in every run of a simulation.
            all.sort_by(|a, b| a.target().id.cmp(&b.target().id));
            let sent_before = std::mem::take(&mut sent);
            for link in all.iter().filter(|link| link.is_connected(Class::Bulk)) {
                let recipient = (link.target().id.clone(), link.target().incarnation);
                if sent_before.get(&recipient) != Some(&request) {
                    link.notify(Class::Bulk, &request, link.timeout(REQUEST_TIMEOUT));
                    // A node that has just started rejects digests until it sends its own.
                    let heard_at = self.remotes.lock().get(&link.target().id).map(|remote| remote.heard_at);
                    if heard_at.is_some_and(|at| self.metadata.shared.clock.uptime() < at + SILENCE / 2) {
                        sent.insert(recipient, request.clone());
                    }
                }
            }
            let shared = &self.metadata.shared;
            let earliest = Instant::now() + MIN_DIGEST_INTERVAL;
            let is_waiting = !self.metadata.is_complete() && self.remotes.lock().is_empty();
            let interval = if is_waiting { FIRST_DIGEST_INTERVAL } else { DIGEST_INTERVAL };
            let _ = timeout(shared.clock.until_tick(interval), shared.changed.notified()).await;
            sleep_until(earliest).await;
        }
    }

    async fn sync_pending(self, table: &'static str, links: Arc<Links>) {
        let queue = &self.queues[table];
        let mut next_warning = Uptime::ZERO;
        // An attempt that fails because of damage can cost a whole table, and fails again until either side changes.
        let mut futile = BTreeMap::new();
        loop {
            let Some(node) = queue.nodes.lock().pop_front() else {
                queue.ready.notified().await;
                continue;
            };
            let Some(link) = links.link(&node) else { continue };
            let remote =
                self.remotes.lock().get(&node).map(|remote| (remote.digests.get(table).copied(), remote.is_complete));
            let attempt = (self.metadata.tables[table].digest(), remote);
            if futile.get(&node) == Some(&attempt) {
                continue;
            }
            *queue.pull.lock() = Some((link.clone(), link.status().bulk.bytes_in));
            let result = sync_table(table, &self.metadata.tables[table], &*link).await;
            *queue.pull.lock() = None;
            let error = match result {
                Ok(is_source_complete) => {
                    futile.remove(&node);
                    self.mark_synced(table, &node, is_source_complete);
                    continue;
                }
                Err(SyncError::Damaged) => {
                    futile.insert(node, attempt);
                    continue;
                }
                Err(error) => error,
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
        let now = self.metadata.shared.clock.uptime();
        let differs =
            |name: &str| digests.get(name).is_some_and(|digest| *digest != self.metadata.tables[name].digest());
        let differing: Vec<&'static str> = self.queues.keys().copied().filter(|name| differs(name)).collect();
        {
            let mut remotes = self.remotes.lock();
            remotes.retain(|_, remote| now.duration_since(remote.heard_at) < SILENCE);
            let remote = remotes.entry(from.clone()).or_default();
            remote.heard_at = now;
            // A node that has just started is waiting for this one's digests.
            if !digests.contains_key(COMPLETE) && (remote.is_complete || remote.digests.is_empty()) {
                self.metadata.shared.changed.notify_one();
            }
            remote.digests.clone_from(digests);
            remote.is_complete = digests.contains_key(COMPLETE);
            if differing.is_empty() {
                remote.equal_at = Some(now);
            }
            for name in &differing {
                remote.behind_since.entry(name).or_insert(now);
            }
        }
        for (name, queue) in self.queues.iter() {
            if differing.contains(name) {
                queue.push(from);
            } else {
                self.mark_synced(name, from, digests.contains_key(COMPLETE));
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
        tokio::spawn(async move {
            let volume = metadata.volume().clone();
            match timeout(REQUEST_TIMEOUT, volume.run(move || read(&metadata, &request))).await {
                Ok(Ok(page)) => reply.send(&page, true),
                Ok(Err(MetadataError::Malformed)) => reply.reject(RejectReason::Malformed),
                _ => reply.reject(RejectReason::Overloaded),
            }
        });
    }
}

/// Serves a read request. Blocks on disk I/O.
pub(super) fn read(metadata: &Metadata, request: &MetadataRequest) -> Result<MetadataReply, MetadataError> {
    let find = |table: &str| metadata.tables.get(table).ok_or(MetadataError::Malformed);
    let is_complete = metadata.is_complete();
    let page = match request {
        MetadataRequest::Digests(_) => return Ok(MetadataReply::Done),
        MetadataRequest::Changes { table, .. } if find(table)?.damage().is_some() => return Ok(MetadataReply::Damaged),
        MetadataRequest::Changes { table, seen, after } => find(table)?.read_changes(seen, *after)?,
        MetadataRequest::AllChanges { table, after } => find(table)?.read_changes(&VersionVector::default(), *after)?,
    };
    Ok(MetadataReply::Changes(ChangePage { is_complete, ..page }))
}

/// One incarnation of a remote node.
pub(super) trait Remote {
    async fn request(&self, request: MetadataRequest) -> Result<MetadataReply, SyncError>;
}

impl Remote for Link {
    async fn request(&self, request: MetadataRequest) -> Result<MetadataReply, SyncError> {
        // An abandoned transfer starts over, so every page after the first is worth retrying.
        if let MetadataRequest::Changes { after: Some(_), .. } | MetadataRequest::AllChanges { after: Some(_), .. } =
            request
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

/// Brings the local replica up to date with a remote one. Returns whether that one is complete.
pub(super) async fn sync_table(name: &str, local: &Arc<dyn Replica>, remote: &impl Remote) -> Result<bool, SyncError> {
    if local.damage().is_some() {
        let Source { covered, scope, .. } = pull(name, local, remote, Scope::All).await?;
        if scope == Scope::All {
            let table = local.clone();
            local.volume().run(move || table.finish_repair(&covered)).await?;
        } else if local.damage().is_some() {
            return Err(SyncError::Damaged);
        }
    }
    let source = pull(name, local, remote, Scope::New).await?;
    let (seen, checksum) = local.state();
    if seen == source.seen && checksum != source.checksum {
        // One side lacks a change that its vector covers. Each takes what the other has, and drops nothing.
        pull(name, local, remote, Scope::All).await?;
        tracing::debug!(event = "metadata_compared", table = name, "merged all changes of another node");
    }
    Ok(source.is_complete)
}

/// The state of a remote table at the end of a pull.
struct Source {
    seen: VersionVector,
    checksum: u64,
    /// Whether it was complete from the first page on.
    is_complete: bool,
    /// Its vector at the first page.
    covered: VersionVector,
    /// Which of its changes were merged.
    scope: Scope,
}

/// Merges the changes in `scope`. A source that cannot repair a damaged table only supplies what that has had before.
async fn pull(
    name: &str,
    local: &Arc<dyn Replica>,
    remote: &impl Remote,
    mut scope: Scope,
) -> Result<Source, SyncError> {
    let mut after = None;
    let mut first_seen = None;
    let mut was_complete = true;
    loop {
        let request = match scope {
            Scope::New => MetadataRequest::Changes { table: name.to_owned(), seen: local.state().0, after },
            Scope::Covered | Scope::All => MetadataRequest::AllChanges { table: name.to_owned(), after },
        };
        let page = match remote.request(request).await? {
            MetadataReply::Changes(page) if page.next.is_none() || page.next > after => page,
            MetadataReply::Damaged => return Err(SyncError::Damaged),
            _ => return Err(SyncError::UnexpectedReply),
        };
        if scope == Scope::All && !local.can_repair_from(&page) {
            scope = Scope::Covered;
        }
        let ChangePage { changes, next, seen, checksum, is_complete, .. } = page;
        // The vector advances only with the last page, because a compacted change may be superseded by one on a later
        // page. It advances only to the vector of the first page, because later arrivals may be behind the cursor.
        let first_seen = first_seen.get_or_insert_with(|| seen.clone());
        let advances = next.is_none() && scope != Scope::Covered;
        let covered = if advances { first_seen.clone() } else { VersionVector::default() };
        let table = local.clone();
        let source = seen.clone();
        local.volume().run(move || table.merge(&changes, &covered, &source, scope)).await?;
        was_complete &= is_complete;
        if next.is_none() {
            return Ok(Source { seen, checksum, is_complete: was_complete, covered: first_seen.clone(), scope });
        }
        after = next;
    }
}
