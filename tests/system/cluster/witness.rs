//! A client that records when each of its announces was acknowledged, so that a test can tell which ones a crash has lost.

use std::ops::Range;
use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{Announce, STARTED, STOPPED, leecher};

use crate::private::info_hash;

const PAUSE: Duration = Duration::from_millis(4);
/// Every third peer stops once this many others have started after it.
const LIFETIME: usize = 100;

/// The last announce of a peer, which is alone in its swarm.
struct LastAnnounce {
    event: u32,
    /// From the request to its reply.
    during: Range<Instant>,
}

/// The peers of the client, by torrent.
pub struct Witness(Vec<LastAnnounce>);

impl Witness {
    /// Announces to `node` for as long as `test` runs.
    pub fn during<T>(cluster: &mut Cluster, node: &str, test: impl FnOnce(&mut Cluster) -> T) -> (Self, T) {
        let client = cluster.client(node);
        let announce = |torrent: usize, event| {
            let sent = Instant::now();
            client.announce(&Announce { info_hash: info_hash(torrent as u32), event, ..leecher(6881) });
            LastAnnounce { event, during: sent..Instant::now() }
        };
        let mut peers = Vec::new();
        let step = || {
            peers.push(announce(peers.len(), STARTED));
            if let Some(torrent) = peers.len().checked_sub(LIFETIME).filter(|torrent| torrent % 3 == 0) {
                peers[torrent] = announce(torrent, STOPPED);
            }
        };
        let result = traffic::beside(PAUSE, [step], || test(cluster));
        (Self(peers), result)
    }

    /// Checks that each of `nodes` reflects the last announce of every peer, unless it was under way during `excused`.
    pub fn check(&self, figures: &mut Figures, cluster: &Cluster, nodes: &[&str], excused: Range<Instant>) {
        let torrents: Vec<_> = (0..self.0.len() as u32).map(info_hash).collect();
        let is_excused = |last: &LastAnnounce| last.during.start < excused.end && excused.start < last.during.end;
        let mut judged = 0;
        let mut wrong = 0;
        for node in nodes {
            let client = cluster.client(node);
            let counts = torrents.chunks(70).flat_map(|chunk| client.scrape(chunk));
            for (last, [_, _, leechers]) in self.0.iter().zip(counts).filter(|(last, _)| !is_excused(last)) {
                judged += 1;
                wrong += u64::from(leechers != u32::from(last.event == STARTED));
            }
        }
        assert!(judged > 0, "every announce is excused");
        figures.check(
            "announces lost although they had time to replicate",
            format!("{wrong} of {judged}"),
            0,
            wrong == 0,
        );
    }
}
