//! Honest traffic beside a test.
//!
//! | Generator | Sends |
//! |---|---|
//! | [`beside`] | Any request, after the previous one of its client has ended |
//! | [`open_loop`] | Any request on a schedule, whatever the replies |
//! | [`Announcer`] | UDP announces on a schedule, at rates that are too high for a thread per request |
//! | [`Population`] | The announces of peers that arrive, renew, stop and expire during a long run |

#![expect(clippy::disallowed_methods, reason = "announces in real time")]

mod announcer;
mod clients;
mod population;

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{JoinHandle, scope, sleep};
use std::time::{Duration, Instant};

pub use self::announcer::Announcer;
pub use self::population::{Activity, Audit, Population, Schedule};

/// The outcome of one request. Times count from the start of its generator.
#[derive(Clone, Copy)]
pub struct Sample {
    pub sent: Duration,
    /// The last time at which the reply is known to have been missing. A stall of the client cannot raise it.
    pub still_missing: Duration,
    /// When the reply was read, or `None` if the request was not served.
    pub answered: Option<Duration>,
}

impl Sample {
    /// Returns the time until the reply was read, or [`Duration::MAX`] if the request was not served.
    pub fn latency(&self) -> Duration {
        self.answered.map_or(Duration::MAX, |answered| answered.saturating_sub(self.sent))
    }
}

/// Calls `request` with its number once per `interval`, from `start` on for `duration`. It returns whether it was served.
///
/// Each request has its own thread, so that none waits for another. It counts as sent when it was due, so that a late
/// client hides nothing.
pub fn open_loop(
    start: Instant,
    interval: Duration,
    duration: Duration,
    request: impl Fn(u32) -> bool + Sync,
) -> Vec<Sample> {
    let schedule = (0u32..).take_while(|number| interval * *number < duration);
    let paced = schedule.inspect(|number| sleep((interval * *number).saturating_sub(start.elapsed())));
    concurrently(paced, |number: u32| {
        let sent = interval * number;
        Sample { sent, still_missing: sent, answered: request(number).then(|| start.elapsed()) }
    })
}

/// Runs `test` while each of `clients` is called on a thread of its own: at least once, and again after each `pause`.
pub fn beside<T>(pause: Duration, clients: impl IntoIterator<Item: FnMut() + Send>, test: impl FnOnce() -> T) -> T {
    let done = &AtomicBool::new(false);
    scope(|threads| {
        let _guard = SetOnDrop(done);
        for client in clients {
            threads.spawn(move || repeat(pause, done, client));
        }
        test()
    })
}

/// Calls `client` for each of `inputs` on a thread of its own, and returns the results in order.
pub fn concurrently<I: Send, T: Send>(inputs: impl IntoIterator<Item = I>, client: impl Fn(I) -> T + Sync) -> Vec<T> {
    scope(|threads| {
        let running: Vec<_> = inputs.into_iter().map(|input| threads.spawn(|| client(input))).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn repeat(pause: Duration, done: &AtomicBool, mut step: impl FnMut()) {
    loop {
        step();
        sleep(pause);
        if done.load(Relaxed) {
            return;
        }
    }
}

/// Sets a flag when dropped, so that a panic stops the other threads of a scope.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// A thread that repeats a step until this is dropped. Dropping it passes on a panic of the thread.
pub struct Background {
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    pub fn repeat(pause: Duration, step: impl FnMut() + Send + 'static) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        Self { done: done.clone(), thread: Some(std::thread::spawn(move || repeat(pause, &done, step))) }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.done.store(true, Relaxed);
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join)
            && !std::thread::panicking()
        {
            resume_unwind(panic);
        }
    }
}
