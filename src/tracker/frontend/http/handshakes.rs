//! Keeps TLS handshakes from delaying the other requests of their thread.
//!
//! One step of a handshake takes as long as 50 to 200 UDP announces. tokio runs all runnable tasks in turn, so hundreds
//! of handshakes would let the UDP frontend read only a few batches per second.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::timeout;

/// Longest wait for the first step. The other steps wait about as long, and all must fit into a client's ten seconds.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The handshake was not begun, because the thread has too many.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shed;

/// The queue of the handshakes of one listener on one thread.
#[derive(Default)]
pub(super) struct Handshakes {
    /// Held for one step. tokio's lock is fair.
    turn: Mutex<()>,
}

impl Handshakes {
    /// Runs `handshake`. Before each of its steps, the thread polls its sockets and serves their requests.
    pub(super) async fn run<F: Future>(&self, handshake: F) -> Result<F::Output, Shed> {
        let mut handshake = pin!(handshake);
        let mut turn = timeout(MAX_WAIT, self.turn.lock()).await.map_err(|_| Shed)?;
        loop {
            // Returns once no other task is runnable, or after 61 polls of others, so handshakes cannot starve either.
            yield_now().await;
            if let Poll::Ready(output) = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await {
                return Ok(output);
            }
            drop(turn);
            until_woken().await;
            turn = self.turn.lock().await;
        }
    }
}

/// Suspends the task until any of the wakers that it has registered is called.
async fn until_woken() {
    let mut has_waited = false;
    poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;

    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;
    use crate::net::yield_once;

    /// Starts 500 handshakes of two steps each, and counts the steps.
    fn start(handshakes: &Arc<Handshakes>, steps: &Arc<AtomicU32>) -> JoinSet<Result<(), Shed>> {
        let mut tasks = JoinSet::new();
        for _ in 0..500 {
            let handshakes = handshakes.clone();
            let steps = steps.clone();
            let handshake = async move {
                steps.fetch_add(1, Relaxed);
                sleep(Duration::from_millis(50)).await;
                steps.fetch_add(1, Relaxed);
            };
            tasks.spawn(async move { handshakes.run(handshake).await });
        }
        tasks
    }

    #[tokio::test(start_paused = true)]
    async fn busy_frontend_waits_for_one_step_at_most() {
        let steps = Arc::default();
        let tasks = start(&Arc::default(), &steps);
        let frontend = tokio::spawn(async move {
            let mut batches = 0;
            while steps.load(Relaxed) < 500 {
                let before = steps.load(Relaxed);
                yield_once().await;
                assert!(steps.load(Relaxed) <= before + 1);
                batches += 1;
            }
            batches
        });
        assert!(frontend.await.unwrap() >= 10 * 500, "a frontend with a backlog gets most turns");
        assert_eq!(tasks.join_all().await.iter().flatten().count(), 500);
    }

    #[tokio::test(start_paused = true)]
    async fn only_handshakes_that_have_not_begun_are_shed() {
        let handshakes = Arc::<Handshakes>::default();
        let steps = Arc::<AtomicU32>::default();
        let begun = start(&handshakes, &steps);
        sleep(Duration::from_millis(10)).await;

        let turn = handshakes.turn.lock().await;
        let waiting = start(&handshakes, &steps);
        assert!(waiting.join_all().await.iter().all(|result| *result == Err(Shed)));
        assert_eq!(steps.load(Relaxed), 500);
        drop(turn);
        assert!(begun.join_all().await.iter().all(Result::is_ok));
    }
}
