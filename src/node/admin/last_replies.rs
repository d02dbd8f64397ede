//! The last replies of slow nodes, which let cluster-wide queries show such a node without waiting for it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_cluster::link::RemoteNode;
use tokio::sync::watch;
use tokio::time::timeout;

use super::fanout::{Reply, ReportError, ReportRequest};

/// The age at which a reply is no longer used.
const MAX_AGE: Duration = Duration::from_secs(5);
/// Replies kept for all nodes and requests together. Each has at most a mebibyte, and usually a few kibibytes.
const MAX_REPLIES: usize = 32;

type Key = (RemoteNode, ReportRequest);

/// The result of a fetch; `None` until it ends.
type Outcome = Option<Result<Reply, ReportError>>;

/// The last replies of slow nodes.
#[derive(Clone, Default)]
pub struct LastReplies(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Oldest first.
    replies: VecDeque<(Key, Reply)>,
    /// At most one for each key.
    fetches: Vec<(Key, watch::Receiver<Outcome>)>,
}

impl LastReplies {
    /// Returns a recent reply while `fetch` replaces it in the background. Without one, waits for at most `patience`; a
    /// later reply still serves the next query. A fetch that is already in flight takes the place of `fetch`.
    pub(super) async fn get(
        &self,
        key: Key,
        now: Duration,
        patience: Duration,
        fetch: impl Future<Output = Result<Reply, ReportError>> + Send + 'static,
    ) -> Result<Reply, ReportError> {
        let mut outcome = self.refresh(&key, fetch);
        if let Some(reply) = self.recent(&key, now) {
            return Ok(reply);
        }
        match timeout(patience, outcome.wait_for(Option::is_some)).await {
            Ok(Ok(result)) => result.clone().unwrap_or(Err(ReportError::Unreachable)),
            _ => Err(ReportError::Unreachable),
        }
    }

    fn recent(&self, key: &Key, now: Duration) -> Option<Reply> {
        let mut state = self.0.lock();
        state.replies.retain(|(_, reply)| now < reply.received + MAX_AGE);
        state.replies.iter().find(|(other, _)| other == key).map(|(_, reply)| reply.clone())
    }

    /// Starts `fetch`, unless one for the same key is in flight.
    fn refresh(
        &self,
        key: &Key,
        fetch: impl Future<Output = Result<Reply, ReportError>> + Send + 'static,
    ) -> watch::Receiver<Outcome> {
        let mut state = self.0.lock();
        if let Some((_, outcome)) = state.fetches.iter().find(|(other, _)| other == key) {
            return outcome.clone();
        }
        let (sender, outcome) = watch::channel(None);
        state.fetches.push((key.clone(), outcome.clone()));
        drop(state);
        let this = self.clone();
        let key = key.clone();
        tokio::spawn(async move {
            let result = fetch.await;
            this.finish(key, &result);
            sender.send_replace(Some(result));
        });
        outcome
    }

    fn finish(&self, key: Key, result: &Result<Reply, ReportError>) {
        let mut state = self.0.lock();
        state.fetches.retain(|(other, _)| *other != key);
        let Ok(reply) = result else { return };
        state.replies.retain(|(other, _)| *other != key);
        if state.replies.len() >= MAX_REPLIES {
            state.replies.pop_front();
        }
        state.replies.push_back((key, reply.clone()));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const PATIENCE: Duration = Duration::from_millis(250);
    /// The time that the node takes to reply.
    const LATENCY: Duration = Duration::from_millis(400);

    /// Queries a node at `second`, and returns the second in which the reply that is served was requested.
    async fn query(replies: &LastReplies, second: u8) -> Option<u8> {
        let node = RemoteNode { id: "eu-2".into(), incarnation: 1, addr: ([127, 0, 0, 1], 7072).into() };
        let now = Duration::from_secs(second.into());
        let fetch = async move {
            sleep(LATENCY).await;
            Ok(Reply { report: Arc::from([second]), latency: LATENCY, received: now + LATENCY })
        };
        let reply = replies.get((node, ReportRequest::Node), now, PATIENCE, fetch).await;
        reply.ok().map(|reply| reply.report[0])
    }

    #[tokio::test(start_paused = true)]
    async fn recent_reply_is_served_while_one_refresh_runs() {
        let replies = LastReplies::default();
        assert_eq!(query(&replies, 0).await, None);
        sleep(2 * LATENCY).await;
        assert_eq!(query(&replies, 1).await, Some(0), "the late reply is kept");
        assert_eq!(query(&replies, 2).await, Some(0));
        sleep(2 * LATENCY).await;
        assert_eq!(query(&replies, 3).await, Some(1));
        sleep(2 * LATENCY).await;
        assert_eq!(query(&replies, 9).await, None, "the last reply is too old");
    }

    #[tokio::test(start_paused = true)]
    async fn queries_without_a_reply_share_one_fetch() {
        let replies = LastReplies::default();
        assert_eq!(query(&replies, 0).await, None);
        assert_eq!(query(&replies, 1).await, Some(0), "the first fetch ends during the second wait");
        sleep(2 * LATENCY).await;
        assert_eq!(query(&replies, 2).await, Some(0), "the second query fetched nothing");
    }
}
