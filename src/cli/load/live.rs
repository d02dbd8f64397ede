//! A load that runs as long as the program, while others watch its counts and change its targets.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::census::{Census, Found, Look};
use super::engine::Engine;
use super::phase::Pace;
use super::population::Population;
use super::progress::{Bar, Progress};
use super::spec::{Arrivals, Mix, Spec, Spread, Target, Transport};
use super::workload::{Fill, MixedLoad};

/// New targets are used from the next phase on, and a phase keeps a row for each of its seconds.
const PHASE: Duration = Duration::from_secs(10);
/// Few enough that, with a Zipf exponent of 1, a reply has room for all peers of the largest swarm: the census needs complete
/// replies.
const PEERS: u32 = 2000;
const SWARMS: u32 = 500;
const SOURCES: u32 = 16;

/// UDP clients that know several trackers, like those of a torrent with several. Their peers never stop, so a missing peer is
/// a lost one.
pub(crate) struct LiveLoad {
    spec: Mutex<Spec>,
    population: Population,
    progress: Progress,
}

impl LiveLoad {
    /// Clients that send this many requests per second; different seeds have different swarms.
    pub(crate) fn new(targets: &[SocketAddr], rate: u32, seed: u64) -> Self {
        let spec = Spec {
            transport: Transport::Udp,
            targets: targets.iter().map(target).collect(),
            failover: targets.len() > 1,
            tries: tries(targets),
            verify_at: Vec::new(),
            verify_after: Duration::ZERO,
            verify_within: Duration::ZERO,
            open: Some((rate, Arrivals::Poisson)),
            duration: PHASE,
            swarms: SWARMS,
            peers: PEERS,
            spread: (Spread::Zipf, 1.0),
            sources: SOURCES,
            many_addresses: true,
            window: 1,
            workers: 1,
            seed,
            fill: true,
            verify: false,
            num_want: 50,
            mix: Mix { seeders: 0.5, completes: 0.05, stops: 0.0, scrapes: 0.02 },
            connect_each: false,
            deadline: Duration::from_secs(1),
        };
        let population = Population::new(&spec);
        Self { spec: Mutex::new(spec), population, progress: Progress::default() }
    }

    /// Changes the trackers that the clients know; at least one.
    pub(crate) fn set_targets(&self, targets: &[SocketAddr]) {
        let mut spec = self.spec.lock();
        spec.targets = targets.iter().map(target).collect();
        (spec.failover, spec.tries) = (targets.len() > 1, tries(targets));
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Announces every peer once, and then sends the mixed load until sockets fail.
    ///
    /// # Errors
    /// A socket cannot be opened or bound, or epoll fails.
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let bar = || Bar::new(false, "", None, None);
        let mut first = true;
        loop {
            let spec = self.spec.lock().clone();
            let mut engine = Engine::new(&spec, &self.population)?;
            if std::mem::take(&mut first) {
                engine.run_watched(|_| Fill::new(&self.population), Pace::All, &bar(), &self.progress)?;
            }
            let load = |worker| MixedLoad::new(&self.population, spec.mix, worker);
            engine.run_watched(load, Pace::Open(PHASE), &bar(), &self.progress)?;
        }
    }

    /// Asks a tracker for the peers of every swarm, and compares them with those that were acknowledged before. `None` if it
    /// did not answer for every swarm.
    ///
    /// # Errors
    /// A socket cannot be opened or bound, or epoll fails.
    pub(crate) fn census(&self, tracker: SocketAddr) -> anyhow::Result<Option<Census>> {
        let spec = Spec {
            targets: vec![target(&tracker)],
            failover: false,
            tries: 2,
            open: None,
            deadline: Duration::from_millis(500),
            ..self.spec.lock().clone()
        };
        let found = Found::new(&self.population);
        let bar = Bar::new(false, "", None, None);
        Engine::new(&spec, &self.population)?.run(|_| Look::new(&found), Pace::All, &bar)?;
        Ok(found.census())
    }
}

/// Each tracker twice: a client asks again before its user would see an error.
fn tries(targets: &[SocketAddr]) -> u32 {
    2 * targets.len().max(1) as u32
}

fn target(addr: &SocketAddr) -> Target {
    Target { addr: *addr, host: addr.to_string(), path: "/announce".into() }
}
