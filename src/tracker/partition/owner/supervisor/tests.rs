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
        let runtimes: Vec<_> = (0..2).map(|_| Builder::new_multi_thread().worker_threads(1).build().unwrap()).collect();
        let thread = |runtime: &Runtime| OwnerThread { runtime: runtime.handle().clone(), ..OwnerThread::current() };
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
