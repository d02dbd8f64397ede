//! Simulated clients and their statistics.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_api::ApiClient;
use tidings_load::LiveLoad;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::members::Members;
use super::report::{ClientStats, CreditCounts, PeerCounts};

const CENSUS_TIMEOUT: Duration = Duration::from_secs(15);

/// One load generator thread per region. The threads run until the process exits.
pub(super) struct Clients {
    regions: Vec<Region>,
    /// Takes the place of the load generators on a private tracker.
    members: Option<Rc<Members>>,
    windows: Mutex<Windows>,
}

struct Region {
    name: &'static str,
    load: Arc<LiveLoad>,
    failure: Arc<Mutex<Option<String>>>,
}

/// Measurement windows: since the start, and since the last mark.
struct Windows {
    all: Window,
    marked: Window,
}

struct Window {
    since: Instant,
    /// Responses, errors and retries at the start of the window.
    before: [u64; 3],
    max_latency: Duration,
}

impl Window {
    fn new(before: [u64; 3]) -> Self {
        Self { since: Instant::now(), before, max_latency: Duration::ZERO }
    }
}

impl Clients {
    /// Starts clients for each region and its trackers. `rate` is the total number of requests per second.
    pub(super) fn start(regions: &[(&'static str, Vec<SocketAddr>)], rate: u32) -> anyhow::Result<Self> {
        let mut started = Vec::new();
        for (seed, (name, trackers)) in (1..).zip(regions) {
            let each = (rate / regions.len().max(1) as u32).max(1);
            let load = Arc::new(LiveLoad::new(trackers, each, seed));
            let failure = Arc::new(Mutex::new(None));
            let (running, failed) = (load.clone(), failure.clone());
            thread::Builder::new().name(format!("clients-{name}")).spawn(move || {
                if let Err(error) = running.run() {
                    *failed.lock() = Some(format!("{error:#}"));
                }
            })?;
            started.push(Region { name, load, failure });
        }
        Ok(Self::new(started, None))
    }

    pub(super) fn private(members: Rc<Members>) -> Self {
        Self::new(Vec::new(), Some(members))
    }

    fn new(regions: Vec<Region>, members: Option<Rc<Members>>) -> Self {
        let windows = Windows { all: Window::new([0; 3]), marked: Window::new([0; 3]) };
        Self { regions, members, windows: Mutex::new(windows) }
    }

    pub(super) fn set_trackers(&self, region: &str, trackers: &[SocketAddr]) {
        self.regions.iter().filter(|it| it.name == region).for_each(|it| it.load.set_targets(trackers));
        self.members.iter().for_each(|members| members.set_trackers(region, trackers));
    }

    /// Starts the window of [`Self::stats_since_mark`].
    pub(super) fn mark(&self) {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        windows.marked = Window::new(self.counts());
    }

    pub(super) fn stats(&self) -> ClientStats {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        self.within(&windows.all)
    }

    pub(super) fn stats_since_mark(&self) -> ClientStats {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        self.within(&windows.marked)
    }

    /// Returns the error that stopped a load generator, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.regions.iter().find_map(|region| region.failure.lock().clone())
    }

    /// Counts lost peers using one tracker per region. Returns `None` if a tracker is missing, unresponsive or private.
    pub(super) async fn census(&self, tracker: impl Fn(&str) -> Option<SocketAddr>) -> Option<PeerCounts> {
        if self.members.is_some() {
            return None;
        }
        let mut tasks = Vec::new();
        for region in &self.regions {
            let (load, tracker) = (region.load.clone(), tracker(region.name)?);
            tasks.push(spawn_blocking(move || load.census(tracker)));
        }
        let mut peers = PeerCounts::default();
        for task in tasks {
            let census = timeout(CENSUS_TIMEOUT, task).await.ok()?.ok()?.ok()??;
            peers.acknowledged += census.acknowledged;
            peers.missing += census.missing;
        }
        Some(peers)
    }

    /// Counts lost credit using one node per region. Returns `None` if a node is missing, unresponsive or public.
    pub(super) async fn audit(&self, admin: impl Fn(&str) -> Option<ApiClient>) -> Option<CreditCounts> {
        self.members.as_ref()?.audit(admin).await
    }

    fn counts(&self) -> [u64; 3] {
        if let Some(members) = &self.members {
            return members.counts.each_ref().map(std::cell::Cell::get);
        }
        let progress = || self.regions.iter().map(|region| region.load.progress());
        [
            progress().map(|it| it.responses()).sum(),
            progress().map(|it| it.failed()).sum(),
            progress().map(|it| it.retries()).sum(),
        ]
    }

    fn update(&self, windows: &mut Windows) {
        let max_latency = self.regions.iter().map(|region| region.load.progress().take_max_latency()).max();
        let max_latency = max_latency.or(self.members.as_ref().map(|members| members.max_latency.take()));
        for window in [&mut windows.all, &mut windows.marked] {
            window.max_latency = window.max_latency.max(max_latency.unwrap_or_default());
        }
    }

    fn within(&self, window: &Window) -> ClientStats {
        let now = self.counts();
        let [responses, errors, retries] = std::array::from_fn(|at| now[at].saturating_sub(window.before[at]));
        let (seconds, max_latency_seconds) = (window.since.elapsed().as_secs_f64(), window.max_latency.as_secs_f64());
        ClientStats { seconds, responses, errors, retries, max_latency_seconds }
    }
}
