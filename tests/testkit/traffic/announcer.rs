//! UDP announces at a fixed rate and without retries, to measure latency, gaps and loss.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::clients::Hosts;
use super::{Background, Sample};
use crate::route::Route;
use crate::udp_client::Announce;
use crate::wait::wait_for;

const TICK: Duration = Duration::from_millis(1);

/// Announces until it is dropped. All times count from its start.
pub struct Announcer {
    started: Instant,
    /// The transaction id of an announce is the index of its sample.
    samples: Arc<Mutex<Vec<Sample>>>,
    refusals: Arc<AtomicU64>,
    _thread: Background,
}

impl Announcer {
    /// Connects over all `routes`, and then lets them take turns. `announce` returns each announce by its number.
    pub fn start(routes: impl IntoIterator<Item = Route>, per_second: u32, announce: fn(usize) -> Announce) -> Self {
        let mut hosts = Hosts::new(routes.into_iter().map(|route| route.udp().unwrap()));
        hosts.connect();
        let refusals = hosts.refusals.clone();
        let started = Instant::now();
        let samples = Arc::<Mutex<Vec<Sample>>>::default();
        let shared = samples.clone();
        let mut previous_tick = Duration::ZERO;
        let thread = Background::repeat(TICK, move || {
            let mut samples = shared.lock();
            let now = started.elapsed();
            hosts.receive(|transaction, _| {
                if let Some(sample) = samples.get_mut(transaction as usize)
                    && sample.answered.is_none()
                {
                    sample.still_missing = previous_tick;
                    sample.answered = Some(started.elapsed());
                }
            });
            previous_tick = now;
            for number in samples.len()..(now * per_second).as_secs() as usize {
                hosts.send(number, &announce(number), number as u32);
                samples.push(Sample { sent: started.elapsed(), still_missing: Duration::MAX, answered: None });
            }
        });
        Self { started, samples, refusals, _thread: thread }
    }

    /// Returns the number of error replies so far. Their announces count as unanswered.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the announces sent between `then` and now, after waiting up to `timeout` for those still in flight.
    pub fn samples_since(&self, then: Duration, timeout: Duration) -> Vec<Sample> {
        let period = then..self.now();
        wait_for("the last replies", || {
            let all = self.samples.lock();
            // A later announce shows that the replies until then have been read.
            let is_over = all.last()?.sent >= period.end + timeout;
            let samples: Vec<_> = all.iter().filter(|sample| period.contains(&sample.sent)).copied().collect();
            assert!(!samples.is_empty(), "no announces were sent");
            (is_over || samples.iter().all(|sample| sample.answered.is_some())).then_some(samples)
        })
    }

    /// Returns whether any announce sent at or after `then` has been answered.
    pub fn is_served_since(&self, then: Duration) -> bool {
        self.samples.lock().iter().any(|sample| sample.sent >= then && sample.answered.is_some())
    }

    /// Returns the longest time without a reply since `then`.
    pub fn gap_since(&self, then: Duration) -> Duration {
        let mut times = vec![then, self.now()];
        times.extend(self.samples.lock().iter().filter(|sample| sample.sent >= then).filter_map(|it| it.answered));
        times.sort();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }
}
