//! The clients of all regions, and what they see.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::outcome::{Peers, Seen};
use crate::load::LiveLoad;

/// How long asking for all peers may take.
const CENSUS: Duration = Duration::from_secs(15);

/// The clients. Their threads end with the process.
pub(super) struct Clients {
    regions: Vec<Region>,
    windows: Mutex<Windows>,
}

struct Region {
    name: &'static str,
    load: Arc<LiveLoad>,
    failure: Arc<Mutex<Option<String>>>,
}

/// What clients saw since the start, and since the last mark.
struct Windows {
    all: Window,
    marked: Window,
}

struct Window {
    since: Instant,
    /// The counts at its start.
    before: [u64; 3],
    slowest: Duration,
}

impl Window {
    fn new(before: [u64; 3]) -> Self {
        Self { since: Instant::now(), before, slowest: Duration::ZERO }
    }
}

impl Clients {
    /// Starts clients in each region, with its trackers; `rate` is the total of requests per second.
    ///
    /// # Errors
    /// A thread cannot be started.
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
        let windows = Windows { all: Window::new([0; 3]), marked: Window::new([0; 3]) };
        Ok(Self { regions: started, windows: Mutex::new(windows) })
    }

    /// Changes the trackers of a region.
    pub(super) fn set_trackers(&self, region: &str, trackers: &[SocketAddr]) {
        self.regions.iter().filter(|it| it.name == region).for_each(|it| it.load.set_targets(trackers));
    }

    /// Starts the window of [`Self::seen_since_mark`].
    pub(super) fn mark(&self) {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        windows.marked = Window::new(self.counts());
    }

    pub(super) fn seen(&self) -> Seen {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        self.within(&windows.all)
    }

    pub(super) fn seen_since_mark(&self) -> Seen {
        let mut windows = self.windows.lock();
        self.update(&mut windows);
        self.within(&windows.marked)
    }

    /// Why clients have stopped, for example because the system ran out of sockets.
    pub(super) fn failure(&self) -> Option<String> {
        self.regions.iter().find_map(|region| region.failure.lock().clone())
    }

    /// Asks a tracker for the peers of each region's clients; `None` if a region has no tracker, or one does not answer.
    pub(super) async fn census(&self, tracker: impl Fn(&str) -> Option<SocketAddr>) -> Option<Peers> {
        let mut asked = Vec::new();
        for region in &self.regions {
            let (load, tracker) = (region.load.clone(), tracker(region.name)?);
            asked.push(spawn_blocking(move || load.census(tracker)));
        }
        let mut peers = Peers::default();
        for asked in asked {
            let census = timeout(CENSUS, asked).await.ok()?.ok()?.ok()??;
            peers.acknowledged += census.acknowledged;
            peers.missing += census.missing;
        }
        Some(peers)
    }

    fn counts(&self) -> [u64; 3] {
        let progress = || self.regions.iter().map(|region| region.load.progress());
        [
            progress().map(|it| it.answers()).sum(),
            progress().map(|it| it.failed()).sum(),
            progress().map(|it| it.resent()).sum(),
        ]
    }

    fn update(&self, windows: &mut Windows) {
        let slowest = self.regions.iter().map(|region| region.load.progress().take_slowest()).max();
        for window in [&mut windows.all, &mut windows.marked] {
            window.slowest = window.slowest.max(slowest.unwrap_or_default());
        }
    }

    fn within(&self, window: &Window) -> Seen {
        let now = self.counts();
        let [answers, errors, resent] = std::array::from_fn(|at| now[at].saturating_sub(window.before[at]));
        let (seconds, slowest_seconds) = (window.since.elapsed().as_secs_f64(), window.slowest.as_secs_f64());
        Seen { seconds, answers, errors, resent, slowest_seconds }
    }
}
