//! Clients of a private tracker that move between nodes, and know what they have transferred.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IndexedMutRandom;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http::{Session, text_field};
use tidings_testkit::route::Route;
use tidings_testkit::transfers::Transfers;
use tidings_testkit::wait::wait_until;

use super::{passkey, target};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(100);

/// Uploaded and downloaded bytes by user and torrent.
pub type Accounts = BTreeMap<(u32, u32), [u64; 2]>;

struct Peer {
    user: u32,
    torrent: u32,
    transfers: Transfers,
    tracker_id: String,
}

#[derive(Default)]
pub struct Load {
    peers: usize,
    idle: Mutex<VecDeque<Peer>>,
    /// The oracle: the peers that have stopped for good.
    finished: Mutex<Accounts>,
    must_finish: AtomicBool,
    is_over: AtomicBool,
    answered: AtomicU64,
}

impl Load {
    /// Starts a peer for each of the users `1..=users` in each torrent. `nodes` must be grouped by region.
    pub fn start(cluster: &Cluster, nodes: &[&str], users: u32, torrents: RangeInclusive<u32>) -> Arc<Self> {
        let peer = |user, torrent| Peer { user, torrent, transfers: Transfers::default(), tracker_id: String::new() };
        let idle: VecDeque<_> = torrents.flat_map(|torrent| (1..=users).map(move |user| peer(user, torrent))).collect();
        let load = Arc::new(Self { peers: idle.len(), idle: Mutex::new(idle), ..Self::default() });
        for region in nodes.chunk_by(|a, b| a[..2] == b[..2]) {
            let addrs: Vec<_> = region.iter().map(|node| cluster.announce(node)).collect();
            cluster.network.enter(&region[0][..2], || {
                for _ in 0..choose(8, 100) {
                    let load = load.clone();
                    let addrs = addrs.clone();
                    thread::spawn(move || load.run(&addrs));
                }
            });
        }
        load
    }

    pub fn answered(&self) -> u64 {
        self.answered.load(Relaxed)
    }

    /// Stops every peer, and returns what they have transferred.
    pub fn finish(&self, figures: &Figures) -> Accounts {
        self.must_finish.store(true, Relaxed);
        // Each quarter has its own timeout.
        for quarter in 1..=4 {
            wait_until("all peers have stopped", || self.finished.lock().len() >= self.peers * quarter / 4);
        }
        self.is_over.store(true, Relaxed);
        figures.note("peers, and answered announces", format!("{}, {}", self.peers, self.answered()));
        self.finished.lock().clone()
    }

    /// Announces for the next peer, at a random node of one region. A peer that fails is retried in any region.
    fn run(&self, nodes: &[SocketAddr]) {
        let mut clients: Vec<_> =
            nodes.iter().map(|addr| Session::new(Route::to(*addr).timeout(REQUEST_TIMEOUT))).collect();
        while !self.is_over.load(Relaxed) {
            let must_finish = self.must_finish.load(Relaxed);
            thread::sleep(if must_finish { Duration::from_millis(1) } else { PAUSE });
            let Some(mut peer) = self.idle.lock().pop_front() else { continue };
            let Transfers { event, uploaded, downloaded, left, .. } = peer.transfers;
            let rest = format!(
                "&port={}&event={}&uploaded={uploaded}&downloaded={downloaded}&left={left}&trackerid={}&numwant=5",
                20_000 + peer.user,
                event.label(),
                peer.tracker_id
            );
            let client = clients.choose_mut(&mut rand::rng()).unwrap();
            let request = target(&passkey(peer.user), peer.torrent, &rest);
            if let Ok(reply) = client.get(&request, "user-agent: Deluge\r\n")
                && reply.is_served()
            {
                peer.tracker_id = text_field(&reply.body, "tracker id").unwrap_or(peer.tracker_id);
                self.answered.fetch_add(1, Relaxed);
                if !peer.transfers.advance(&mut rand::rng(), must_finish) {
                    self.finished.lock().insert((peer.user, peer.torrent), peer.transfers.totals);
                    continue;
                }
            }
            // Half of the peers come back at once, so that their runs straddle each fault.
            if rand::random() { self.idle.lock().push_front(peer) } else { self.idle.lock().push_back(peer) }
        }
    }
}

/// Returns a line `ID UPLOADED DOWNLOADED` for each user in `accounts`.
pub fn totals_of(accounts: &Accounts) -> Vec<String> {
    let mut users = BTreeMap::<u32, [u64; 2]>::new();
    for ((user, _), [up, down]) in accounts {
        let sums = users.entry(*user).or_default();
        *sums = [sums[0] + up, sums[1] + down];
    }
    users.iter().map(|(user, [up, down])| format!("{user} {up} {down}")).collect()
}

/// Returns the same lines as [`totals_of`] for each user that a node knows.
pub fn totals_on(cluster: &Cluster, node: &str) -> Vec<String> {
    let line =
        |it: &serde_json::Value| format!("{} {} {}", it["id"], it["totals"]["uploaded"], it["totals"]["downloaded"]);
    cluster.json(node, "private user list").as_array().unwrap().iter().map(line).collect()
}
