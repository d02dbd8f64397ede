//! Starts owners, restarts them on failure, and moves them between threads.
//!
//! An actor cannot change its thread, so the supervisor starts a successor on the new one. Messages collect in the
//! successor's mailbox until the old actor has emptied its own and passed on its state, so none is lost or reordered.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tidings_common::task::BoxFuture;
use tidings_telemetry::event_loop::EventLoop;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::actor::{Owner, OwnerContext, OwnerPhase, OwnerState};
use super::handle::{OwnerHandle, OwnerIndex, OwnerStatus, Owners};
use super::message::OwnerMessage;
use crate::net::outbox::Outbox;

/// Delay before restarting a failed owner, so that a crash loop does not saturate a core.
const RESTART_DELAY: Duration = Duration::from_millis(20);

/// Delay before retrying a failed start.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time for a thread to start an owner's successor. One that hangs must not hold up restarts elsewhere.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A thread that runs owners.
#[derive(Clone)]
pub struct OwnerThread {
    pub runtime: Handle,
    pub outbox: Arc<Outbox>,
    /// Ticks the owners of this thread.
    pub event_loop: Arc<EventLoop>,
}

impl OwnerThread {
    /// Returns the calling thread, without UDP sockets, for tests and simulations that tick the owners themselves.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[cfg(any(test, feature = "test-util"))]
    pub fn current() -> Self {
        let outbox = Arc::new(Outbox::new(Vec::new().into()));
        Self { runtime: Handle::current(), outbox, event_loop: Arc::new(EventLoop::new("current".into())) }
    }
}

/// Callback that restores the data of an owner after it has restarted.
pub(crate) type Refill = Arc<dyn Fn(OwnerIndex) + Send + Sync>;

/// Startup arguments of the [`Supervisor`].
pub struct SupervisorArguments {
    /// Shared by all owners.
    pub common: Arc<OwnerContext>,
    /// Registry to which started owners are added.
    pub owners: Arc<Owners>,
    /// The threads that may run owners. At first, all do.
    pub threads: Vec<OwnerThread>,
    /// The number of owners, per thread.
    pub owners_per_thread: usize,
    /// Maximum requests in flight per owner.
    pub in_flight: usize,
    /// Seed for peer selection.
    pub seed: u64,
    /// Called after each owner restart.
    pub refill: Refill,
}

/// The actor that supervises all owners of the node.
pub struct Supervisor;

impl Supervisor {
    /// Starts the supervisor on the current runtime, and the owners on their threads.
    ///
    /// # Errors
    /// If an actor fails to start.
    pub fn start(arguments: SupervisorArguments) -> BoxFuture<'static, Result<ActorRef<SupervisorMessage>, SpawnErr>> {
        Box::pin(async { Ok(Self::spawn(None, Self, arguments).await?.0) })
    }
}

/// A message to the [`Supervisor`].
pub enum SupervisorMessage {
    /// Starts an owner that has failed, without its peers.
    Restart(OwnerIndex),
    /// Moves the owners to the first `n` threads: owner `i` to thread `i % n`.
    UseThreads(usize),
}

pub struct SupervisorState {
    arguments: SupervisorArguments,
    /// The actor that receives each owner's messages; `None` while the owner waits for its restart.
    actors: Vec<Option<ActorId>>,
}

impl Actor for Supervisor {
    type Msg = SupervisorMessage;
    type State = SupervisorState;
    type Arguments = SupervisorArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<SupervisorMessage>,
        arguments: SupervisorArguments,
    ) -> Result<SupervisorState, ActorProcessingErr> {
        arguments.owners.threads.store(arguments.threads.len(), Relaxed);
        let count = arguments.threads.len() * arguments.owners_per_thread;
        let mut state = SupervisorState { arguments, actors: vec![None; count] };
        for at in 0..count {
            state.start(OwnerIndex(at), &myself).await?;
        }
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMessage::Restart(owner) => state.restart(owner, &myself).await,
            SupervisorMessage::UseThreads(count) => state.use_threads(count, &myself).await,
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let SupervisionEvent::ActorFailed(cell, error) = event else { return Ok(()) };
        if let Some(at) = state.actors.iter().position(|actor| *actor == Some(cell.get_id())) {
            state.actors[at] = None;
            let requests = state.arguments.owners.load()[at].status().in_flight.load(Relaxed);
            tracing::error!(event = "owner_failed", owner = at, requests, %error, "owner actor failed; restarting");
            myself.send_after(RESTART_DELAY, move || SupervisorMessage::Restart(OwnerIndex(at)));
        }
        Ok(())
    }
}

impl SupervisorState {
    async fn restart(&mut self, owner: OwnerIndex, myself: &ActorRef<SupervisorMessage>) {
        if let Err(error) = self.start(owner, myself).await {
            // The other owners keep running, and still need their supervisor.
            tracing::error!(event = "owner_start_failed", owner = owner.0, %error, "cannot start owner; retrying");
            myself.send_after(RETRY_DELAY, move || SupervisorMessage::Restart(owner));
            return;
        }
        self.arguments.owners.restarts.fetch_add(1, Relaxed);
        (self.arguments.refill)(owner);
    }

    async fn start(&mut self, owner: OwnerIndex, myself: &ActorRef<SupervisorMessage>) -> Result<(), SpawnErr> {
        let SupervisorArguments { common, owners, seed, .. } = &mut self.arguments;
        // A restarted owner must not repeat its predecessor's random sequence.
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let status = Arc::new(OwnerStatus::default());
        let state = OwnerState::new(common.clone(), status.clone(), owners, *seed);
        let thread = self.thread_for(owner);
        status.thread.store(thread, Relaxed);
        let actor = self.spawn(thread, OwnerPhase::Serving(state), myself).await?;
        self.actors[owner.0] = Some(actor.get_id());
        self.arguments.owners.set(owner, &OwnerHandle::new(actor, status, self.arguments.in_flight));
        Ok(())
    }

    async fn use_threads(&mut self, count: usize, myself: &ActorRef<SupervisorMessage>) {
        self.arguments.owners.threads.store(count.clamp(1, self.arguments.threads.len()), Relaxed);
        let handles = Vec::clone(&self.arguments.owners.load());
        for (at, handle) in handles.iter().enumerate() {
            let thread = self.thread_for(OwnerIndex(at));
            if self.actors[at].is_none() || handle.status().thread.load(Relaxed) == thread {
                continue;
            }
            let (sender, receiver) = oneshot::channel();
            let Ok(Ok(successor)) =
                timeout(MOVE_TIMEOUT, self.spawn(thread, OwnerPhase::Waiting(receiver), myself)).await
            else {
                // The owner keeps serving where it is. A successor that starts late ends for want of the state.
                tracing::debug!(event = "owner_move_failed", owner = at, thread, "cannot move owner");
                continue;
            };
            self.actors[at] = Some(successor.get_id());
            handle.status().thread.store(thread, Relaxed);
            handle.redirect(successor, sender);
        }
    }

    fn thread_for(&self, owner: OwnerIndex) -> usize {
        owner.0 % self.arguments.owners.threads.load(Relaxed)
    }

    async fn spawn(
        &self,
        thread: usize,
        phase: OwnerPhase,
        myself: &ActorRef<SupervisorMessage>,
    ) -> Result<ActorRef<OwnerMessage>, SpawnErr> {
        let thread = &self.arguments.threads[thread];
        let started = Owner::spawn_linked(None, Owner(thread.clone()), phase, myself.get_cell());
        // ractor handles an actor's messages on the runtime that starts it.
        let (actor, _) =
            thread.runtime.spawn(started).await.map_err(|error| SpawnErr::StartupFailed(error.into()))??;
        Ok(actor)
    }
}

#[cfg(test)]
mod tests {
    //! Owners that move between real threads.

    use std::thread::{self, ThreadId};

    use parking_lot::Mutex;
    use tidings_swarm::Partition;
    use tokio::runtime::{Builder, Runtime};
    use tokio::time::sleep;

    use super::*;
    use crate::partition::owner::tests::{TestClock, context};

    struct Fixture {
        supervisor: ActorRef<SupervisorMessage>,
        owners: Arc<Owners>,
        runtimes: Vec<Runtime>,
    }

    impl Fixture {
        /// Starts two threads with one owner each.
        async fn start() -> Self {
            let common = context(Arc::new(TestClock::default()));
            let owners = Arc::new(Owners::new(common.hash, common.partitions));
            let runtimes: Vec<_> =
                (0..2).map(|_| Builder::new_multi_thread().worker_threads(1).build().unwrap()).collect();
            let thread =
                |runtime: &Runtime| OwnerThread { runtime: runtime.handle().clone(), ..OwnerThread::current() };
            let arguments = SupervisorArguments {
                common,
                owners: owners.clone(),
                threads: runtimes.iter().map(thread).collect(),
                owners_per_thread: 1,
                in_flight: usize::MAX,
                seed: 1,
                refill: Arc::new(|_| {}),
            };
            let (supervisor, _) = Supervisor::spawn(None, Supervisor, arguments).await.unwrap();
            Self { supervisor, owners, runtimes }
        }

        fn use_threads(&self, count: usize) {
            self.supervisor.cast(SupervisorMessage::UseThreads(count)).unwrap();
        }

        /// Runs `visit` on the second owner, which is the one that moves.
        fn send(&self, visit: impl FnOnce() + Send + 'static) {
            self.owners.load()[1]
                .send(OwnerMessage::Visit(crate::partition::owner::Visit(Box::new(|_, _| visit()))))
                .unwrap();
        }

        async fn thread_of(&self, owner: u16) -> Option<ThreadId> {
            self.owners.visit(Partition(owner), |_, _| thread::current().id()).await
        }

        /// Waits until the second owner answers, on the thread that `count` threads give it.
        async fn wait_for_threads(&self, count: usize) {
            let first = self.thread_of(0).await.unwrap();
            for _ in 0..10_000 {
                if self.thread_of(1).await.is_some_and(|second| (second == first) == (count == 1)) {
                    return;
                }
                sleep(Duration::from_millis(1)).await;
            }
            panic!("the owners are not on {count} threads");
        }
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            for runtime in self.runtimes.drain(..) {
                runtime.shutdown_background();
            }
        }
    }

    #[tokio::test]
    async fn moving_owner_handles_every_message_once_and_in_order() {
        let fixture = Arc::new(Fixture::start().await);
        let before = fixture.owners.load()[1].clone();
        let handled = Arc::new(Mutex::new(Vec::new()));
        let sender = thread::spawn({
            let fixture = fixture.clone();
            let handled = handled.clone();
            move || {
                for number in 0..50_000 {
                    let handled = handled.clone();
                    fixture.send(move || handled.lock().push(number));
                }
            }
        });
        let mut moves = 0;
        while !sender.is_finished() || moves < 10 {
            fixture.use_threads(1 + moves % 2);
            moves += 1;
            sleep(Duration::ZERO).await;
        }
        sender.join().unwrap();
        for count in [2, 1, 2] {
            fixture.use_threads(count);
            fixture.wait_for_threads(count).await;
        }
        assert!(handled.lock().iter().copied().eq(0..50_000));
        assert!(before.is_same(&fixture.owners.load()[1]));
        assert_eq!(fixture.owners.restarts.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn owner_that_fails_around_a_move_is_restarted_once() {
        // The failure comes after the moves have begun, as they begin, and just before.
        for (fail_after, move_after) in [(100, 0), (0, 0), (0, 10)] {
            for moves in [&[1][..], &[1, 2], &[1, 2, 1]] {
                let fixture = Fixture::start().await;
                let before = fixture.owners.load()[1].clone();
                fixture.send(move || {
                    thread::sleep(Duration::from_millis(fail_after));
                    panic!("deliberate failure");
                });
                sleep(Duration::from_millis(move_after)).await;
                for count in moves {
                    fixture.use_threads(*count);
                }
                fixture.wait_for_threads(moves[moves.len() - 1]).await;
                sleep(5 * RESTART_DELAY).await;
                assert_eq!(fixture.owners.restarts.load(Relaxed), 1, "{fail_after} {move_after} {moves:?}");
                assert!(!before.is_same(&fixture.owners.load()[1]));
                assert_eq!(fixture.supervisor.get_children().len(), 2);
            }
        }
    }

    #[tokio::test]
    async fn owner_stays_where_it_is_if_the_other_thread_hangs() {
        let fixture = Fixture::start().await;
        let before = fixture.thread_of(1).await.unwrap();
        let (release, hang) = std::sync::mpsc::channel::<()>();
        fixture.runtimes[0].spawn(async move { hang.recv() });
        fixture.use_threads(1);
        sleep(MOVE_TIMEOUT + 10 * RESTART_DELAY).await;
        assert_eq!(fixture.thread_of(1).await, Some(before));
        assert_eq!(fixture.owners.load()[1].status().thread.load(Relaxed), 1, "its own thread keeps ticking it");

        fixture.use_threads(2);
        fixture.send(|| panic!("deliberate failure"));
        let restarted = async {
            while fixture.thread_of(1).await.is_none() {
                sleep(RESTART_DELAY).await;
            }
        };
        timeout(30 * MOVE_TIMEOUT, restarted).await.expect("the supervisor waits for the other thread");
        drop(release);
        fixture.wait_for_threads(2).await;
        assert_eq!(fixture.owners.restarts.load(Relaxed), 1);
    }
}
