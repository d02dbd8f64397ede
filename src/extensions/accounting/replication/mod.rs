//! The accounting RPC service.
//!
//! A node pushes each new batch to all others, once. What a node misses, it finds by [comparison](crate::agreement)
//! and fetches by [repair](crate::repair).

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Completion, Link, LinkError, Links, ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tidings_common::clock::Clock;
use tidings_telemetry::trace::ErrorType;
use tokio::sync::mpsc;

use crate::actor::Message;
use crate::agreement::Status;
use crate::batch::Batch;
use crate::metrics::Write;
use crate::repair::{PAGE_BYTES, Pull, Pulled};
use crate::service::Accounting;
use crate::timing::DELIVERY_TIME;

#[cfg(test)]
mod tests;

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
    const SERVICE: ServiceId = ServiceId::ACCOUNTING;
    type Reply = AccountingReply;

    fn size_hint(&self) -> usize {
        if matches!(self, Self::Pull(_)) { PAGE_BYTES } else { 0 }
    }
}

/// Reports the answer of one node to a push.
struct Acknowledgement {
    link: Arc<Link>,
    answers: mpsc::Sender<(NodeId, Option<ErrorType>)>,
}

impl Completion for Acknowledgement {
    type Reply = AccountingReply;

    fn reply(&mut self, _: AccountingReply, _: bool) {
        // The announces may have been released already.
        let _ = self.answers.try_send((self.link.target().id.clone(), None));
    }

    fn failed(self: Box<Self>, error: LinkError) {
        let error = match self.link.error_type(error) {
            ErrorType::Other(_) if error == LinkError::Rejected(RejectReason::Overloaded) => {
                ErrorType::Other("not_stored")
            }
            error => error,
        };
        let _ = self.answers.try_send((self.link.target().id.clone(), Some(error)));
    }
}

/// Sends a batch to all nodes. The result completes once any has stored it or all have failed, with the answers so far.
pub(crate) fn push(
    links: Option<&Links>,
    batch: Vec<u8>,
    clock: Arc<dyn Clock>,
) -> impl Future<Output = Vec<Write>> + use<> {
    let request = AccountingRequest::Push(batch.into());
    let links = links.map(sorted).unwrap_or_default();
    let (answers, mut receiver) = mpsc::channel(links.len().max(1));
    let sent = clock.uptime();
    for link in links {
        let acknowledgement = Acknowledgement { link: link.clone(), answers: answers.clone() };
        link.send(Class::Deltas, &request, link.timeout(DELIVERY_TIME), Box::new(acknowledgement));
    }
    async move {
        let mut writes = Vec::new();
        while let Some((node, error)) = receiver.recv().await {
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
pub(crate) fn sorted(links: &Links) -> Vec<Arc<Link>> {
    let mut all = links.all();
    all.sort_by(|a, b| a.target().id.cmp(&b.target().id));
    all
}

/// Serves the local ledger to other nodes.
pub struct AccountingService(pub Arc<Accounting>);

impl Service for AccountingService {
    type Request = AccountingRequest;

    fn handle(&self, from: &NodeId, request: AccountingRequest, reply: ReplyTo<AccountingReply>) {
        match request {
            AccountingRequest::Push(bytes) => match Batch::decode(&bytes) {
                Some(batch) => self.0.send(Message::Pushed { batch, bytes: bytes.into_vec(), reply }),
                None => reply.reject(RejectReason::Malformed),
            },
            AccountingRequest::Status(status) => {
                self.0.send(Message::Status { from: from.clone(), status: Box::new(status) });
                reply.send(&AccountingReply::Done, true);
            }
            AccountingRequest::Pull(pull) => {
                let shared = self.0.shared.clone();
                tokio::spawn(async move {
                    match shared.query(move |accounts| pull.serve(&mut accounts.checkpoint)).await {
                        Ok(page) => reply.send(&AccountingReply::Accounts(page), true),
                        Err(_) => reply.reject(RejectReason::Overloaded),
                    }
                });
            }
        }
    }
}
