//! The accounting RPC service.
//!
//! A node pushes each new batch to all others. Nodes also broadcast their vectors, and fetch what a push has missed from
//! any node that has it. A node that is too far behind for that copies another's checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Completion, Link, LinkError, Links, ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tidings_common::clock::Clock;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::batch::{Batch, Vector};
use crate::checkpoint::{Manifest, Row, Snapshot};
use crate::entry::{AccountId, Stamp};
use crate::service::{Accounting, PAGE_BYTES};
use crate::storage::StorageError;
use crate::timeline::Write;

#[cfg(test)]
mod tests;

/// Time for which an announce waits for another node, plus the link's allowance for its round trip.
const PUSH_TIMEOUT: Duration = Duration::from_secs(2);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// Also the time that a pushed batch may trail the status which covers it.
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
/// Enough for a page at 9 kB/s. A dead connection fails the request much sooner.
const PAGE_TIMEOUT: Duration = Duration::from_mins(1);
const PAGE_ROWS: usize = if cfg!(test) { 3 } else { 2048 };
/// A node is catching up while it lacks entries that another one has had for this long.
const MAX_LAG: Duration = Duration::from_secs(10);

/// A request to the accounting service.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum AccountingRequest {
    /// An encoded batch. It is acknowledged once it and all its predecessors are on disk.
    Push(ByteBuf),
    /// The sender's progress.
    Status(Status),
    /// Reads the batches that the vector does not cover.
    Fetch(Vector),
    /// Reads a page of accounts. `None` takes a snapshot, from which all further pages are read.
    Copy(Option<AccountId>),
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum AccountingReply {
    Done,
    Batches(Vec<ByteBuf>),
    /// The next batches are no longer in the journal, which resumes after `gaps`.
    Trimmed {
        gaps: Vector,
        settled: Vector,
    },
    Accounts {
        manifest: Manifest,
        rows: Vec<Row>,
    },
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Status {
    /// `received` covers all entries that the sender has stamped, or will stamp, up to this.
    sealed: Stamp,
    received: Vector,
    settled: Vector,
}

impl Request for AccountingRequest {
    const SERVICE: ServiceId = ServiceId(5);
    type Reply = AccountingReply;

    fn size_hint(&self) -> usize {
        if matches!(self, Self::Fetch(_) | Self::Copy(_)) { PAGE_BYTES } else { 0 }
    }
}

/// What this node knows about the others, including dead ones.
pub(crate) struct Remotes(pub BTreeMap<NodeId, Remote>);

#[derive(Default)]
pub(crate) struct Remote {
    /// All entries of the node up to this stamp have arrived.
    pub watermark: Stamp,
    /// Covers the entries that the node no longer needs from anyone.
    pub settled: Vector,
    /// The local time of the node's last status, or of its discovery.
    pub last_seen: Stamp,
    /// An earlier status that this node does not cover yet.
    awaited: Option<Status>,
    /// The last status, unless it has become `awaited`.
    latest: Option<Status>,
    /// The uptime since which this node has not covered any status.
    behind_since: Option<Duration>,
}

impl Remotes {
    pub(crate) fn new(watermarks: BTreeMap<NodeId, Stamp>) -> Self {
        let remote = |watermark| Remote { watermark, last_seen: watermark, ..Remote::default() };
        Self(watermarks.into_iter().map(|(id, watermark)| (id, remote(watermark))).collect())
    }
}

impl Remote {
    /// Advances the watermark. Returns the node's vector if entries have been missing since the previous call.
    fn poll(&mut self, received: &Vector, uptime: Duration) -> Option<Vector> {
        for status in [&mut self.awaited, &mut self.latest] {
            if let Some(status) = status.take_if(|status| received.covers(&status.received)) {
                (self.watermark, self.behind_since) = (self.watermark.max(status.sealed), None);
            }
        }
        let overdue = self.awaited.as_ref().map(|status| status.received.clone());
        if overdue.is_some() {
            self.behind_since.get_or_insert(uptime);
        }
        // Otherwise this node would wait forever for entries that the other one has lost in a crash.
        self.awaited = self.latest.take().or(self.awaited.take());
        overdue
    }
}

/// Reports the answer of one node to a push.
struct Acknowledgement {
    node: NodeId,
    answers: mpsc::Sender<(NodeId, Option<LinkError>)>,
}

impl Completion for Acknowledgement {
    type Reply = AccountingReply;

    fn reply(&mut self, _: AccountingReply, _: bool) {
        // The announces may have been released already.
        let _ = self.answers.try_send((self.node.clone(), None));
    }

    fn failed(self: Box<Self>, error: LinkError) {
        let _ = self.answers.try_send((self.node, Some(error)));
    }
}

/// Sends a batch to all nodes. The result completes once any has stored it or all have failed, with the answers so far.
pub(crate) fn push(
    links: Option<&Arc<Links>>,
    batch: Vec<u8>,
    clock: Arc<dyn Clock>,
) -> impl Future<Output = Vec<Write>> + use<> {
    let request = AccountingRequest::Push(batch.into());
    let links = links.map(|links| sorted(links)).unwrap_or_default();
    let (answers, mut receiver) = mpsc::channel(links.len().max(1));
    let sent = clock.uptime();
    for link in links {
        let acknowledgement = Acknowledgement { node: link.target().id.clone(), answers: answers.clone() };
        link.send(Class::Deltas, &request, link.timeout(PUSH_TIMEOUT), Box::new(acknowledgement));
    }
    async move {
        let mut writes = Vec::new();
        while let Some((node, error)) = receiver.recv().await {
            let error = error.map(|error| match error {
                LinkError::Rejected(RejectReason::Overloaded) => "not_stored",
                error => error.kind(),
            });
            let write = Write { node: Some(node), during: sent..clock.uptime(), error };
            if error.is_none() {
                // The nodes that have failed meanwhile did not hold up the announces.
                return vec![write];
            }
            writes.push(write);
        }
        writes
    }
}

/// Returns the links in an order that is the same in every run of a simulation.
fn sorted(links: &Links) -> Vec<Arc<Link>> {
    let mut all = links.all();
    all.sort_by(|a, b| a.target().id.cmp(&b.target().id));
    all
}

#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("unexpected reply")]
    UnexpectedReply,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Serves the local journal and checkpoint to other nodes, and keeps them up to date.
#[derive(Clone)]
pub struct AccountingService {
    accounting: Arc<Accounting>,
    links: Arc<Links>,
    copies: Arc<Mutex<Copies>>,
}

/// The snapshot that each node is copying, and the uptime of its last request.
type Copies = BTreeMap<NodeId, (Snapshot, Duration)>;

impl AccountingService {
    /// Makes `accounting` replicate over `links`. The caller must register the service, and run
    /// [`run_status`](Self::run_status) and [`run_repair`](Self::run_repair).
    pub fn new(accounting: Arc<Accounting>, links: Arc<Links>) -> Self {
        accounting.links.get_or_init(|| links.clone());
        Self { accounting, links, copies: Arc::default() }
    }

    /// Broadcasts this node's progress. Never returns.
    pub async fn run_status(self) {
        let accounting = &self.accounting;
        loop {
            let sealed = accounting.seal();
            let status = {
                let log = accounting.log.lock();
                AccountingRequest::Status(Status {
                    sealed,
                    received: log.received.clone(),
                    settled: log.settled.clone(),
                })
            };
            for link in sorted(&self.links) {
                // Settlement must wait for a new member even if it never responds.
                let discovered = || Remote { last_seen: accounting.now(), ..Remote::default() };
                accounting.remotes.lock().0.entry(link.target().id.clone()).or_insert_with(discovered);
                link.notify(Class::Deltas, &status, link.timeout(PUSH_TIMEOUT));
            }
            let uptime = accounting.clock.uptime();
            self.copies.lock().retain(|_, (_, used)| uptime.saturating_sub(*used) < 2 * PAGE_TIMEOUT);
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Fetches missing batches from the nearest node that has them. Never returns.
    pub async fn run_repair(self) {
        let accounting = &self.accounting;
        loop {
            sleep(REPAIR_INTERVAL).await;
            let (received, uptime) = (accounting.log.lock().received.clone(), accounting.clock.uptime());
            let mut sources = Vec::new();
            for (id, remote) in &mut accounting.remotes.lock().0 {
                let link = self.links.link(id).filter(|link| link.is_routable());
                sources.extend(link.zip(remote.poll(&received, uptime)));
            }
            sources.sort_by_key(|(link, _)| link.round_trip());
            for (link, wanted) in sources {
                match self.catch_up(&link, &wanted).await {
                    Err(RepairError::Storage(error)) => {
                        accounting.metrics.storage_errors.fetch_add(1, Relaxed);
                        tracing::error!(event = "accounts_copy_failed", %error, "cannot store another node's accounts");
                        sleep(PAGE_TIMEOUT).await;
                    }
                    Err(error) => tracing::debug!(node = %link.target().id, %error, "cannot fetch journal entries"),
                    Ok(()) => {}
                }
            }
        }
    }

    async fn catch_up(&self, link: &Link, wanted: &Vector) -> Result<(), RepairError> {
        let accounting = &self.accounting;
        loop {
            let received = accounting.log.lock().received.clone();
            if received.covers(wanted) || accounting.is_backlogged() {
                return Ok(());
            }
            match link.call(Class::Bulk, &AccountingRequest::Fetch(received), PAGE_TIMEOUT).await? {
                AccountingReply::Batches(batches) if batches.is_empty() => return Ok(()),
                AccountingReply::Batches(batches) => {
                    for bytes in batches {
                        accounting
                            .receive(Batch::decode(&bytes).ok_or(RepairError::UnexpectedReply)?, bytes.into_vec());
                    }
                }
                AccountingReply::Trimmed { gaps, settled } => self.bridge(link, &gaps, settled).await?,
                _ => return Err(RepairError::UnexpectedReply),
            }
        }
    }

    /// Gets past batches that the other node has deleted, by copying its checkpoint. If that would lose entries which
    /// this node has deleted in turn, skips the batches instead.
    async fn bridge(&self, link: &Link, gaps: &Vector, settled: Vector) -> Result<(), RepairError> {
        let (accounting, node) = (&self.accounting, &link.target().id);
        let _settling = accounting.settling.lock().await;
        let (this, ours) = (accounting.clone(), accounting.log.lock().settled.clone());
        let has_checkpoint = settled.covers(gaps);
        let lost = accounting.storage.run(move || this.storage.journal.read(&settled, &ours, 0)).await?.gaps;
        if has_checkpoint && lost == Vector::default() {
            return self.copy_checkpoint(link).await;
        }
        tracing::error!(
            event = "journal_gap",
            %node,
            "the nodes were separated for longer than private.journal_retention; their totals may differ"
        );
        accounting.metrics.gaps.fetch_add(1, Relaxed);
        let mut log = accounting.log.lock();
        log.received.merge(gaps);
        log.stored.merge(gaps);
        Ok(())
    }

    async fn copy_checkpoint(&self, link: &Link) -> Result<(), RepairError> {
        let (accounting, mut from) = (&self.accounting, None);
        tracing::info!(event = "accounts_copy_started", node = %link.target().id, "copying another node's accounts");
        let manifest = loop {
            let reply = link.call(Class::Bulk, &AccountingRequest::Copy(from), PAGE_TIMEOUT).await?;
            let AccountingReply::Accounts { manifest, rows } = reply else { return Err(RepairError::UnexpectedReply) };
            let next = rows.get(PAGE_ROWS - 1).and(rows.last()).and_then(|row| row.id.successor());
            let checkpoint = accounting.storage.checkpoint.clone();
            accounting.storage.run(move || checkpoint.stage(&rows, from.is_none())).await?;
            if next <= from {
                break manifest;
            }
            from = next;
        };
        let this = accounting.clone();
        accounting.storage.run(move || this.install(manifest)).await?;
        tracing::info!(event = "accounts_copied", node = %link.target().id, "copied another node's accounts");
        Ok(())
    }

    fn read(&self, node: &NodeId, request: &AccountingRequest) -> Result<Option<AccountingReply>, StorageError> {
        let Accounting { storage, log, clock, .. } = &*self.accounting;
        Ok(match request {
            AccountingRequest::Fetch(from) => {
                let stored = log.lock().stored.clone();
                let excerpt = storage.journal.read(from, &stored, PAGE_BYTES)?;
                Some(if excerpt.records.is_empty() && excerpt.gaps != Vector::default() {
                    AccountingReply::Trimmed { gaps: excerpt.gaps, settled: log.lock().settled.clone() }
                } else {
                    AccountingReply::Batches(excerpt.records.into_iter().map(|record| record.bytes.into()).collect())
                })
            }
            AccountingRequest::Copy(from) => {
                let begun = self.copies.lock().remove(node).map(|(snapshot, _)| snapshot);
                let snapshot = if from.is_none() { Some(storage.checkpoint.snapshot()?) } else { begun };
                let Some(snapshot) = snapshot else { return Ok(None) };
                let rows = snapshot.rows(from.unwrap_or_default()..=AccountId::MAX, PAGE_ROWS)?;
                let manifest = snapshot.manifest.clone();
                if rows.len() == PAGE_ROWS {
                    self.copies.lock().insert(node.clone(), (snapshot, clock.uptime()));
                }
                Some(AccountingReply::Accounts { manifest, rows })
            }
            AccountingRequest::Push(_) | AccountingRequest::Status(_) => None,
        })
    }
}

impl Service for AccountingService {
    type Request = AccountingRequest;

    fn handle(&self, from: &NodeId, request: AccountingRequest, reply: ReplyTo<AccountingReply>) {
        let accounting = self.accounting.clone();
        match request {
            AccountingRequest::Push(bytes) => {
                let Some(batch) = Batch::decode(&bytes) else { return reply.reject(RejectReason::Malformed) };
                let (origin, last) = (batch.origin, batch.last());
                accounting.receive(batch, bytes.into_vec());
                // Otherwise every announce at the sender would wait for this disk until the timeout.
                if accounting.is_stalled() {
                    return reply.reject(RejectReason::Overloaded);
                }
                tokio::spawn(async move {
                    match accounting.wait_until_stored(origin, last).await {
                        true => reply.send(&AccountingReply::Done, true),
                        false => reply.reject(RejectReason::Overloaded),
                    }
                });
            }
            AccountingRequest::Status(status) => {
                let mut remotes = accounting.remotes.lock();
                let remote = remotes.0.entry(from.clone()).or_default();
                (remote.settled, remote.last_seen) = (status.settled.clone(), accounting.now());
                remote.latest = Some(status);
                reply.send(&AccountingReply::Done, true);
            }
            request => {
                let (service, from) = (self.clone(), from.clone());
                tokio::spawn(async move {
                    match accounting.storage.run(move || service.read(&from, &request)).await {
                        Ok(Some(page)) => reply.send(&page, true),
                        Ok(None) => reply.reject(RejectReason::NotHeld),
                        Err(_) => {
                            accounting.metrics.storage_errors.fetch_add(1, Relaxed);
                            reply.reject(RejectReason::Overloaded);
                        }
                    }
                });
            }
        }
    }
}

impl Accounting {
    /// Returns whether a responsive node has entries that this one is still fetching, so that its totals are too low.
    pub fn is_catching_up(&self) -> bool {
        let (now, uptime) = (self.now(), self.clock.uptime());
        self.remotes.lock().0.values().any(|remote| {
            // A node that has just started has not been up to date at all.
            let is_behind =
                |since| uptime.saturating_sub(since) > MAX_LAG || remote.watermark.since(Stamp(0)) < MAX_LAG;
            now.since(remote.last_seen) < MAX_LAG && remote.behind_since.is_some_and(is_behind)
        })
    }
}
