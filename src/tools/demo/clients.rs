//! Simulated clients, their statistics, and their users and torrents in private mode.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use tidings_api::{ApiClient, SavedUser, TorrentInfo, TorrentSpec, TorrentsRequest, UserPage, UserSpec, UsersRequest};
use tidings_load::{LiveLoad, Site};
use tidings_protocol::InfoHash;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::report::{ClientStats, CreditCounts, PeerCounts};

const CENSUS_TIMEOUT: Duration = Duration::from_secs(15);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);
const AUDIT_INTERVAL: Duration = Duration::from_millis(500);

/// One load generator thread per region. The threads run until the process exits.
pub(super) struct Clients {
    regions: Vec<Region>,
    is_private: bool,
    windows: Mutex<Windows>,
}

struct Region {
    name: &'static str,
    load: Arc<LiveLoad>,
    /// The IDs of its users, on a private tracker.
    users: Vec<u32>,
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
    /// Starts clients for each region and its trackers. `rate` is the total number of requests per second. A private
    /// tracker needs `members` for each region.
    pub(super) fn start(
        regions: &[(&'static str, Vec<SocketAddr>)],
        rate: u32,
        members: Vec<Members>,
    ) -> anyhow::Result<Self> {
        let is_private = !members.is_empty();
        let mut members = members.into_iter();
        let mut started = Vec::new();
        for (seed, (name, trackers)) in (1..).zip(regions) {
            let each = (rate / regions.len().max(1) as u32).max(1);
            let (users, site) = members.next().map(|Members { ids, site }| (ids, site)).unzip();
            let load = Arc::new(LiveLoad::new(trackers, each, seed, site));
            let failure = Arc::new(Mutex::new(None));
            let running = load.clone();
            let failed = failure.clone();
            thread::Builder::new().name(format!("clients-{name}")).spawn(move || {
                if let Err(error) = running.run() {
                    *failed.lock() = Some(format!("{error:#}"));
                }
            })?;
            started.push(Region { name, load, users: users.unwrap_or_default(), failure });
        }
        let windows = Windows { all: Window::new([0; 3]), marked: Window::new([0; 3]) };
        Ok(Self { regions: started, is_private, windows: Mutex::new(windows) })
    }

    pub(super) fn set_trackers(&self, region: &str, trackers: &[SocketAddr]) {
        for clients in self.regions.iter().filter(|clients| clients.name == region) {
            clients.load.set_targets(trackers);
        }
    }

    /// Starts the window of [`Self::stats_since_mark`].
    pub(super) fn mark(&self) {
        let mut windows = self.windows();
        windows.marked = Window::new(self.counts());
    }

    pub(super) fn stats(&self) -> ClientStats {
        self.within(&self.windows().all)
    }

    pub(super) fn stats_since_mark(&self) -> ClientStats {
        self.within(&self.windows().marked)
    }

    /// Returns the error that stopped a load generator, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.regions.iter().find_map(|region| region.failure.lock().clone())
    }

    /// Counts lost peers using one tracker per region. Returns `None` if a tracker is missing, unresponsive or private.
    pub(super) async fn census(&self, tracker: impl Fn(&str) -> Option<SocketAddr>) -> Option<PeerCounts> {
        if self.is_private {
            return None;
        }
        let mut tasks = Vec::new();
        for region in &self.regions {
            let load = region.load.clone();
            let tracker = tracker(region.name)?;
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
        if !self.is_private {
            return None;
        }
        let acknowledged: Vec<_> = self.regions.iter().map(|region| region.load.uploaded()).collect();
        // The clients may have announced to another node, so credit is missing only if it does not arrive.
        let deadline = Instant::now() + AUDIT_TIMEOUT;
        loop {
            let mut credit = CreditCounts::default();
            for (region, acknowledged) in self.regions.iter().zip(&acknowledged) {
                let page: UserPage = admin(region.name)?.get("/api/v1/private/users").await.ok()?;
                for (id, bytes) in region.users.iter().zip(acknowledged) {
                    let credited =
                        page.users.iter().find(|user| user.id == *id).map_or(0, |user| user.totals.raw_uploaded);
                    credit.acknowledged_bytes += bytes;
                    credit.missing_bytes += bytes.saturating_sub(credited);
                }
            }
            if credit.missing_bytes == 0 || Instant::now() >= deadline {
                return Some(credit);
            }
            sleep(AUDIT_INTERVAL).await;
        }
    }

    fn counts(&self) -> [u64; 3] {
        let progress = || self.regions.iter().map(|region| region.load.progress());
        [
            progress().map(|it| it.responses()).sum(),
            progress().map(|it| it.failed()).sum(),
            progress().map(|it| it.retries()).sum(),
        ]
    }

    /// Locks the windows, and brings their maximum latency up to date.
    fn windows(&self) -> MutexGuard<'_, Windows> {
        let mut windows = self.windows.lock();
        let max_latency = self.regions.iter().map(|region| region.load.progress().take_max_latency()).max();
        let Windows { all, marked } = &mut *windows;
        for window in [all, marked] {
            window.max_latency = window.max_latency.max(max_latency.unwrap_or_default());
        }
        windows
    }

    fn within(&self, window: &Window) -> ClientStats {
        let now = self.counts();
        let [responses, errors, retries] = std::array::from_fn(|at| now[at].saturating_sub(window.before[at]));
        let seconds = window.since.elapsed().as_secs_f64();
        let max_latency_seconds = window.max_latency.as_secs_f64();
        ClientStats { seconds, responses, errors, retries, max_latency_seconds }
    }
}

const USERS: [&str; 8] = ["ann", "bob", "cleo", "dan", "eve", "finn", "gus", "hana"];
const TORRENTS: u8 = 5;
/// Time for users and torrents to reach all nodes.
const PROPAGATION_DELAY: Duration = Duration::from_millis(1500);

/// The users whose clients are in one region.
pub(super) struct Members {
    /// In the order of the passkeys.
    pub ids: Vec<u32>,
    pub site: Site,
}

/// Registers the users and torrents through `admin`, and divides the users among the regions.
pub(super) async fn register_members(admin: &ApiClient, regions: usize) -> anyhow::Result<Vec<Members>> {
    let info_hash = |number: u8| {
        let mut bytes = *b"0-tidings-demo-hash!";
        bytes[0] += number;
        InfoHash(bytes)
    };
    let info_hashes: Vec<_> = (1..=TORRENTS).map(info_hash).collect();
    // The first torrent is freeleech.
    let torrent = |(at, info_hash): (usize, &InfoHash)| TorrentSpec {
        info_hash: info_hash.to_string(),
        download_factor: (at == 0).then_some(0),
        ..TorrentSpec::default()
    };
    let torrents = TorrentsRequest { torrents: info_hashes.iter().enumerate().map(torrent).collect() };
    let _: Vec<TorrentInfo> =
        admin.post("/api/v1/private/torrents", &torrents).await.context("cannot register the torrents")?;
    let user = |(id, name): (u32, &str)| UserSpec { id: Some(id), name: Some(name.into()), ..UserSpec::default() };
    let users = UsersRequest { users: (1..).zip(USERS).map(user).collect() };
    let users: Vec<SavedUser> = admin.post("/api/v1/private/users", &users).await.context("cannot add the users")?;
    sleep(PROPAGATION_DELAY).await;

    let members = |region| {
        let users = users.iter().skip(region).step_by(regions);
        let passkeys = users.clone().map(|user| user.passkey.clone().unwrap_or_default()).collect();
        Members { ids: users.map(|user| user.id).collect(), site: Site { passkeys, info_hashes: info_hashes.clone() } }
    };
    Ok((0..regions).map(members).collect())
}
