//! The stored form of an account, which merges with any other copy of it.
//!
//! A history is a set of announces, and the account is the result of applying the merge rule to them in order. Two
//! copies merge by union, so nothing depends on which node received an announce, or when the others learned of it. Two
//! things keep the set small:
//!
//! - *Thinning* drops an announce whose counters a later one repeats. About two per run remain.
//! - *Archiving* replaces the oldest announces with the account that they add up to. An older announce that arrives
//!   afterwards is lost, so it waits until all nodes have had the same announces.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_protocol::Event;

use crate::account::{Account, Step};
use crate::allowance;
use crate::batch::encode;
use crate::entry::{Entry, LedgerTime, Report, event_code};

/// Number of announces beyond which the older half is archived, even if other nodes may have more.
const MAX_ANNOUNCES: usize = 512;
/// This many announces stay out of the archive for [`ARCHIVE_DELAY`], in case a removed node returns with older ones.
const RECENT_ANNOUNCES: usize = 32;
const ARCHIVE_DELAY: Duration = Duration::from_hours(7 * 24);
/// Hybrid torrents and dual-stack hosts send the same announce several times within this.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(100);
/// Thinning attributes the bytes of several announces to one, which must stay well within the account's allowance.
const MAX_THINNED_BYTES: u64 = allowance::MAX_BYTES / 4;
/// Number of idle clients that an account remembers.
const MAX_STREAMS: usize = 16;
/// Time for which an idle client is remembered, in seconds.
const STREAM_TTL_SECONDS: u32 = 21 * 24 * 3600;

/// The announces of one user on one torrent, as far as its totals depend on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct History {
    archive: Option<Box<Archive>>,
    /// Sorted, distinct, and later than the archive.
    announces: Vec<Announce>,
}

/// The result of all announces up to a stamp.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
struct Archive {
    through: LedgerTime,
    account: Account,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Announce {
    stamp: LedgerTime,
    time: u32,
    /// Since when the client had been seeding, if the announces that show it were thinned out.
    seeded_from: Option<LedgerTime>,
    report: Report,
}

/// The result of applying the merge rule to a history.
struct Fold {
    account: Account,
    /// One for each announce; `None` if it is implausible or outdated.
    steps: Vec<Option<Step>>,
}

/// What an update of a history could not preserve.
#[derive(Clone, Copy, Debug, Default)]
pub struct Losses {
    /// Number of announces that were older than the archive. For a merge, 1 if it has evidently lost some.
    pub late: u64,
    /// Number of added announces whose counters are implausible.
    pub flagged: u64,
    /// Whether announces were archived because there were too many.
    pub has_overflowed: bool,
}

impl History {
    /// Decodes and validates untrusted MessagePack.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let history: Self = tidings_cluster::rpc::decode(bytes).ok()?;
        let is_valid = history.announces.is_sorted_by(|a, b| a.order(b).is_lt())
            && history.announces.first().is_none_or(|first| first.stamp > history.archived_through());
        is_valid.then_some(history)
    }

    /// Adds announces in any order. Adding one again changes nothing.
    pub fn add<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) -> Losses {
        let mut losses = Losses::default();
        let mut flagged_before = None;
        let mut reported = 0_u64;
        for Entry { stamp, time, report, .. } in entries {
            reported = reported.saturating_add(report.counters.largest());
            // Other announces are hardly ever flagged, which saves most updates two folds.
            let is_suspect = reported > allowance::INITIAL_BYTES || report.counters.corrupt > 0;
            if is_suspect && flagged_before.is_none() {
                flagged_before = Some(self.fold().account.totals.flagged);
            }
            losses.late += u64::from(*stamp <= self.archived_through());
            self.announces.push(Announce { stamp: *stamp, time: *time, seeded_from: None, report: report.clone() });
            // The time for a fold grows with the square of the number of streams.
            if self.announces.len() > 2 * MAX_ANNOUNCES {
                losses.has_overflowed |= self.normalize();
            }
        }
        losses.has_overflowed |= self.normalize();
        if let Some(before) = flagged_before {
            losses.flagged = self.fold().account.totals.flagged.saturating_sub(before);
        }
        losses
    }

    /// Merges another copy. The result is the same in both directions, and merging it again changes nothing.
    pub fn merge(&mut self, other: Self) -> Losses {
        let order = Archive::compare(other.archive.as_deref(), self.archive.as_deref());
        // Only an archive can displace announces.
        let volume = order.is_ne().then(|| self.fold().account.volume.max(other.fold().account.volume));
        if order.is_gt() {
            self.archive = other.archive;
        }
        self.announces.extend(other.announces);
        let has_overflowed = self.normalize();
        let has_lost = volume.is_some_and(|before| self.fold().account.volume < before);
        Losses { late: has_lost.into(), flagged: 0, has_overflowed }
    }

    /// Returns the totals and the most recent clients.
    pub fn account(&self) -> Account {
        let mut account = self.fold().account;
        if account.streams.len() > MAX_STREAMS {
            account.streams.sort_by_key(|stream| Reverse(stream.latest().stamp));
            account.streams.truncate(MAX_STREAMS);
        }
        account
    }

    /// Archives old announces and forgets idle clients. Returns whether there were any.
    ///
    /// All nodes must have had the same announces up to `stable`. `now` is in seconds since the Unix epoch.
    pub fn compact(&mut self, stable: LedgerTime, now: u32) -> bool {
        let old = self.announces.partition_point(|it| it.stamp <= stable.minus(ARCHIVE_DELAY));
        let surplus = self.announces.len().saturating_sub(RECENT_ANNOUNCES);
        let safe = self.announces.partition_point(|it| it.stamp <= stable);
        let archived = old.max(surplus.min(safe));
        if let Some(last) = archived.checked_sub(1) {
            self.archive_through(self.announces[last].stamp);
            self.normalize();
        }
        let has_forgotten = self.forget_clients(stable, now);
        archived > 0 || has_forgotten
    }

    /// Erases the details of idle clients. Their counters go too, once no other node can have a later announce.
    fn forget_clients(&mut self, stable: LedgerTime, now: u32) -> bool {
        // A time far in the future comes from a wrong clock, and must not keep an address forever.
        let is_expired = |time: u32| time.abs_diff(now) >= STREAM_TTL_SECONDS;
        let mut is_changed = false;
        for announce in self.announces.iter_mut().filter(|it| is_expired(it.time)) {
            is_changed |= announce.report.client.take().is_some();
        }
        let Some(archive) = &mut self.archive else { return is_changed };
        let streams = &mut archive.account.streams;
        for stream in streams.iter_mut().filter(|stream| is_expired(stream.latest().time)) {
            is_changed |= stream.client.take().is_some();
        }
        let len_before = streams.len();
        streams.retain(|stream| {
            let latest = stream.latest();
            let is_active = self.announces.iter().any(|it| it.report.stream == stream.id);
            // A wrong clock can make either the time or the stamp look old, and forgetting counters costs credit.
            let is_idle = now.saturating_sub(latest.time) >= STREAM_TTL_SECONDS
                && latest.stamp <= stable.minus(Duration::from_secs(STREAM_TTL_SECONDS.into()));
            is_active || !is_idle
        });
        if streams.is_empty() {
            archive.account.allowance = None;
        }
        is_changed || streams.len() < len_before
    }

    /// Whether the user has completed the download.
    pub(crate) fn is_completed(&self) -> bool {
        let archived = self.archive.as_ref().map(|archive| &archive.account);
        if archived.is_some_and(|account| account.completed_at.is_some()) {
            return true;
        }
        // Most accounts only seed or only download, and need no fold.
        let was_downloading = self.announces.iter().any(|it| it.report.left > 0)
            || archived.is_some_and(|account| account.streams.iter().any(|stream| stream.latest().left > 0));
        let is_seeding = self.announces.iter().any(|it| it.report.left == 0);
        was_downloading && is_seeding && self.fold().account.completed_at.is_some()
    }

    /// Returns the stamp of the latest announce.
    pub(crate) fn latest(&self) -> LedgerTime {
        self.announces.last().map_or(self.archived_through(), |last| last.stamp)
    }

    fn archived_through(&self) -> LedgerTime {
        self.archive.as_ref().map_or(LedgerTime::ZERO, |archive| archive.through)
    }

    /// Brings the announces into the form that depends only on their set. Returns whether they have overflowed.
    fn normalize(&mut self) -> bool {
        let archived = self.archived_through();
        self.announces.retain(|it| it.stamp > archived);
        self.announces.sort_by(Announce::order);
        self.announces.dedup_by(|copy, kept| kept.absorb(copy));
        self.drop_outdated_clients();
        self.thin();
        let has_overflowed = self.announces.len() > MAX_ANNOUNCES;
        if has_overflowed {
            self.archive_through(self.announces[self.announces.len() - MAX_ANNOUNCES / 2].stamp);
            self.thin();
        }
        has_overflowed
    }

    /// Keeps a client's details only with its latest announce.
    fn drop_outdated_clients(&mut self) {
        if self.announces.iter().all(|it| it.report.client.is_none()) {
            return;
        }
        let mut streams = BTreeSet::new();
        for announce in self.announces.iter_mut().rev() {
            if !streams.insert(announce.report.stream) {
                announce.report.client = None;
            }
        }
    }

    fn fold(&self) -> Fold {
        let mut account = self.archive.as_ref().map(|archive| archive.account.clone()).unwrap_or_default();
        let steps: Vec<_> = self.announces.iter().map(|it| account.apply(it.stamp, it.time, &it.report)).collect();
        let seeded = self.seed_time(&steps, LedgerTime(u64::MAX));
        account.totals.seed_millis = account.totals.seed_millis.saturating_add(seeded);
        Fold { account, steps }
    }

    /// Returns the milliseconds between the archive and `until` during which any client was seeding.
    fn seed_time(&self, steps: &[Option<Step>], until: LedgerTime) -> u64 {
        let millis = |stamp: LedgerTime| stamp.0 / 1000;
        let archived = self.archived_through();
        let mut seeded = 0;
        // Newest first, so that the uncounted part of each period is before this.
        let mut counted_from = until;
        for (announce, step) in self.announces.iter().zip(steps).rev() {
            let Some(start) = step.and_then(|step| announce.seeded_since(&step)) else { continue };
            let start = start.max(archived).min(announce.stamp);
            seeded += millis(announce.stamp.min(counted_from)).saturating_sub(millis(start));
            counted_from = counted_from.min(start);
        }
        seeded
    }

    /// Drops the announces that later ones make redundant.
    fn thin(&mut self) {
        // A stream's first and last announces always stay.
        if self.archive.is_none() && self.announces.len() <= 2 {
            return;
        }
        let mut fold = self.fold();
        while let Some(announces) = self.without_redundant(&fold) {
            let before = std::mem::replace(&mut self.announces, announces);
            let thinned = self.fold();
            // An unforeseen sequence of announces may cost space, but must not cost credit.
            if thinned.account.totals != fold.account.totals {
                self.announces = before;
                return;
            }
            fold = thinned;
        }
    }

    /// Returns `None` if no announce is redundant.
    fn without_redundant(&self, fold: &Fold) -> Option<Vec<Announce>> {
        let plausible = fold.steps.iter().enumerate().filter_map(|(at, step)| Some((at, (*step)?)));
        let parents: BTreeSet<LedgerTime> = plausible.clone().filter_map(|(_, step)| step.depends_on).collect();
        let mut redundant = BTreeSet::new();
        let mut seeded_from = BTreeMap::new();
        for stream in &fold.account.streams {
            let mut own = plausible.clone().filter(|(at, _)| self.announces[*at].report.stream == stream.id);
            let Some(mut current) = own.next() else { continue };
            let archived = self.archive.iter().flat_map(|it| &it.account.streams).find(|it| it.id == stream.id);
            let mut kept = archived.map(|it| it.latest().counters).unwrap_or_default();
            for next in own {
                let (at, step) = std::mem::replace(&mut current, next);
                let (next_at, next_step) = next;
                let announce = &self.announces[at];
                let successor = &self.announces[next_at];
                let own_start = seeded_from.get(&at).copied().or(announce.seeded_since(&step));
                let next_start = successor.seeded_since(&next_step);
                // Another node may have the previous announce, unless it was thinned out here.
                let is_unproven =
                    step.is_seed_time_open && announce.seeded_from.is_none() && !seeded_from.contains_key(&at);
                let is_needed = step.is_milestone
                    || is_unproven
                    || step.run != next_step.run
                    || parents.contains(&announce.stamp)
                    || stream.remembers(announce.stamp)
                    || (own_start.is_some() && next_start.is_none())
                    || successor.report.counters.above(kept).largest() > MAX_THINNED_BYTES;
                if is_needed || !announce.is_repeated_by(successor) {
                    kept = announce.report.counters;
                    continue;
                }
                redundant.insert(at);
                seeded_from.extend(earliest(own_start, next_start).map(|start| (next_at, start)));
            }
        }
        if redundant.is_empty() {
            return None;
        }
        let remaining = self.announces.iter().enumerate().filter(|(at, _)| !redundant.contains(at));
        let updated = |(at, announce): (usize, &Announce)| Announce {
            seeded_from: seeded_from.get(&at).copied().or(announce.seeded_from),
            ..announce.clone()
        };
        Some(remaining.map(updated).collect())
    }

    fn archive_through(&mut self, through: LedgerTime) {
        let seeded = self.seed_time(&self.fold().steps, through);
        let archive = self.archive.get_or_insert_default();
        let account = &mut archive.account;
        let len = self.announces.partition_point(|it| it.stamp <= through);
        for announce in self.announces.drain(..len) {
            account.apply(announce.stamp, announce.time, &announce.report);
        }
        account.totals.seed_millis = account.totals.seed_millis.saturating_add(seeded);
        archive.through = through;

        account.streams.sort_by_key(|stream| Reverse(stream.latest().stamp));
        let mut idle = 0;
        account.streams.retain(|stream| {
            let is_active = self.announces.iter().any(|it| it.report.stream == stream.id);
            idle += usize::from(!is_active);
            is_active || idle <= MAX_STREAMS
        });
    }
}

fn earliest(one: Option<LedgerTime>, other: Option<LedgerTime>) -> Option<LedgerTime> {
    one.into_iter().chain(other).min()
}

impl Archive {
    /// A total order in which an archive follows those that it was made from. Archives of different announces cannot
    /// be combined, so the one that holds more bytes wins.
    fn compare(one: Option<&Self>, other: Option<&Self>) -> Ordering {
        let progress = |archive: &Self| {
            let streams = &archive.account.streams;
            let clients = streams.iter().filter(|stream| stream.client.is_some()).count();
            (archive.account.volume, archive.through, Reverse(streams.len()), Reverse(clients))
        };
        if one == other {
            return Ordering::Equal;
        }
        one.map(progress).cmp(&other.map(progress)).then_with(|| encode(&one).cmp(&encode(&other)))
    }
}

impl Announce {
    /// Orders by stamp. Two nodes can issue the same stamp, so the contents break ties.
    fn order(&self, other: &Self) -> Ordering {
        let contents = |Self { time, report, .. }: &Self| {
            let Report { stream, url, event, counters, left, factors, echo, .. } = *report;
            (stream, counters, left, event_code::of(event), url, echo, factors, *time)
        };
        self.stamp.cmp(&other.stamp).then_with(|| contents(self).cmp(&contents(other)))
    }

    /// Takes over what another copy of this announce knows. Returns `false` if it is a different announce.
    fn absorb(&mut self, copy: &Self) -> bool {
        if self.order(copy).is_ne() {
            return false;
        }
        self.seeded_from = earliest(self.seeded_from, copy.seeded_from);
        // Erased details stay erased.
        if encode_client(copy) < encode_client(self) {
            self.report.client.clone_from(&copy.report.client);
        }
        true
    }

    fn seeded_since(&self, step: &Step) -> Option<LedgerTime> {
        earliest(self.seeded_from, step.seeded_from)
    }

    /// Whether the stream's next announce tells everything that this one does.
    fn is_repeated_by(&self, next: &Self) -> bool {
        let is_simultaneous = next.stamp.since(self.stamp) < DUPLICATE_WINDOW;
        let own = &self.report;
        let next = &next.report;
        // With the announces of another node, either may turn out to be the boundary of a run.
        let is_boundary = matches!(own.event, Event::Started | Event::Stopped);
        let is_duplicate = own.event == next.event && own.counters == next.counters && is_simultaneous;
        // The client has been to a node whose announces are missing, and may have reset its counters there.
        let has_gap = next.echo.is_some_and(|echo| echo > self.stamp);
        (is_duplicate || !is_boundary)
            && !has_gap
            && own.counters.above(next.counters).largest() == 0
            && own.counters.downloaded() <= next.counters.downloaded()
            && own.factors == next.factors
            && (own.left == 0) == (next.left == 0)
    }
}

/// Dual-stack clients can reach two nodes at the same stamp, with different addresses. `None` sorts first.
fn encode_client(announce: &Announce) -> Option<Vec<u8>> {
    announce.report.client.as_ref().map(encode)
}
