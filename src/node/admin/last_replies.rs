//! The last replies of slow nodes, which let cluster-wide queries show such a node without waiting for it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_cluster::link::RemoteNode;
use tokio::time::timeout;

use super::fanout::{Reply, ReportError, ReportRequest};

/// The age at which a reply is no longer used.
const MAX_AGE: Duration = Duration::from_secs(5);
/// Replies kept for all nodes and requests together. Each has at most a mebibyte, and usually a few kibibytes.
const MAX_REPLIES: usize = 32;

type Key = (RemoteNode, ReportRequest);

/// The last replies of slow nodes, oldest first.
#[derive(Clone, Default)]
pub struct LastReplies(Arc<Mutex<VecDeque<Entry>>>);

struct Entry {
    key: Key,
    reply: Reply,
    is_refreshing: bool,
}

impl LastReplies {
    /// Returns a recent reply while `fetch` replaces it in the background. Without one, waits for `fetch` for at most
    /// `patience`; a later reply still serves the next query.
    pub(super) async fn get(
        &self,
        key: Key,
        now: Duration,
        patience: Duration,
        fetch: impl Future<Output = Result<Reply, ReportError>> + Send + 'static,
    ) -> Result<Reply, ReportError> {
        let refresh = self.clone().refresh(key.clone(), fetch);
        {
            let mut entries = self.0.lock();
            entries.retain(|entry| now < entry.reply.received + MAX_AGE);
            if let Some(entry) = entries.iter_mut().find(|entry| entry.key == key) {
                if !entry.is_refreshing {
                    entry.is_refreshing = true;
                    tokio::spawn(refresh);
                }
                return Ok(entry.reply.clone());
            }
        }
        match timeout(patience, tokio::spawn(refresh)).await {
            Ok(Ok(result)) => result,
            _ => Err(ReportError::Unreachable),
        }
    }

    async fn refresh(
        self,
        key: Key,
        fetch: impl Future<Output = Result<Reply, ReportError>>,
    ) -> Result<Reply, ReportError> {
        let result = fetch.await;
        let mut entries = self.0.lock();
        if let Ok(reply) = &result {
            entries.retain(|entry| entry.key != key);
            if entries.len() >= MAX_REPLIES {
                entries.pop_front();
            }
            entries.push_back(Entry { key, reply: reply.clone(), is_refreshing: false });
        } else if let Some(entry) = entries.iter_mut().find(|entry| entry.key == key) {
            entry.is_refreshing = false;
        }
        result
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
}
