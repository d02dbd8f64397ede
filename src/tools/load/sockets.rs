//! The interface and shared state of UDP and HTTP workers.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::{Events, Poll};

use crate::error::Error;
use crate::in_flight::Nanos;
use crate::job::Job;
use crate::population::Population;
use crate::spec::Spec;
use crate::stats::Stats;
use crate::workload::Workload;

pub(crate) const SECOND: Nanos = 1_000_000_000;
/// Consecutive failures after which a source gives up, in phases without a time limit.
pub(crate) const MAX_FAILURES: u32 = 50;
/// Maximum queued open-loop requests per source.
pub(crate) const MAX_QUEUED: usize = 4096;
/// Maximum poll timeout.
const MAX_SLEEP: Nanos = SECOND / 10;

/// Transport-independent worker state.
pub(crate) struct WorkerState<'a> {
    pub spec: &'a Spec,
    pub population: &'a Population,
    pub poll: Poll,
    /// Statistics of the current phase.
    pub stats: Stats,
    /// Closed-loop sources that may have capacity for another request.
    pub ready: Vec<usize>,
    epoch: Instant,
}

impl<'a> WorkerState<'a> {
    #[expect(clippy::disallowed_methods, reason = "latency is measured in real time")]
    pub(crate) fn new(spec: &'a Spec, population: &'a Population) -> Result<Self, Error> {
        let poll = Poll::new().map_err(Error::Poll)?;
        Ok(Self { spec, population, poll, stats: Stats::default(), ready: Vec::new(), epoch: Instant::now() })
    }

    pub(crate) fn now(&self) -> Nanos {
        self.epoch.elapsed().as_nanos() as Nanos
    }

    /// Blocks until a socket is ready or one of the given times is reached. epoll has millisecond resolution, so the
    /// last millisecond before a scheduled send is spent spinning.
    pub(crate) fn wait(
        &mut self,
        events: &mut Events,
        due: Option<Nanos>,
        others: [Option<Nanos>; 2],
    ) -> Result<(), Error> {
        let now = self.now();
        let next = others.into_iter().chain([due]).flatten().filter(|at| *at > now).min();
        let wait = match due {
            Some(due) if due <= now => 0,
            _ => next.map_or(MAX_SLEEP, |at| (at - now).min(MAX_SLEEP)),
        };
        let timeout = match due {
            Some(_) => Duration::from_millis(wait / 1_000_000),
            None => Duration::from_nanos(wait),
        };
        match self.poll.poll(events, Some(timeout)) {
            Err(e) if e.kind() != ErrorKind::Interrupted => return Err(Error::Poll(e)),
            _ => {}
        }
        if timeout.is_zero() && events.is_empty() {
            std::thread::yield_now();
        }
        Ok(())
    }
}

/// One worker's sockets. `source` arguments are worker-local indices.
pub(crate) trait Sockets<'a> {
    fn core(&mut self) -> &mut WorkerState<'a>;
    /// Maps a worker-local source index to the global one, or `None` if it is out of range.
    fn source(&self, source: usize) -> Option<u32>;
    /// Called before each phase, outside its measured time.
    fn prepare(&mut self) -> Result<(), Error>;
    /// Whether a closed loop can send from this source now. `may_give_up` enforces [`MAX_FAILURES`].
    fn has_capacity(&mut self, source: usize, may_give_up: bool) -> bool;
    /// Sends a request, or queues it.
    fn submit(&mut self, workload: &mut dyn Workload, source: usize, job: Job, scheduled: Nanos);
    /// Expires timed-out requests and, while `sending`, refreshes connection IDs.
    fn maintain(&mut self, workload: &mut dyn Workload, now: Nanos, sending: bool);
    /// Handles a readiness event.
    fn handle(&mut self, workload: &mut dyn Workload, event: &Event);
    /// Whether no request is in flight or queued.
    fn is_idle(&self) -> bool;
    /// Earliest time at which a request can expire.
    fn next_expiry(&self) -> Option<Nanos>;
}
