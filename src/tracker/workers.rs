//! Supervision of a node's long-running tasks.
//!
//! A worker runs until its group is stopped. If it panics or returns before that, the failure is logged and counted,
//! and the worker is either restarted with exponential backoff or marked as failed.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tidings_api::{WorkerState, WorkerStatus};
use tidings_common::task::BoxFuture;
pub use tidings_common::task::run_blocking;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// A worker that ran for this long restarts with the minimum backoff again.
const STABLE_RUN: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The status of all workers of a node.
#[derive(Clone, Default)]
pub struct WorkerRegistry(Arc<Mutex<Vec<WorkerStatus>>>);

impl WorkerRegistry {
    /// Creates a group of workers that stop together.
    pub fn group(&self) -> Workers {
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        Workers { registry: self.clone(), stop, tasks, max_backoff: MAX_BACKOFF }
    }

    /// Returns the status of every worker, sorted by name.
    pub fn status(&self) -> Vec<WorkerStatus> {
        let mut workers = self.0.lock().clone();
        workers.sort_by(|a, b| a.name.cmp(&b.name));
        workers
    }

    fn register(&self, name: &str) -> StatusSlot {
        let mut workers = self.0.lock();
        workers.push(WorkerStatus { name: name.into(), state: WorkerState::Running, failures: 0, last_error: None });
        StatusSlot { registry: self.clone(), index: workers.len() - 1, name: name.into() }
    }
}

/// A group of workers, which are cancelled when it is dropped.
///
/// Workers run on the runtime that is current when they are spawned. Their names are metric labels and must be unique
/// within the node.
pub struct Workers {
    registry: WorkerRegistry,
    stop: CancellationToken,
    tasks: TaskTracker,
    max_backoff: Duration,
}

impl Workers {
    /// Always restarts after the minimum delay. For workers that process client input, where a growing backoff would
    /// let an occasional bad request keep the service down.
    pub fn without_backoff(mut self) -> Self {
        self.max_backoff = MIN_BACKOFF;
        self
    }

    /// Spawns a worker that is restarted after a failure. Each run gets a clone of `state`.
    pub fn spawn<S, F>(&self, name: &str, state: S, mut run: impl FnMut(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, Box::new(move || run(state.clone()).boxed()));
    }

    /// Is not generic, so that the supervision is compiled once rather than for each worker.
    fn spawn_boxed(&self, name: &str, mut run: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>) {
        let slot = self.registry.register(name);
        let stop = self.stop_token();
        let max_backoff = self.max_backoff;
        self.tasks.spawn(async move {
            let mut backoff = MIN_BACKOFF;
            while !stop.is_cancelled() {
                slot.set_state(WorkerState::Running);
                let started = Instant::now();
                let error = exit_cause(stop.run_until_cancelled(run())).await;
                if stop.is_cancelled() {
                    break;
                }
                slot.record_failure(WorkerState::Restarting, error);
                if started.elapsed() >= STABLE_RUN {
                    backoff = MIN_BACKOFF;
                }
                stop.run_until_cancelled(sleep(backoff)).await;
                backoff = (backoff * 2).min(max_backoff);
            }
            slot.set_state(WorkerState::Stopped);
        });
    }

    /// Spawns a worker that cannot be restarted, and that shuts down by itself once its token is cancelled.
    pub fn spawn_graceful<F>(&self, name: &str, run: impl FnOnce(CancellationToken) -> F)
    where
        F: Future + Send + 'static,
    {
        let stop = self.stop_token();
        let worker = run(stop.clone());
        self.spawn_graceful_boxed(name, stop, Box::pin(async { drop(worker.await) }));
    }

    fn spawn_graceful_boxed(&self, name: &str, stop: CancellationToken, worker: BoxFuture<'static, ()>) {
        let slot = self.registry.register(name);
        self.tasks.spawn(async move {
            let error = exit_cause(worker).await;
            if stop.is_cancelled() {
                slot.set_state(WorkerState::Stopped);
            } else {
                slot.record_failure(WorkerState::Failed, error);
            }
        });
    }

    /// Registers an actor, thread or task that is managed elsewhere. It has failed once `exited` completes.
    pub fn monitor(&self, name: &str, exited: impl Future + Send + 'static) {
        self.spawn_graceful(name, |stop| async move { drop(stop.run_until_cancelled(exited).await) });
    }

    /// Returns a token that is cancelled when the group stops.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Cancels the workers and waits for them to exit.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        if timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(event = "worker_stop_timeout", workers = self.tasks.len(), "timed out stopping workers");
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Runs the tasks of a current-thread runtime on this thread, until `stop` is cancelled.
///
/// The scheduler's loop is generic, so this function makes it a part of this crate, which is fully optimised.
pub fn run_until_cancelled(runtime: &Runtime, stop: &CancellationToken) {
    runtime.block_on(stop.cancelled());
}

struct StatusSlot {
    registry: WorkerRegistry,
    index: usize,
    name: String,
}

impl StatusSlot {
    fn set_state(&self, state: WorkerState) {
        self.registry.0.lock()[self.index].state = state;
    }

    fn record_failure(&self, state: WorkerState, error: &'static str) {
        let worker = &*self.name;
        let restarting = state == WorkerState::Restarting;
        tracing::error!(event = "worker_failed", worker, restarting, "worker {error}; please report this bug");
        let status = &mut self.registry.0.lock()[self.index];
        status.state = state;
        status.failures += 1;
        status.last_error = Some(error.into());
    }
}

/// Runs a worker to its end. The message of a panic may quote client data, so it is left to the panic hook.
async fn exit_cause(worker: impl Future) -> &'static str {
    let mut worker = pin!(worker);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| worker.as_mut().poll(cx))) {
        Ok(poll) => poll.map(|_| "exited unexpectedly"),
        Err(_) => Poll::Ready("panicked"),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;

    fn status(registry: &WorkerRegistry) -> (WorkerState, u64, String) {
        let status = registry.status().remove(0);
        (status.state, status.failures, status.last_error.unwrap_or_default())
    }

    /// Runs a worker that panics after each of `lifetimes`. Returns the restart delays in milliseconds.
    async fn restart_delays(workers: &Workers, lifetimes: &[Duration]) -> Vec<u128> {
        let (sender, mut starts) = mpsc::unbounded_channel();
        let mut remaining = Vec::from(lifetimes).into_iter();
        workers.spawn("flaky", sender, move |sender| {
            let lifetime = remaining.next();
            async move {
                sender.send(Instant::now()).unwrap();
                let Some(lifetime) = lifetime else { return pending().await };
                sleep(lifetime).await;
                panic!("deliberate failure");
            }
        });
        let mut previous = starts.recv().await.unwrap();
        let mut delays = Vec::new();
        for lifetime in lifetimes {
            let start = starts.recv().await.unwrap();
            delays.push((start - previous - *lifetime).as_millis());
            previous = start;
        }
        delays
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_with_capped_exponential_backoff() {
        let registry = WorkerRegistry::default();
        let workers = registry.group();
        let delays = restart_delays(&workers, &[&[Duration::ZERO; 13][..], &[STABLE_RUN]].concat()).await;
        assert_eq!(delays[..3], [20, 40, 80]);
        assert_eq!(delays[10..], [20_480, 30_000, 30_000, 20]);
        assert_eq!(status(&registry), (WorkerState::Running, 14, "panicked".into()));
        workers.stop().await;
        assert_eq!(status(&registry), (WorkerState::Stopped, 14, "panicked".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn backoff_can_be_disabled() {
        let workers = WorkerRegistry::default().group().without_backoff();
        assert_eq!(restart_delays(&workers, &[Duration::ZERO; 3]).await, [20; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn early_return_counts_as_failure() {
        let registry = WorkerRegistry::default();
        let workers = registry.group();
        workers.spawn("short", (), |()| async {});
        sleep(MIN_BACKOFF / 2).await;
        assert_eq!(status(&registry), (WorkerState::Restarting, 1, "exited unexpectedly".into()));
        drop(workers);
        sleep(MAX_BACKOFF).await;
        assert_eq!(status(&registry), (WorkerState::Stopped, 1, "exited unexpectedly".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn monitored_task_stays_failed() {
        let registry = WorkerRegistry::default();
        let workers = registry.group();
        workers.monitor("actor", run_blocking::<()>(|| panic!("deliberate failure")));
        sleep(MAX_BACKOFF).await;
        assert_eq!(status(&registry), (WorkerState::Failed, 1, "panicked".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn stop_waits_for_graceful_shutdown() {
        let registry = WorkerRegistry::default();
        let drain = Duration::from_secs(3);
        let workers = registry.group();
        let start = Instant::now();
        workers.spawn_graceful("listener", |stop| async move {
            stop.cancelled().await;
            sleep(drain).await;
        });
        workers.stop().await;
        assert_eq!((start.elapsed(), status(&registry)), (drain, (WorkerState::Stopped, 0, String::new())));
    }
}
