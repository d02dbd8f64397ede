//! Keeps the shared lists of all nodes the same: each node sends a digest of its own to the others, and fetches the
//! changes that it lacks.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use serde_bytes::ByteBuf;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::access::shared::{ChangeId, ChangeLog, LogError};
use crate::router::SharedListLog;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Link, LinkError, Links};
use tidings_cluster::rpc::{Refusal, Reply, Request};

/// How often a node sends its digest when nothing changes. Also how long the lists may differ after a cut.
const REPEAT: Duration = Duration::from_secs(1);
/// How long another node may take to answer.
const DEADLINE: Duration = Duration::from_secs(5);
/// Nodes with different lists that wait to be asked.
const DIFFERING: usize = 256;
/// Changes that are fetched from a node at a time. It closes a connection with too many unread bytes
/// ([`LinkLimits::bulk_queue`](tidings_cluster::link::LinkLimits::bulk_queue)), and this many full changes of info hashes stay below that.
const FETCHED: usize = 16;
/// Fewer are fetched at a time if they would have more bytes, judging by the last one.
const FETCHED_BYTES: usize = 4 << 20;

/// Follows the lists until the node stops. The returned part answers the other nodes.
pub(super) fn follow(log: Arc<ChangeLog>, links: &Arc<Links>) -> SharedListLog {
    let (differing, nodes) = mpsc::channel(DIFFERING);
    tokio::spawn(announce_digest(log.digest(), links.clone()));
    tokio::spawn(fetch_changes(log.clone(), links.clone(), nodes));
    SharedListLog { log, differing }
}

/// Sends the digest of the lists to all nodes: when it changes, and every second for those that were away.
async fn announce_digest(mut digest: watch::Receiver<u64>, links: Arc<Links>) {
    let mut repeat = interval(REPEAT);
    repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            changed = digest.changed() => if changed.is_err() { return },
            _ = repeat.tick() => {}
        }
        let request = Request::ListDigest(*digest.borrow_and_update());
        for link in links.all() {
            let request = request.clone();
            // An older node refuses it, and one that is away hears of it later.
            tokio::spawn(async move { _ = link.call(Class::Bulk, &request, DEADLINE).await });
        }
    }
}

/// Fetches the changes that this node lacks from nodes with different lists. Ends with the service of the links, which
/// has the sender.
async fn fetch_changes(log: Arc<ChangeLog>, links: Arc<Links>, mut nodes: mpsc::Receiver<NodeId>) {
    let mut waiting = Vec::new();
    while nodes.recv_many(&mut waiting, DIFFERING).await > 0 {
        let nodes: HashSet<NodeId> = waiting.drain(..).collect();
        for node in nodes {
            let Some(link) = links.link(&node) else { continue };
            if let Err(error) = fetch_from(&link, &log).await {
                tracing::debug!(event = "list_changes_not_fetched", peer = %node, %error, "cannot fetch changes of lists");
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("it answered something else")]
    Reply,
    #[error(transparent)]
    Log(#[from] LogError),
}

async fn fetch_from(link: &Link, log: &Arc<ChangeLog>) -> Result<(), FetchError> {
    let Reply::ListChanges(ids) = link.call(Class::Bulk, &Request::ListChanges, DEADLINE).await? else {
        return Err(FetchError::Reply);
    };
    let known = log.clone();
    // It may wait for the disk, as below. An error means that the runtime ends.
    let known = tokio::task::spawn_blocking(move || known.ids()).await.map_err(|_| FetchError::Reply)?;
    let known: HashSet<ChangeId> = known.into_iter().collect();
    let ids = ids.as_chunks().0.iter().copied().map(ChangeId);
    let mut lacking = ids.filter(|id| !known.contains(id));
    let call = async |id: ChangeId| {
        let request = Request::ListChange(ByteBuf::from(id.0));
        link.call(Class::Bulk, &request, DEADLINE).await
    };
    // In the order of their ids, so that the lists need not be rebuilt.
    let (mut calls, mut at_a_time) = (FuturesOrdered::new(), 1_usize);
    loop {
        calls.extend(lacking.by_ref().take(at_a_time.saturating_sub(calls.len())).map(&call));
        let change = match calls.next().await {
            None => return Ok(()),
            Some(Ok(Reply::ListChange(change))) => change,
            // It has become void there. Any other gap could shorten a list that is replaced in parts.
            Some(Err(LinkError::Refused(Refusal::NotHeld))) => continue,
            Some(Ok(_)) => return Err(FetchError::Reply),
            Some(Err(error)) => return Err(error.into()),
        };
        at_a_time = (FETCHED_BYTES / change.len().max(1)).clamp(1, FETCHED);
        let log = log.clone();
        tokio::task::spawn_blocking(move || log.receive(&change)).await.map_err(|_| FetchError::Reply)??;
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::access::shared::{ChangeRequest, Entries, ListAction, ListName};
    use crate::access::{Access, Emergency, FileLists};
    use tidings_cluster::link::{ReplyTo, Service, testing};
    use tidings_common::clock::SystemClock;
    use tidings_common::config::Settings;
    use tidings_protocol::InfoHash;

    fn log() -> Arc<ChangeLog> {
        let settings = Settings::default();
        let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
        Arc::new(ChangeLog::open(None, Arc::new(access), Arc::new(SystemClock::start())).unwrap())
    }

    /// Answers the first request for a change at once, and the others only when [`FETCHED`] of them wait.
    struct Slow {
        log: Arc<ChangeLog>,
        waiting: Mutex<Vec<(ChangeId, ReplyTo)>>,
    }

    impl Service for Slow {
        fn handle(&self, _: &NodeId, request: Request, reply: ReplyTo) {
            let ids = self.log.ids();
            let Request::ListChange(id) = request else {
                let ids: Vec<u8> = ids.iter().flat_map(|id| id.0).collect();
                return reply.send(&Reply::ListChanges(ids.into()), true);
            };
            let id = ChangeId(id[..].try_into().unwrap());
            let mut waiting = self.waiting.lock();
            waiting.push((id, reply));
            if id == ids[0] || waiting.len() == FETCHED {
                for (id, reply) in waiting.drain(..) {
                    reply.send(&Reply::ListChange(self.log.read(id).unwrap().unwrap().into()), true);
                }
            }
        }
    }

    #[tokio::test]
    async fn many_changes_are_fetched_at_a_time() {
        let (ours, theirs) = (log(), log());
        for number in 0..=FETCHED {
            let entries = Entries::InfoHashes(vec![InfoHash([number as u8; 20])]);
            let (list, author, reason) = (ListName::DeniedTorrents, "ann".into(), "notice".into());
            theirs.change(ChangeRequest { list, action: ListAction::Add, entries, author, reason }, 1, false).unwrap();
        }
        let service = Arc::new(Slow { log: theirs.clone(), waiting: Mutex::default() });
        let nodes = [
            testing::start(testing::config("a"), service.clone()).await,
            testing::start(testing::config("b"), service).await,
        ];
        testing::connect(&nodes[0], &[("b", &nodes[1])]).await;
        fetch_from(&nodes[0].link(&"b".into()).unwrap(), &ours).await.unwrap();
        assert_eq!(ours.ids(), theirs.ids());
    }
}
