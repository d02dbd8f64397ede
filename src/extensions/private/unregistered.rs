//! The unknown torrents that users announce, on their way from any node to a site's database.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;
use tidings_cluster::link::{Class, Links, ReplyTo, Service};
use tidings_cluster::rpc::{Request, ServiceId};
use tidings_protocol::InfoHash;

use crate::directory::TorrentKey;

/// Maximum number of users whose torrents wait at a node. Further ones are reported at their next announce.
const MAX_USERS: usize = 256;
/// Likewise for the torrents of one user.
const MAX_TORRENTS: usize = 32;
/// Timeout of a request to another node, before the allowance for the link.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Info hashes by user.
pub type Announced = BTreeMap<u32, BTreeSet<TorrentKey>>;

/// Takes the unknown torrents that users have announced at a node.
#[derive(Debug, Deserialize, Serialize)]
pub enum UnregisteredRequest {
    Take,
}

impl Request for UnregisteredRequest {
    const SERVICE: ServiceId = ServiceId::UNREGISTERED;
    type Reply = Announced;
}

/// The unknown torrents of this node. Clones share them.
#[derive(Clone)]
pub struct Unregistered {
    announced: Arc<Mutex<Announced>>,
    /// `None` on a standalone node.
    links: Option<Arc<Links>>,
}

impl Unregistered {
    pub(crate) fn new(links: Option<Arc<Links>>) -> Self {
        Self { announced: Arc::default(), links }
    }

    pub(crate) fn note(&self, user: u32, info_hash: InfoHash) {
        let mut announced = self.announced.lock();
        if announced.len() < MAX_USERS || announced.contains_key(&user) {
            let torrents = announced.entry(user).or_default();
            if torrents.len() < MAX_TORRENTS {
                torrents.insert(info_hash.0.into());
            }
        }
    }

    /// Takes what this node and all that respond have collected since the last call.
    pub async fn take_from_cluster(&self) -> Announced {
        let links = self.links.as_ref().map(|links| links.all()).unwrap_or_default();
        let calls =
            links.iter().map(|link| link.call(Class::Deltas, &UnregisteredRequest::Take, link.timeout(TIMEOUT)));
        let replies = join_all(calls).await;
        let mut all = self.take();
        for (user, torrents) in replies.into_iter().flatten().flatten() {
            all.entry(user).or_default().extend(torrents);
        }
        all
    }

    fn take(&self) -> Announced {
        std::mem::take(&mut self.announced.lock())
    }
}

impl Service for Unregistered {
    type Request = UnregisteredRequest;

    fn handle(&self, _: &NodeId, _: UnregisteredRequest, reply: ReplyTo<Announced>) {
        reply.send(&self.take(), true);
    }
}
