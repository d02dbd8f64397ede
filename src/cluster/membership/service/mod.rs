//! Runs gossip, restarts it when it fails, and publishes the typed member list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chitchat::transport::Transport;
use parking_lot::Mutex;
use tidings_common::clock::Clock;
use tidings_common::task::BoxFuture;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Terms;
use crate::gossip_transport::clocks::Clocks;
use crate::membership::advertised::{Advertised, NodeDescriptor};
use crate::membership::conflict::Conflict;
use crate::membership::member::{Members, NodeId, PartitionSet};
use crate::membership::{Gossip, Sightings, revocations};

mod gossiper;
mod seeds;
mod worker;

pub use gossiper::PHI_THRESHOLD;
pub use seeds::{Remembered, Seed};
use worker::Worker;

/// Maximum wait for the worker to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Handle to the membership service. Dropping it stops gossip abruptly.
pub struct Membership {
    shared: Arc<SharedMembership>,
    members: watch::Receiver<Arc<Members>>,
    conflict: watch::Receiver<Option<Conflict>>,
    clocks: Arc<Clocks>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Membership {
    /// Starts gossip, as a task on the caller's runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be opened. Unresolvable and unreachable seeds are not an error.
    pub fn start(
        config: MembershipConfig,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(async move {
            let advertised = Advertised::new(config.me.clone());
            let members = watch::Sender::new(Arc::new(Members(vec![advertised.member(true)])));
            let own =
                LocalState { advertised, gossip: config.advertise, revoked: None, facts_digest: None, has_lists: None };
            let conflict = watch::Sender::new(None);
            let stop = CancellationToken::new();
            let gossip = gossiper::start(&config, config.me.incarnation, &[], own.to_keys(), &*transport).await?;
            let shared = Arc::new(SharedMembership {
                own: Mutex::new(own),
                changed: Notify::new(),
                seeds: Mutex::new(config.seeds.iter().map(|name| Seed::new(name, &config)).collect()),
                remembered: Mutex::default(),
                referred: Mutex::default(),
                is_long_alone: AtomicBool::new(false),
                member_addrs: Mutex::default(),
                revoked: watch::Sender::default(),
                revocation_lists: Mutex::default(),
                facts_digests: Mutex::default(),
                without_lists: Mutex::default(),
                status: Mutex::new(MembershipStatus { live: 1, ..Default::default() }),
            });
            let member_receiver = members.subscribe();
            let conflict_receiver = conflict.subscribe();
            let clocks = config.clocks.clone();
            let worker = Worker::new(config, transport, clock, shared.clone(), members, conflict);
            let task = tokio::spawn(worker.run(gossip, stop.clone()));
            Ok(Self { shared, members: member_receiver, conflict: conflict_receiver, clocks, stop, task })
        })
    }

    /// Subscribes to the member list, which initially contains only this node.
    pub fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// Subscribes to the most severe current conflict.
    pub fn conflict(&self) -> watch::Receiver<Option<Conflict>> {
        self.conflict.clone()
    }

    /// Returns the advertised addresses for gossip and for links.
    pub fn addrs(&self) -> [SocketAddr; 2] {
        let own = self.shared.own.lock();
        [own.gossip, own.advertised.me.link]
    }

    /// Advertises other addresses for gossip and for links, which restarts gossip. No other node may have a link to
    /// the old address, because it would ignore this node's state for as long as that link works.
    pub fn set_addrs(&self, [gossip, link]: [SocketAddr; 2]) {
        self.advertise(|own| {
            own.gossip = gossip;
            own.advertised.me.link = link;
        });
    }

    /// Advertises DER-encoded certificate revocation lists.
    pub fn set_revoked(&self, lists: &[Vec<u8>]) {
        let lists = revocations::to_text(lists);
        self.advertise(|own| own.revoked = lists);
    }

    /// Advertises a hash of what this node runs.
    pub fn set_facts_digest(&self, digest: u64) {
        // The next tick publishes it.
        self.shared.own.lock().facts_digest = Some(digest);
    }

    /// Returns the digests that other live nodes advertise, whether they are members or not.
    pub fn facts_digests(&self) -> BTreeMap<NodeId, u64> {
        self.shared.facts_digests.lock().clone()
    }

    /// Updates the local state. The worker publishes it immediately, or once gossip has restarted.
    fn advertise(&self, change: impl FnOnce(&mut LocalState)) {
        change(&mut self.shared.own.lock());
        self.shared.changed.notify_one();
    }

    /// Subscribes to the CRLs that other nodes advertise. Their signatures have not been verified.
    pub fn revoked(&self) -> watch::Receiver<BTreeSet<Vec<u8>>> {
        self.shared.revoked.subscribe()
    }

    /// Returns the CRLs that one other node advertises. Their signatures have not been verified.
    pub fn revocation_lists_of(&self, node: &NodeId) -> Vec<Vec<u8>> {
        self.shared.revocation_lists.lock().get(node).cloned().unwrap_or_default()
    }

    /// Says which gossip addresses to contact besides the seeds, and which to leave alone.
    pub fn set_remembered(&self, addrs: Remembered) {
        *self.shared.remembered.lock() = addrs;
    }

    /// Also contacts these gossip addresses, at which another node has just seen members.
    pub fn set_referred(&self, addrs: Vec<SocketAddr>) {
        *self.shared.referred.lock() = addrs;
    }

    /// Returns the seeds that may refer to other members.
    pub fn seeds(&self) -> Vec<Seed> {
        self.shared.wanted_seeds()
    }

    /// Returns the gossip addresses of the other live members.
    pub fn member_addrs(&self) -> Vec<SocketAddr> {
        self.shared.member_addrs.lock().clone()
    }

    pub fn status(&self) -> MembershipStatus {
        *self.shared.status.lock()
    }

    /// Stops gossip, waiting at most three seconds. Other nodes mark this node down a few seconds later.
    pub async fn stop(&self) {
        self.stop.cancel();
        let _ = timeout(STOP_TIMEOUT, self.exited()).await;
    }

    /// Completes when gossip has ended.
    pub fn exited(&self) -> impl Future<Output = ()> + use<> {
        // The task owns the sender of this channel.
        let mut updates = self.conflict();
        async move { while updates.changed().await.is_ok() {} }
    }
}

impl Gossip for Membership {
    fn set_held(&self, held: PartitionSet) {
        self.clocks.set_established(!held.is_empty());
        self.advertise(|own| own.advertised.held = held);
    }

    fn set_leaving(&self, is_leaving: bool) {
        self.advertise(|own| own.advertised.leaving = is_leaving);
    }

    fn set_stopping(&self) {
        self.advertise(|own| own.advertised.stopping = true);
    }

    fn set_has_lists(&self, has_lists: bool) {
        if self.shared.own.lock().has_lists != Some(has_lists) {
            self.advertise(|own| own.has_lists = Some(has_lists));
        }
    }

    fn set_terms(&self, terms: Terms) {
        if self.shared.own.lock().advertised.terms != terms {
            self.advertise(|own| own.advertised.terms = terms);
        }
    }

    fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    fn sightings(&self) -> Sightings {
        let members = self.member_addrs();
        Sightings {
            has_heard: self.status().observed > 0,
            absent_seeds: self.seeds().into_iter().filter(|seed| !seed.is_among(&members)).collect(),
            without_lists: self.shared.without_lists.lock().clone(),
        }
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Configuration for [`Membership::start`].
#[derive(Clone, Debug)]
pub struct MembershipConfig {
    pub cluster: String,
    pub me: NodeDescriptor,
    /// The UDP address for gossip.
    pub listen: SocketAddr,
    /// The gossip address by which other nodes reach this one.
    pub advertise: SocketAddr,
    /// Gossip addresses of some other nodes, as "host:port".
    pub seeds: Vec<String>,
    /// Interval between gossip rounds, typically 500 ms. A dead node is detected after two to six intervals.
    pub gossip_interval: Duration,
    /// Clock offsets measured by the transport. Stays empty if the transport does not measure them.
    pub clocks: Arc<Clocks>,
}

/// Membership statistics. Counters are cumulative since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// Members that are alive, this node included.
    pub live: usize,
    /// Members that are known and dead.
    pub dead: usize,
    /// Generations of other nodes known to gossip, including non-members.
    pub observed: usize,
    /// Number of gossip restarts.
    pub gossip_restarts: u64,
    /// Number of local pauses longer than a second.
    pub pauses: u64,
    /// Node generations ignored because of invalid gossip state.
    pub ignored: u64,
}

/// State shared by the membership task and its handle.
struct SharedMembership {
    own: Mutex<LocalState>,
    /// Wakes the task when `own` has changed.
    changed: Notify,
    /// In the order of [`MembershipConfig::seeds`].
    seeds: Mutex<Vec<Seed>>,
    remembered: Mutex<Remembered>,
    referred: Mutex<Vec<SocketAddr>>,
    is_long_alone: AtomicBool,
    /// The gossip addresses of the other live members. Never ahead of the published member list.
    member_addrs: Mutex<Vec<SocketAddr>>,
    /// Unverified CRLs advertised by other nodes.
    revoked: watch::Sender<BTreeSet<Vec<u8>>>,
    /// The same lists, by the node that advertises them.
    revocation_lists: Mutex<BTreeMap<NodeId, Vec<Vec<u8>>>>,
    facts_digests: Mutex<BTreeMap<NodeId, u64>>,
    /// Never behind the published member list.
    without_lists: Mutex<BTreeSet<NodeId>>,
    status: Mutex<MembershipStatus>,
}

impl SharedMembership {
    fn wanted_seeds(&self) -> Vec<Seed> {
        let remembered = self.remembered.lock().clone();
        // The members may have taken over or returned to the addresses of former ones.
        let is_lost = self.is_long_alone.load(Relaxed) && !remembered.members.is_empty();
        let mut seeds = self.seeds.lock().clone();
        for seed in seeds.iter_mut().filter(|_| !is_lost) {
            seed.exclude(&remembered.former);
        }
        seeds.retain(|seed| !seed.is_void());
        seeds
    }
}

/// The state to advertise. Only the worker writes it to gossip.
#[derive(Clone, PartialEq)]
struct LocalState {
    advertised: Advertised,
    /// The gossip address by which other nodes reach this one.
    gossip: SocketAddr,
    /// Encoded CRLs.
    revoked: Option<String>,
    facts_digest: Option<u64>,
    /// `None` until the node has opened its tables.
    has_lists: Option<bool>,
}

impl LocalState {
    fn to_keys(&self) -> Vec<(String, String)> {
        let revoked = self.revoked.iter().map(|lists| (revocations::KEY.to_owned(), lists.clone()));
        let digest = self.facts_digest.map(|digest| (gossiper::FACTS_DIGEST.to_owned(), format!("{digest:016x}")));
        let has_lists = self.has_lists.map(|has_lists| (gossiper::HAS_LISTS.to_owned(), has_lists.to_string()));
        self.advertised.to_keys().into_iter().chain(revoked).chain(digest).chain(has_lists).collect()
    }
}

#[cfg(test)]
mod frozen;
#[cfg(test)]
mod tests;
