//! Chooses how many serving threads are active, that is, run owners and links, and receive UDP requests.
//!
//! Spread over many threads, a light load wakes one for almost every request, and another for its owner. The other
//! threads keep their sockets and serve whatever reaches them, so the choice affects only cost and capacity.
//!
//! HTTP connections go to all threads, because a proxy's connections would otherwise stay on one when the load rises.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::ActorRef;
use tidings_cluster::link::Links;
use tidings_common::clock::Uptime;
use tidings_tracker::net::bind;
use tidings_tracker::partition::SupervisorMessage;
use tokio::runtime::Handle;

/// Share of a tick for which a thread must be busy to double the active threads.
const GROW_ABOVE: f64 = 0.75;
/// Share of its time for which each remaining thread may be busy after a reduction.
const SHRINK_TO: f64 = 0.5;
/// Time between a change and the next reduction.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a tick after which a thread is hung: over two idle ticks, and less than the interval above.
const HUNG_AFTER: Duration = Duration::from_millis(600);

/// Applies the [`Policy`] to the sockets, owners and links of a node. All times are uptimes.
pub(super) struct Scaler {
    /// `None` once the node is stopping.
    policy: Mutex<Option<Policy>>,
    /// The runtime of each thread.
    threads: Vec<Handle>,
    links: Option<Arc<Links>>,
    /// The UDP sockets of any one thread. Each stands for all sockets with its address.
    sockets: Arc<[UdpSocket]>,
    supervisor: ActorRef<SupervisorMessage>,
}

impl Scaler {
    /// Starts with all `threads` active.
    pub(super) fn new(
        threads: Vec<Handle>,
        links: Option<Arc<Links>>,
        sockets: Arc<[UdpSocket]>,
        supervisor: ActorRef<SupervisorMessage>,
        now: Uptime,
    ) -> Self {
        let policy = Mutex::new(Some(Policy::new(threads.len(), now)));
        let scaler = Self { policy, threads, links, sockets, supervisor };
        // Inherited sockets keep the last choice of a process that has crashed.
        scaler.steer(scaler.threads.len());
        scaler
    }

    /// Records a tick of a thread, with the time for which it has been `busy` since it started.
    pub(super) fn tick(&self, thread: usize, busy: Duration, now: Uptime) {
        self.update(|policy| policy.tick(thread, Reading { busy, at: now }));
    }

    /// Adds threads at once, because a receive buffer may overflow before the next tick.
    pub(super) fn relieve_backlog(&self, now: Uptime) {
        self.update(|policy| policy.grow(now));
    }

    /// Spreads datagrams over all sockets for good, so that all their buffers hold requests for the next process.
    pub(super) fn release_sockets(&self) {
        self.policy.lock().take();
        self.steer(self.threads.len());
    }

    /// Holds the lock throughout, so that changes take effect in their order.
    fn update(&self, change: impl FnOnce(&mut Policy)) {
        let mut policy = self.policy.lock();
        let Some(policy) = policy.as_mut() else { return };
        let before = policy.active;
        change(policy);
        if policy.active != before {
            self.steer(policy.active);
            // Fails only while the node is stopping.
            let _ = self.supervisor.cast(SupervisorMessage::UseThreads(policy.active));
        }
    }

    fn steer(&self, active: usize) {
        if let Some(links) = &self.links {
            links.use_runtimes(&self.threads[..active]);
        }
        for socket in &*self.sockets {
            if let Err(error) = bind::steer(socket, active, self.threads.len()) {
                tracing::debug!(event = "steering_failed", %error, "cannot choose the threads for UDP requests");
            }
        }
    }
}

/// The time for which a thread had been busy at some uptime.
#[derive(Clone, Copy)]
struct Reading {
    busy: Duration,
    at: Uptime,
}

/// Doubles the active threads as soon as one is short of time, and reduces them to what the last second needed.
struct Policy {
    active: usize,
    /// The last reading of each thread.
    threads: Vec<Option<Reading>>,
    /// Start of the period that decides the next reduction.
    period_began: Uptime,
    /// Busy time of all threads in that period.
    period_busy: Duration,
}

impl Policy {
    fn new(threads: usize, now: Uptime) -> Self {
        Self { active: threads, threads: vec![None; threads], period_began: now, period_busy: Duration::ZERO }
    }

    fn tick(&mut self, thread: usize, reading: Reading) {
        let Some(previous) = self.threads[thread].replace(reading) else { return };
        let is_hung = |last: &Reading| reading.at.duration_since(last.at) >= HUNG_AFTER;
        if self.threads.iter().flatten().any(is_hung) {
            // It looks idle, but the others must take as much of its work as they can.
            return self.activate(self.threads.len(), reading.at);
        }
        let busy = reading.busy.saturating_sub(previous.busy);
        if busy > reading.at.duration_since(previous.at).mul_f64(GROW_ABOVE) {
            return self.grow(reading.at);
        }
        self.period_busy += busy;
        let period = reading.at.duration_since(self.period_began);
        if period >= SHRINK_INTERVAL {
            let needed = (self.period_busy.div_duration_f64(period) / SHRINK_TO).ceil() as usize;
            self.activate(needed.clamp(1, self.active), reading.at);
        }
    }

    fn grow(&mut self, now: Uptime) {
        self.activate((2 * self.active).min(self.threads.len()), now);
    }

    fn activate(&mut self, threads: usize, now: Uptime) {
        self.active = threads;
        self.period_began = now;
        self.period_busy = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(20);

    /// Eight threads, of which the active ones share the load equally.
    struct Host {
        policy: Policy,
        busy: [Duration; 8],
        now: Uptime,
    }

    impl Host {
        fn new() -> Self {
            Self { policy: Policy::new(8, Uptime::ZERO), busy: Default::default(), now: Uptime::ZERO }
        }

        /// Offers work for this many `cores`, and returns the active threads after each tick.
        fn run(&mut self, cores: f64, ticks: usize) -> Vec<usize> {
            let mut history = Vec::new();
            for _ in 0..ticks {
                self.now += TICK;
                let active = self.policy.active;
                for (thread, busy) in self.busy.iter_mut().enumerate() {
                    if thread < active {
                        *busy += TICK.mul_f64((cores / active as f64).min(1.0));
                    }
                    self.policy.tick(thread, Reading { busy: *busy, at: self.now });
                }
                history.push(self.policy.active);
            }
            history
        }
    }

    #[test]
    fn steady_load_settles_on_the_threads_that_it_needs() {
        for (cores, expected) in [(0.0, 1), (0.1, 1), (0.45, 1), (0.6, 2), (1.2, 3), (2.9, 6), (5.0, 8), (20.0, 8)] {
            let mut host = Host::new();
            host.run(cores, 60);
            assert_eq!(host.run(cores, 500), [expected; 500], "{cores} cores");
        }
    }

    #[test]
    fn saturation_gets_all_threads_within_two_ticks_and_returns_them() {
        let mut host = Host::new();
        assert_eq!(host.run(0.1, 100).last(), Some(&1));
        assert_eq!(host.run(20.0, 3), [2, 8, 8]);
        let after = host.run(0.1, 60);
        assert_eq!(after[..45], [8; 45]);
        assert_eq!(after.last(), Some(&1));
    }

    #[test]
    fn hung_thread_does_not_keep_all_the_work() {
        let mut host = Host::new();
        assert_eq!(host.run(0.1, 100).last(), Some(&1));
        for tick in 1..500 {
            for (thread, busy) in host.busy.into_iter().enumerate().skip(1) {
                host.policy.tick(thread, Reading { busy, at: host.now + TICK * tick });
            }
            assert_eq!(host.policy.active, if TICK * tick < HUNG_AFTER { 1 } else { 8 });
        }
    }

    #[test]
    fn one_overloaded_thread_prevents_a_reduction() {
        let mut policy = Policy::new(8, Uptime::ZERO);
        for tick in 0..500 {
            policy.tick(3, Reading { busy: TICK * tick, at: Uptime::ZERO + TICK * tick });
            policy.tick(0, Reading { busy: Duration::ZERO, at: Uptime::ZERO + TICK * tick });
            assert_eq!(policy.active, 8);
        }
    }
}
