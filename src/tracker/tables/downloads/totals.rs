//! The download counts as this node's clients see them: those of the table, and the events that have yet to be written.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use tidings_protocol::InfoHash;

use super::history::{Event, Kind, Rows, Tally};
use crate::access::Hybrids;

/// Further downloads are missed while so many wait for the disk.
const MAX_UNWRITTEN: usize = 65_536;

/// A hybrid torrent is counted under its v1 hash.
#[derive(Default)]
pub(super) struct Totals {
    /// The rows and the pairs that the counts reflect.
    pub(super) rows: Rows,
    pub(super) hybrids: Hybrids,
    counts: HashMap<InfoHash, Count>,
    pub(super) sum: u64,
    /// The clients of the downloads that are still events.
    pub(super) clients: HashSet<(InfoHash, u32)>,
    pub(super) unwritten: BTreeMap<InfoHash, Vec<Event>>,
    unwritten_downloads: usize,
    pub(super) missed: u64,
}

#[derive(Clone, Copy, Default)]
struct Count {
    total: u32,
    /// As in [`Tally`].
    set_at: u64,
}

impl Totals {
    /// Returns a torrent's count, or `None` if it has none.
    #[inline]
    pub(super) fn get(&self, info_hash: &InfoHash) -> Option<u32> {
        let count = self.counts.get(info_hash).or_else(|| self.counts.get(&self.hybrids.v1_of(info_hash)?));
        count.map(|count| count.total)
    }

    /// Counts a download, unless its client has reported it before. Returns whether it is new.
    pub(super) fn add(&mut self, info_hash: InfoHash, client: u32, time: u64) -> bool {
        let torrent = self.hybrids.main(info_hash);
        if self.hybrids.both(torrent).any(|hash| self.clients.contains(&(hash, client))) {
            return false;
        }
        if self.unwritten_downloads >= MAX_UNWRITTEN {
            self.missed += 1;
            return false;
        }
        self.clients.insert((torrent, client));
        self.unwritten_downloads += 1;
        self.queue(torrent, Event { time, kind: Kind::Download(client) });
        true
    }

    /// Raises a count that no operator has set. Returns whether it was lower.
    pub(super) fn raise(&mut self, info_hash: InfoHash, count: u32, time: u64) -> bool {
        let torrent = self.hybrids.main(info_hash);
        let Count { total, set_at } = self.counts.get(&torrent).copied().unwrap_or_default();
        let is_lower = total < count && set_at == 0;
        if is_lower {
            self.queue(torrent, Event { time, kind: Kind::AtLeast { count, set_at } });
        }
        is_lower
    }

    /// Takes a torrent's count from its rows. `is_stored` says whether these have the download of a client.
    pub(super) fn update(&mut self, torrent: InfoHash, stored: &Tally, is_stored: impl Fn(u32) -> bool, time: u64) {
        let mut shown = Count::default();
        let mut unwritten = Vec::new();
        for hash in self.hybrids.both(torrent) {
            let count = self.counts.remove(&hash).unwrap_or_default();
            self.sum -= u64::from(count.total);
            if (count.set_at, count.total) > (shown.set_at, shown.total) {
                shown = count;
            }
            unwritten.extend(self.unwritten.remove(&hash).unwrap_or_default());
        }
        self.counts.insert(torrent, Count { total: stored.total, set_at: stored.set_at });
        self.sum += u64::from(stored.total);
        for event in unwritten {
            match event.kind {
                Kind::Download(client) if is_stored(client) => self.unwritten_downloads -= 1,
                // Another node may have counted it, and has forgotten its client since.
                Kind::Download(client) if event.time <= stored.forgotten_at => {
                    self.clients.remove(&(torrent, client));
                    self.unwritten_downloads -= 1;
                    self.missed += 1;
                }
                Kind::AtLeast { count, set_at } if count <= stored.total || set_at != stored.set_at => {}
                _ => self.queue(torrent, event),
            }
        }
        // A tally that was settled without this node lacks the downloads that only this node knew of.
        if shown.set_at == stored.set_at && Some(shown.total) > self.get(&torrent) {
            self.queue(torrent, Event { time, kind: Kind::AtLeast { count: shown.total, set_at: shown.set_at } });
        }
    }

    fn queue(&mut self, torrent: InfoHash, event: Event) {
        let Count { total, .. } = self.counts.entry(torrent).or_default();
        let before = *total;
        let events = self.unwritten.entry(torrent).or_insert_with(|| Vec::with_capacity(1));
        if let Kind::AtLeast { count, .. } = event.kind {
            *total = count.max(before);
            events.retain(|event| !matches!(event.kind, Kind::AtLeast { count: earlier, .. } if earlier <= count));
        } else {
            *total = before.saturating_add(1);
        }
        events.push(event);
        self.sum += u64::from(*total - before);
    }
}
