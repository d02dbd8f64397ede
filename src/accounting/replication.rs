//! The accounting RPC service.
//!
//! A node pushes each new batch to all others, once. What a node misses, it finds by [comparison](crate::agreement)
//! and fetches by [repair](crate::repair).

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Completion, Link, LinkError, Links, ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tidings_common::clock::Clock;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::agreement::Status;
use crate::batch::Batch;
use crate::repair::{PAGE_BYTES, Pull, Pulled};
use crate::service::Accounting;
use crate::timeline::Write;

#[cfg(test)]
mod tests;

/// Time for which an announce waits for another node, plus the link's allowance for its round trip.
const PUSH_TIMEOUT: Duration = Duration::from_secs(2);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// A request to the accounting service.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum AccountingRequest {
    /// An encoded batch. It is acknowledged once it is on disk.
    Push(ByteBuf),
    /// The state of the sender's ledger.
    Status(Status),
    /// Reads a page of the accounts that differ from the sender's.
    Pull(Pull),
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum AccountingReply {
    Done,
    Accounts(Pulled),
}

impl Request for AccountingRequest {
    const SERVICE: ServiceId = ServiceId(5);
    type Reply = AccountingReply;

    fn size_hint(&self) -> usize {
        if matches!(self, Self::Pull(_)) { PAGE_BYTES } else { 0 }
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

/// Serves the local ledger to other nodes, and keeps it up to date.
#[derive(Clone)]
pub struct AccountingService {
    accounting: Arc<Accounting>,
    links: Arc<Links>,
}

impl AccountingService {
    /// Makes `accounting` replicate over `links`. `process` must differ from that of the node's previous start.
    ///
    /// The caller must register the service, and run [`run_status`](Self::run_status) and
    /// [`run_repair`](Self::run_repair).
    pub fn new(accounting: Arc<Accounting>, links: Arc<Links>, process: u64) -> Self {
        accounting.links.get_or_init(|| links.clone());
        accounting.remotes.lock().process = process;
        Self { accounting, links }
    }

    /// Sends this node's status to all others. Never returns.
    pub async fn run_status(self) {
        loop {
            let status = AccountingRequest::Status(self.accounting.status());
            for link in sorted(&self.links) {
                link.notify(Class::Deltas, &status, link.timeout(PUSH_TIMEOUT));
            }
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Fetches and merges the accounts that differ on other nodes. Never returns.
    pub async fn run_repair(self) {
        self.accounting.run_repair(self.links).await;
    }
}

impl Service for AccountingService {
    type Request = AccountingRequest;

    fn handle(&self, from: &NodeId, request: AccountingRequest, reply: ReplyTo<AccountingReply>) {
        let accounting = self.accounting.clone();
        match request {
            AccountingRequest::Push(bytes) => {
                let Some(batch) = Batch::decode(&bytes) else { return reply.reject(RejectReason::Malformed) };
                let position = accounting.receive(batch, bytes.into_vec());
                // Otherwise every announce at the sender would wait for this disk until the timeout.
                let Some(position) = position.filter(|_| !accounting.is_stalled()) else {
                    return reply.reject(RejectReason::Overloaded);
                };
                // Other nodes do not wait for a comparison with a new one, so it must never have the only copy.
                if accounting.is_new() {
                    return reply.reject(RejectReason::NotHeld);
                }
                tokio::spawn(async move {
                    match accounting.wait_until_stored(position).await {
                        true => reply.send(&AccountingReply::Done, true),
                        false => reply.reject(RejectReason::Overloaded),
                    }
                });
            }
            AccountingRequest::Status(status) => {
                accounting.receive_status(from, status);
                reply.send(&AccountingReply::Done, true);
            }
            AccountingRequest::Pull(pull) => {
                let checkpoint = accounting.storage.checkpoint.clone();
                tokio::spawn(async move {
                    match accounting.query(move |_| checkpoint.read(|snapshot| pull.serve(snapshot))).await {
                        Ok(page) => reply.send(&AccountingReply::Accounts(page), true),
                        Err(_) => reply.reject(RejectReason::Overloaded),
                    }
                });
            }
        }
    }
}
