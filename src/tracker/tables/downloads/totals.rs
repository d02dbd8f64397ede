//! The download counts as this node's clients see them: those of the table, and the events that have yet to be written.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use tidings_protocol::InfoHash;

use super::MARGIN_MILLIS;
use super::history::{Event, Kind, Rows, Tally};
use crate::access::Hybrids;

/// Further downloads are missed while so many wait for the disk.
const MAX_UNWRITTEN: usize = 65_536;
/// Stands for the time of a report that has no row yet.
const UNWRITTEN: u64 = u64::MAX;

/// A hybrid torrent is counted under its v1 hash.
#[derive(Default)]
pub(super) struct Totals {
    /// The rows and the pairs that the counts reflect.
    pub(super) rows: Rows,
    pub(super) hybrids: Hybrids,
    counts: HashMap<InfoHash, Count>,
    pub(super) sum: u64,
    /// The torrent, client and time of each download that is still an event.
    pub(super) reports: BTreeSet<(InfoHash, u32, u64)>,
    pub(super) unwritten: BTreeMap<InfoHash, Vec<Event>>,
    /// The unwritten events that another node has stored.
    pub(super) handed_over: BTreeSet<(InfoHash, Event)>,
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

    /// Returns the time of a client's last report up to `until`, under either hash of a hybrid torrent.
    pub(super) fn last_report(&self, info_hash: InfoHash, client: u32, until: u64) -> Option<u64> {
        let last = |hash| self.reports.range((hash, client, 0)..=(hash, client, until)).next_back();
        self.hybrids.both(info_hash).filter_map(last).map(|(.., time)| *time).max()
    }

    pub(super) fn has_room(&self) -> bool {
        self.unwritten_downloads < MAX_UNWRITTEN
    }

    pub(super) fn add(&mut self, info_hash: InfoHash, client: u32, time: u64) {
        self.queue(self.hybrids.main(info_hash), Event { time, kind: Kind::Download(client) });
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

    /// Takes a torrent's count from its rows, and adds the unwritten events that these lack.
    pub(super) fn update(&mut self, torrent: InfoHash, stored: &Tally, now: u64) {
        let mut shown = Count::default();
        let mut unwritten = Vec::new();
        for hash in self.hybrids.both(torrent) {
            let count = self.counts.remove(&hash).unwrap_or_default();
            self.sum -= u64::from(count.total);
            if (count.set_at, count.total) > (shown.set_at, shown.total) {
                shown = count;
            }
            for event in self.unwritten.remove(&hash).unwrap_or_default() {
                if let Kind::Download(client) = event.kind {
                    self.reports.remove(&(hash, client, UNWRITTEN));
                    self.unwritten_downloads -= 1;
                }
                unwritten.push(event);
            }
        }
        self.counts.insert(torrent, Count { total: stored.total, set_at: stored.set_at });
        self.sum += u64::from(stored.total);
        for event in unwritten {
            match event.kind {
                Kind::Download(client) if self.last_report(torrent, client, UNWRITTEN - 1) >= Some(event.time) => {}
                // Another node may have counted it, and has forgotten its client since. A time in the future only shows that
                // a clock was wrong.
                Kind::Download(_)
                    if (event.time..=now).contains(&stored.forgotten_at) && event.time + MARGIN_MILLIS < now =>
                {
                    self.missed += u64::from(!self.handed_over.contains(&(torrent, event)));
                }
                Kind::AtLeast { count, set_at } if count <= stored.total || set_at != stored.set_at => {}
                _ => self.queue(torrent, event),
            }
        }
        // A tally that was settled without this node lacks the downloads that only this node knew of.
        if shown.set_at == stored.set_at && Some(shown.total) > self.get(&torrent) {
            self.queue(torrent, Event { time: now, kind: Kind::AtLeast { count: shown.total, set_at: shown.set_at } });
        }
        if self.unwritten.is_empty() {
            self.handed_over.clear();
        }
    }

    fn queue(&mut self, torrent: InfoHash, event: Event) {
        let is_new =
            matches!(event.kind, Kind::Download(client) if self.last_report(torrent, client, UNWRITTEN).is_none());
        let Count { total, .. } = self.counts.entry(torrent).or_default();
        let before = *total;
        let events = self.unwritten.entry(torrent).or_insert_with(|| Vec::with_capacity(1));
        if let Kind::AtLeast { count, .. } = event.kind {
            *total = count.max(before);
            events.retain(|event| !matches!(event.kind, Kind::AtLeast { count: earlier, .. } if earlier <= count));
        } else if let Kind::Download(client) = event.kind {
            *total = before.saturating_add(is_new.into());
            self.reports.insert((torrent, client, UNWRITTEN));
            self.unwritten_downloads += 1;
        }
        events.push(event);
        self.sum += u64::from(*total - before);
    }
}
