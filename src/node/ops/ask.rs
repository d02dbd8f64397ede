//! Asks the other nodes of the cluster for reports, and answers them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use tokio::sync::Mutex;

use super::context::Context;
use crate::partition::MemberStatus;
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Link, LinkError};
use tidings_cluster::rpc::{self, MAX_REPORT, Reply, Request, Topic};
use tidings_protocol::{Family, InfoHash};

/// How long another node may take.
const DEADLINE: Duration = Duration::from_millis(250);
/// How long a node waits for its own threads, so that its report reaches the node that asked in time.
pub(super) const OWN_DEADLINE: Duration = Duration::from_millis(150);
/// How long an answer gathered from all nodes is reused, however many ask for it.
const FRESH: Duration = Duration::from_millis(500);

/// Another member, and its report with the time that it took.
pub(super) struct Answered<T> {
    pub(super) member: MemberStatus,
    pub(super) report: Result<(T, Duration), NoReport>,
}

/// Why there is no report of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoReport {
    /// Edge nodes have no links to each other.
    NotLinked,
    /// There is no connection, or no answer came in time.
    Silent,
    /// It answered something else.
    Refused,
}

/// Asks all other members at once.
pub(super) async fn others<T: DeserializeOwned>(context: &Context, topic: Topic) -> Vec<Answered<T>> {
    let Some(view) = &context.cluster else { return Vec::new() };
    let members = view.status.now.load_full();
    let others = members.members.iter().filter(|member| member.id != context.settings.node.id);
    let topic = &topic;
    let asked = others.map(|member| async move {
        let began = context.clock.uptime();
        let report = match view.links.link(&NodeId::from(&*member.id)) {
            Some(link) => one(&link, topic).await,
            None => Err(NoReport::NotLinked),
        };
        let took = context.clock.uptime().saturating_sub(began);
        Answered { member: member.clone(), report: report.map(|report| (report, took)) }
    });
    join_all(asked).await
}

/// Uses the bulk connection, which has no breaker: a late report must not keep announces from the node.
async fn one<T: DeserializeOwned>(link: &Link, topic: &Topic) -> Result<T, NoReport> {
    match link.call(Class::Bulk, &Request::Report(topic.clone()), DEADLINE).await {
        Ok(Reply::Report(report)) if report.len() <= MAX_REPORT => rpc::decode(&report).map_err(|_| NoReport::Refused),
        Ok(_) | Err(LinkError::Refused(_)) => Err(NoReport::Refused),
        Err(_) => Err(NoReport::Silent),
    }
}

/// Seeders, leechers, partial seeds and completed downloads of a swarm as another node knows them.
pub(super) async fn counts(context: &Context, node: &str, family: Family, info_hash: &InfoHash) -> Option<[u32; 4]> {
    let link = context.cluster.as_ref()?.links.link(&NodeId::from(node))?;
    let request = Request::Scrape { v6: family == Family::V6, info_hashes: ByteBuf::from(info_hash.0) };
    match link.call(Class::Bulk, &request, DEADLINE).await {
        Ok(Reply::Counts(counts)) => counts.first().copied(),
        _ => None,
    }
}

/// A value that takes asking all nodes, and so is made once for all requests that want it at about the same time.
pub(super) struct Fresh<T> {
    /// How long it is reused.
    lasts: Duration,
    last: Mutex<Option<(Duration, Arc<T>)>>,
}

impl<T> Default for Fresh<T> {
    fn default() -> Self {
        Self::lasting(FRESH)
    }
}

impl<T> Fresh<T> {
    pub(super) fn lasting(lasts: Duration) -> Self {
        Self { lasts, last: Mutex::default() }
    }

    /// The last one, or a new one if that is too old.
    pub(super) async fn get(&self, context: &Context, make: impl Future<Output = T>) -> Arc<T> {
        let mut last = self.last.lock().await;
        if let Some((made, value)) = &*last
            && context.clock.uptime().saturating_sub(*made) < self.lasts
        {
            return value.clone();
        }
        let value = Arc::new(make.await);
        *last = Some((context.clock.uptime(), value.clone()));
        value
    }
}

/// Encodes a report for another node.
pub(super) fn pack(report: &impl Serialize) -> Option<Vec<u8>> {
    rmp_serde::to_vec_named(report).ok()
}
