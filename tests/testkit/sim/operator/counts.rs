//! Downloads of listed torrents, on both sides of cuts and around restarts, joins and restores.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use tidings_api::AclName;
use tidings_protocol::{self as protocol, Announce, InfoHash, PeerAddr};
use tidings_tracker::metadata::{TableCursor, TablePart, TableRestore};
use tidings_tracker::tables::downloads;

use super::UNTIL_ENDED;
use super::public::{LISTS_SURVIVE, OUTAGE, Operator, Outcome, PATIENCE, entry};
use crate::sim::Running;
use crate::sim::plan::Event;

/// After the faults, every node has each download.
pub const COUNTS_SURVIVE: &str = "counts survive";
/// No count ever exceeds the true number, or falls while its node runs.
pub const COUNTS_ARE_TRUE: &str = "counts are true";

#[derive(Default)]
pub(super) struct Counts {
    downloads: BTreeMap<InfoHash, u32>,
    /// What each running node has last shown.
    shown: BTreeMap<(usize, InfoHash), u32>,
    backup: Vec<TablePart>,
}

impl Operator<'_> {
    /// Has a new client download one of the `entries`.
    pub(super) fn download_any(&mut self, node: usize, entries: Range<u32>) -> Outcome {
        let torrent = self.choose_torrent(node, entries)?;
        self.download(torrent, &[node]);
        Ok(())
    }

    /// Cuts a node off, has a torrent downloaded on either side and on both, and heals the cut after `time`.
    pub(super) fn download_through_cut(&mut self, node: usize, time: Duration) -> Outcome {
        let torrent = self.choose_torrent(node, 0..self.imported)?;
        let other = (node + 1) % self.nodes.len();
        self.simulation.apply(Event::Isolate { node, time: UNTIL_ENDED });
        for nodes in [&[node][..], &[other, node], &[other]] {
            self.download(torrent, nodes);
        }
        self.run_for(time);
        self.simulation.heal();
        self.wait_until_ready()?;
        self.check_counts()
    }

    /// Restores the last backup of the counts, and makes the next.
    pub(super) fn restore_counts(&mut self, node: usize) {
        self.world.trace(format!("n{node} restores and backs up the counts"));
        let metadata = self.process(node).member.tables.metadata.clone();
        let read = |cursor: &TableCursor| metadata.backup_part(cursor).expect("the disk works");
        let parts = std::iter::successors(Some(read(&TableCursor::default())), |part| part.next.as_ref().map(read));
        let backup = parts.filter(|part| part.table() == downloads::TABLE).collect();
        let mut restore = TableRestore::default();
        for part in std::mem::replace(&mut self.counts.backup, backup) {
            restore.add(&metadata, &part).expect("the disk works");
        }
    }

    pub(super) fn watch_counts(&mut self) {
        for node in self.nodes.clone() {
            let running = self.world.running(node);
            for (&torrent, &downloads) in &self.counts.downloads {
                let count =
                    running.as_ref().and_then(|it| it.member.tables.downloads.counter.get(&torrent)).unwrap_or(0);
                let before = self.counts.shown.insert((node, torrent), count).unwrap_or(0);
                if running.is_some() && !(before..=downloads).contains(&count) {
                    self.world
                        .violated(COUNTS_ARE_TRUE, format!("n{node} counts {count} after {before}, of {downloads}"));
                }
            }
        }
    }

    pub(super) fn check_counts(&mut self) -> Outcome {
        let has_all = |it: &Self, node| {
            it.counts.downloads.iter().all(|(torrent, count)| it.counts.shown.get(&(node, *torrent)) == Some(count))
        };
        self.run_until(OUTAGE, |it| it.nodes.clone().all(|node| has_all(it, node)));
        let torrents: Vec<_> = self.counts.downloads.keys().copied().collect();
        for node in self.nodes.clone().filter(|_| !torrents.is_empty()) {
            self.world.checked(COUNTS_ARE_TRUE);
            let Running { member, runtime, .. } = self.process(node);
            let torrents = torrents.clone();
            let scrape = runtime.spawn(async move { member.core.router.scrape(&torrents).await.ok() });
            let counts = self.simulation.join(scrape).flatten();
            let counts: Vec<u32> = counts.into_iter().flatten().map(|counts| counts.completed).collect();
            let failure = format!("n{node} counts {counts:?} instead of {:?}", self.counts.downloads.values());
            self.check(COUNTS_SURVIVE, counts.iter().eq(self.counts.downloads.values()), failure)?;
        }
        Ok(())
    }

    /// Returns a torrent that all nodes have listed. On an open tracker, the `entries` are denied, so it lists another.
    fn choose_torrent(&mut self, node: usize, entries: Range<u32>) -> Result<InfoHash, super::public::Violated> {
        let mut torrent = entry(self.random.random_range(entries));
        if self.list == AclName::DeniedTorrents {
            torrent = InfoHash([torrent.0[3] % 2; 20]);
            self.add(node, AclName::AllowedTorrents, [torrent].into_iter());
        }
        self.check_lists(LISTS_SURVIVE, PATIENCE)?;
        let is_listed = self.run_until(PATIENCE, |it| {
            it.nodes
                .clone()
                .filter_map(|node| it.world.running(node))
                .all(|it| it.member.access.lists().allows(&torrent))
        });
        self.check(LISTS_SURVIVE, is_listed, "an entry does not arrive")?;
        Ok(torrent)
    }

    /// Has a new client report its download to each of `nodes`, in another address family to the second.
    fn download(&mut self, info_hash: InfoHash, nodes: &[usize]) {
        *self.counts.downloads.entry(info_hash).or_default() += 1;
        self.world.trace(format!("{info_hash} is downloaded at {nodes:?}"));
        let client: u32 = self.counts.downloads.values().sum();
        let ip = Ipv4Addr::from(0x0a00_0000 + client);
        let addresses = [IpAddr::V4(ip), [0x2001, 0xdb8, 1, client as u16, 0, 0, 0, 1].into()];
        for (event, seeder) in [(protocol::Event::Started, false), (protocol::Event::Completed, true)] {
            for (&node, ip) in nodes.iter().zip(addresses) {
                self.world.node(node, |state| state.nonces.insert(0));
                let Running { member, runtime, .. } = self.process(node);
                let peer = PeerAddr::new(ip, 6881);
                let has_downloaded = seeder;
                let announce = Announce {
                    info_hash,
                    peer,
                    event,
                    seeder,
                    num_want: 0,
                    has_downloaded,
                    client,
                    takes_both_families: false,
                };
                runtime.spawn(async move { member.core.router.announce(announce).await.is_ok() });
                // Reports of the same instant would be the same row.
                self.run_for(Duration::from_secs(1));
            }
        }
    }
}
