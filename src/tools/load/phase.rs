//! Worker threads and their event loop, which sends due requests, receives responses and expires timeouts.

use std::time::Duration;

use mio::Events;
use tidings_common::clock::{Clock, SystemClock};

use crate::error::Error;
use crate::in_flight::Nanos;
use crate::pacer::{LATE_THRESHOLD, Pacer};
use crate::population::Population;
use crate::sockets::Sockets;
use crate::spec::{Spec, Transport};
use crate::stats::{Progress, Reported, Stats};
use crate::workload::Workload;
use crate::{http, udp};

/// Maximum open-loop sends between two polls.
const MAX_BURST: usize = 64;

/// The workers of a run. Their sockets outlive the phases.
pub(crate) struct Engine<'a> {
    workers: Vec<Box<dyn Sockets<'a> + Send + 'a>>,
}

impl<'a> Engine<'a> {
    /// Creates the workers and opens their sockets.
    pub(crate) fn new(spec: &'a Spec, population: &'a Population) -> Result<Self, Error> {
        let worker = |worker| -> Result<Box<dyn Sockets<'a> + Send + 'a>, Error> {
            Ok(match spec.transport {
                Transport::Udp => Box::new(udp::Worker::new(spec, population, worker)?),
                Transport::Http => Box::new(http::Worker::new(spec, population, worker)?),
            })
        };
        Ok(Self { workers: (0..spec.workers).map(worker).collect::<Result<_, _>>()? })
    }

    /// Runs one phase on all workers and merges their statistics.
    pub(crate) fn run<W: Workload + Send>(
        &mut self,
        workload: impl Fn(u32) -> W,
        pace: Pace,
        progress: &Progress,
    ) -> Result<Stats, Error> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (index, worker) in (0..).zip(&mut self.workers) {
                let mut workload = workload(index);
                threads.push(scope.spawn(move || run_phase(&mut **worker, &mut workload, pace, index, progress)));
            }
            let mut total = Stats::default();
            for thread in threads {
                let stats = thread.join().map_err(|_| Error::WorkerPanicked)??;
                total.merge(&stats);
            }
            Ok(total)
        })
    }
}

/// Send rate and end condition of a phase.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// Closed loop until the workload is exhausted.
    All,
    /// For a fixed time, in an open loop if the spec has a rate.
    Timed(Duration),
}

impl Pace {
    fn duration(self) -> Option<Nanos> {
        match self {
            Self::All => None,
            Self::Timed(duration) => Some(duration.as_nanos() as Nanos),
        }
    }

    fn pacer(self, spec: &Spec, worker: u32, start: Nanos) -> Option<Pacer> {
        let (rate, arrivals) = spec.open?;
        let rate = f64::from(rate) / f64::from(spec.workers);
        let end = start + self.duration()?;
        Some(Pacer::new(rate, arrivals, start, end, spec.seed.wrapping_add(u64::from(worker) << 32)))
    }
}

/// Runs one phase and drains the requests still in flight at its end.
fn run_phase(
    sockets: &mut dyn Sockets<'_>,
    workload: &mut dyn Workload,
    pace: Pace,
    worker: u32,
    progress: &Progress,
) -> Result<Stats, Error> {
    sockets.core().stats = Stats::default();
    sockets.prepare()?;
    let start = sockets.core().now();
    sockets.core().stats = Stats::begin(start, SystemClock::start().now().wall_millis);
    let mut until = pace.duration().map(|duration| start + duration);
    let mut pacer = pace.pacer(sockets.core().spec, worker, start);
    let sources = (0..).take_while(|source| sockets.source(*source).is_some()).count();
    sockets.core().ready = if pacer.is_some() { Vec::new() } else { (0..sources).rev().collect() };
    let mut events = Events::with_capacity(1024);
    let mut reported = Reported::default();
    let mut next_source = 0;
    let mut last_send = start;
    loop {
        let now = sockets.core().now();
        if progress.is_stopped() {
            until = until.map(|until| until.min(now.max(start + 1)));
            if let Some(pacer) = &mut pacer {
                pacer.end_by(now);
            }
        }
        let sending = until.is_none_or(|until| now < until);
        sockets.maintain(workload, now, sending);
        let sent = sockets.core().stats.sent;
        if let Some(pacer) = &mut pacer {
            for _ in 0..MAX_BURST {
                let Some(due) = pacer.due(now) else { break };
                if sockets.core().now() > due + LATE_THRESHOLD {
                    sockets.core().stats.late += 1;
                }
                if let Some(job) = sockets.source(next_source).and_then(|index| workload.next(index)) {
                    sockets.submit(workload, next_source, job, due);
                }
                next_source = (next_source + 1) % sources;
            }
            sockets.core().ready.clear();
        } else if sending {
            while let Some(source) = sockets.core().ready.pop() {
                top_up(sockets, workload, source, until.is_none());
            }
        }
        if sockets.core().stats.sent > sent {
            last_send = now;
        }
        let due = pacer.as_ref().and_then(Pacer::next);
        if due.is_none() && sockets.is_idle() {
            break;
        }
        let expiry = sockets.next_expiry();
        sockets.core().wait(&mut events, due, [until, expiry])?;
        for event in &events {
            sockets.handle(workload, event);
        }
        progress.report(&mut reported, &mut sockets.core().stats);
    }
    let core = sockets.core();
    core.stats.elapsed = until.unwrap_or(last_send.max(start + 1)) - start;
    Ok(std::mem::take(&mut core.stats))
}

/// Closed loop: fills the window of a source.
fn top_up(sockets: &mut dyn Sockets<'_>, workload: &mut dyn Workload, source: usize, may_give_up: bool) {
    while sockets.has_capacity(source, may_give_up) {
        let Some(job) = sockets.source(source).and_then(|index| workload.next(index)) else { return };
        let now = sockets.core().now();
        sockets.submit(workload, source, job, now);
    }
}
