//! The actor that has all WebRTC swarms that this node owns.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tidings_cluster::NodeId;
use tidings_swarm::Partition;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Command, EXPIRY_INTERVAL, SETTLE_TIME, Swarms, Totals, Verdict};
use crate::Parts;

type Reply = Box<dyn FnOnce(Verdict) + Send>;

/// The handle of this node's actor, which stays valid when the actor is restarted.
pub(crate) struct LocalOwner {
    parts: Parts,
    /// `None` until the first actor has started.
    actor: RwLock<Option<ActorRef<Message>>>,
    /// ractor's mailboxes are unbounded, so each queued command holds one of `capacity` permits.
    permits: Arc<Semaphore>,
    capacity: usize,
    totals: Mutex<Vec<(Partition, Totals)>>,
}

struct OwnerActor(Arc<LocalOwner>);

enum Message {
    Apply {
        from: NodeId,
        partition: Partition,
        command: Command,
        reply: Reply,
        _permit: OwnedSemaphorePermit,
    },
    /// Expires leases, publishes the totals, and schedules the next tick.
    Tick,
}

impl LocalOwner {
    pub(crate) fn new(parts: Parts, capacity: usize) -> Self {
        let permits = Arc::new(Semaphore::new(capacity.min(Semaphore::MAX_PERMITS)));
        Self { parts, actor: RwLock::default(), permits, capacity, totals: Mutex::default() }
    }

    /// Starts an actor without peers on the current runtime, and returns when it has failed. Its successor needs no
    /// refill, because nodes register their peers again when they find their leases gone.
    pub(crate) async fn run(self: Arc<Self>) {
        let Ok((actor, exited)) = Actor::spawn(None, OwnerActor(self.clone()), ()).await else { return };
        *self.actor.write() = Some(actor);
        let _ = exited.await;
    }

    /// Queues a command of the node `from`. `reply` is dropped if the actor is overloaded or fails.
    pub(crate) fn send(&self, from: NodeId, partition: Partition, command: Command, reply: Reply) {
        let fill = 1.0 - self.permits.available_permits() as f32 / self.capacity as f32;
        self.parts.access.report_fill(fill, self.parts.outcomes.now());
        if let Ok(_permit) = self.permits.clone().try_acquire_owned()
            && let Some(actor) = &*self.actor.read()
            && actor.cast(Message::Apply { from, partition, command, reply, _permit }).is_ok()
        {
            return;
        }
        self.parts.router.owners().shed.fetch_add(1, Relaxed);
    }

    /// Returns the totals of each partition at the actor's last tick.
    pub(crate) fn totals(&self) -> Vec<(Partition, Totals)> {
        self.totals.lock().clone()
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn kill(&self) {
        if let Some(actor) = &*self.actor.read() {
            actor.kill();
        }
    }
}

impl Actor for OwnerActor {
    type Msg = Message;
    type State = Swarms;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<Message>, (): ()) -> Result<Swarms, ActorProcessingErr> {
        myself.send_after(EXPIRY_INTERVAL, || Message::Tick);
        // A standalone node registers all its peers before its next announce.
        let settle_time = if self.0.parts.router.cluster().is_some() { SETTLE_TIME } else { Duration::ZERO };
        Ok(Swarms::new(self.0.parts.outcomes.now() + settle_time))
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        swarms: &mut Swarms,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.0.parts.outcomes.now();
        match message {
            Message::Apply { from, partition, command, reply, .. } => {
                reply(swarms.apply(&from, partition, command, now, (self.0.parts.random)()));
            }
            Message::Tick => {
                swarms.expire(now);
                *self.0.totals.lock() = swarms.totals();
                myself.send_after(EXPIRY_INTERVAL, || Message::Tick);
            }
        }
        Ok(())
    }
}
