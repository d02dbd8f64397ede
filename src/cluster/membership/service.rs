//! Runs gossip, restarts it when it fails, and publishes the typed member list.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chitchat::transport::Transport;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::gossip::clocks::Clocks;
use crate::membership::advertised::Advertised;
use crate::membership::conflict::Conflict;
use crate::membership::member::{Members, PartitionSet};
use crate::membership::revocations;
use tidings_common::clock::Clock;

mod gossiper;
mod types;
mod worker;

use types::{Own, SharedMembership};
use worker::Worker;

pub use types::{MembershipConfig, MembershipError, MembershipStatus};

/// How long [`Membership::stop`] waits for the task.
const STOP: Duration = Duration::from_secs(3);

/// This node's part in the cluster's membership. Dropping it ends gossip abruptly, as a crash would.
pub struct Membership {
    shared: Arc<SharedMembership>,
    members: watch::Receiver<Arc<Members>>,
    conflict: watch::Receiver<Option<Conflict>>,
    clocks: Arc<Clocks>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Membership {
    /// Starts gossip, as a task on the caller's runtime.
    ///
    /// # Errors
    /// See [`MembershipError`]. Unreachable seeds are not an error.
    pub async fn start(
        config: MembershipConfig,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, MembershipError> {
        let advertised = Advertised { me: config.me.clone(), leaving: false, held: PartitionSet::default() };
        let members = watch::Sender::new(Arc::new(Members(vec![advertised.member(true)])));
        let own = Own { advertised, revoked: None };
        let conflict = watch::Sender::new(None);
        let stop = watch::Sender::new(false);
        let gossip = gossiper::start(&config, config.me.incarnation, &[], own.to_keys(), &*transport).await?;
        let shared = Arc::new(SharedMembership {
            own: Mutex::new(own),
            changed: Notify::new(),
            revoked: watch::Sender::default(),
            status: Mutex::new(MembershipStatus { live: 1, last_update: clock.uptime(), ..Default::default() }),
        });
        let (member_receiver, conflict_receiver) = (members.subscribe(), conflict.subscribe());
        let clocks = config.clocks.clone();
        let worker = Worker::new(config, transport, clock, shared.clone(), members, conflict);
        let task = tokio::spawn(worker.run(gossip, stop.subscribe()));
        Ok(Self { shared, members: member_receiver, conflict: conflict_receiver, clocks, stop, task })
    }

    /// The members; initially only this node.
    pub fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// The current conflict between this node and others, if any.
    pub fn conflict(&self) -> watch::Receiver<Option<Conflict>> {
        self.conflict.clone()
    }

    /// Advertises the partitions that this node holds.
    pub fn set_held(&self, held: PartitionSet) {
        self.clocks.set_established(!held.is_empty());
        self.advertise(|own| own.advertised.held = held);
    }

    /// Advertises that this node is about to leave.
    pub fn set_leaving(&self) {
        self.advertise(|own| own.advertised.leaving = true);
    }

    /// Advertises lists of revoked certificates.
    pub fn set_revoked(&self, lists: &[Vec<u8>]) {
        let lists = revocations::to_text(lists);
        self.advertise(|own| own.revoked = lists);
    }

    /// Changes what the membership task passes on to gossip, which it does at once, or as soon as gossip runs again.
    fn advertise(&self, change: impl FnOnce(&mut Own)) {
        change(&mut self.shared.own.lock());
        self.shared.changed.notify_one();
    }

    /// The lists of revoked certificates that other nodes advertise. Anyone with the gossip key could have made them.
    pub fn revoked(&self) -> watch::Receiver<BTreeSet<Vec<u8>>> {
        self.shared.revoked.subscribe()
    }

    /// The clocks of the nodes that were heard recently.
    pub fn clocks(&self) -> &Arc<Clocks> {
        &self.clocks
    }

    pub fn status(&self) -> MembershipStatus {
        *self.shared.status.lock()
    }

    /// Stops gossip; other nodes mark this one down some seconds later. Takes at most [`STOP`].
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        let _ = timeout(STOP, &mut self.task).await;
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests;
