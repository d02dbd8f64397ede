//! Worker threads, independent of the transport.

use crate::error::Error;
use crate::phase::{Pace, run_phase};
use crate::population::Population;
use crate::progress::Progress;
use crate::sockets::Sockets;
use crate::spec::{Spec, Transport};
use crate::stats::Stats;
use crate::workload::Workload;
use crate::{http, udp};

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
