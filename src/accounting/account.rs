//! The merge rule, which turns absolute counters into totals.
//!
//! A *stream* is the announces of one client. A *run* lasts from one reset of its counters to the next. The total is
//! the sum of each run's highest counters, so a repeated announce adds nothing.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_common::faults;
use tidings_protocol::Event;

use crate::allowance::Allowance;
use crate::entry::{Client, Counters, Factors, LedgerTime, Report, event_code};

/// How far a run's download may fall below its highest value, when pieces turn out to be corrupt.
pub(crate) const MAX_REFUND: u64 = 64 << 20;
/// Larger counters are negative numbers or garbage.
const MAX_COUNTER: u64 = 1 << 62;
/// Maximum number of announces that a stream remembers.
const MAX_HISTORY: usize = 16;
/// Time for which an announce is remembered as the possible parent of a delayed one.
const HISTORY_TTL: Duration = Duration::from_mins(10);
/// A longer silence does not count as seed time.
const MAX_SEED_GAP: Duration = Duration::from_mins(150);

/// The sums of an account, or of several. All saturate instead of overflowing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Totals {
    /// Uploaded bytes, multiplied by the upload factor.
    pub uploaded: u64,
    /// Downloaded bytes, multiplied by the download factor.
    pub downloaded: u64,
    /// Uploaded bytes as reported.
    pub raw_uploaded: u64,
    /// Downloaded bytes as reported, without corrupt data.
    pub raw_downloaded: u64,
    /// Time during which at least one client was seeding, in milliseconds.
    pub seed_millis: u64,
    /// Number of clients whose `left` fell to zero after the user had downloaded anything.
    pub completed: u64,
    /// Number of announces whose counters were implausible, and were ignored in whole or in part.
    pub flagged: u64,
}

impl Totals {
    /// Adds the totals of another account.
    pub fn add(&mut self, other: &Self) {
        for (sum, more) in [
            (&mut self.uploaded, other.uploaded),
            (&mut self.downloaded, other.downloaded),
            (&mut self.raw_uploaded, other.raw_uploaded),
            (&mut self.raw_downloaded, other.raw_downloaded),
            (&mut self.seed_millis, other.seed_millis),
            (&mut self.completed, other.completed),
            (&mut self.flagged, other.flagged),
        ] {
            *sum = sum.saturating_add(more);
        }
    }

    /// Credits the growth of a run's counters. Totals fall if a piece has turned out to be corrupt.
    fn credit(&mut self, uploaded: Range<u64>, downloaded: Range<u64>, factors: Factors) {
        for (sum, bytes, percent) in [
            (&mut self.uploaded, &uploaded, factors.upload),
            (&mut self.downloaded, &downloaded, factors.download),
            (&mut self.raw_uploaded, &uploaded, 100),
            (&mut self.raw_downloaded, &downloaded, 100),
        ] {
            // Rounding the counters, not their difference, makes the sum independent of the announces in between.
            let scaled = |counter: u64| (counter / 100 * u64::from(percent)) + counter % 100 * u64::from(percent) / 100;
            let before = scaled(bytes.start);
            let after = scaled(bytes.end);
            *sum = sum.saturating_add(after.saturating_sub(before)).saturating_sub(before.saturating_sub(after));
        }
    }
}

/// The activity of one user on one torrent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Account {
    /// The sums over all streams, including forgotten ones.
    pub totals: Totals,
    /// When the first client completed the download, in seconds since the Unix epoch.
    pub completed_at: Option<u32>,
    /// The user's recent clients.
    pub streams: Vec<Stream>,
    /// The sum of all increases of the counters. Unlike the totals, it never falls.
    pub volume: u64,
    /// `None` while there are no streams.
    pub(crate) allowance: Option<Allowance>,
}

/// The announces of one client.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stream {
    pub(crate) id: u64,
    /// The first announce.
    pub baseline: Baseline,
    /// The client's details in its latest announce, if they are recorded.
    pub client: Option<Box<Client>>,
    is_completed: bool,
    /// Oldest first.
    history: Vec<Observation>,
    /// One for each run in `history`.
    peaks: Vec<Peak>,
}

/// The highest counters of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Peak {
    run: u32,
    counters: Counters,
    /// How far `counters.downloaded()` has fallen below its highest value.
    refunded: u64,
    /// The lowest download factor of the run, at which refunds are made.
    refund_factor: u8,
}

impl Peak {
    const fn new(run: u32, counters: Counters) -> Self {
        Self { run, counters, refunded: 0, refund_factor: u8::MAX }
    }

    /// Raises the counters, but lets the download fall by at most `max_refund` in all. Also returns whether that limit
    /// has applied.
    fn raised(self, reported: Counters, max_refund: u64) -> (Self, bool) {
        let before = self.counters.downloaded();
        let least = before.saturating_sub(max_refund.saturating_sub(self.refunded));
        let mut counters = self.counters.zip(reported, u64::max);
        let is_limited = counters.downloaded() < least;
        if is_limited {
            counters.corrupt = counters.received - least;
        }
        let refunded = before.saturating_add(self.refunded).saturating_sub(counters.downloaded());
        (Self { counters, refunded, ..self }, is_limited)
    }
}

/// The first announce of a stream. Its counters may have been counted elsewhere, so they earn no credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Baseline {
    /// When the announce arrived, in seconds since the Unix epoch.
    pub time: u32,
    /// The absolute counters.
    pub counters: Counters,
    /// Whether `left` was zero.
    pub is_complete: bool,
}

/// An announce in the history of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Observation {
    /// The announce's position in the order of all announces.
    pub stamp: LedgerTime,
    /// When the announce arrived, in seconds since the Unix epoch.
    pub time: u32,
    /// The `event` parameter.
    #[serde(with = "event_code")]
    pub event: Event,
    /// The absolute counters.
    pub counters: Counters,
    /// Bytes left to download.
    pub left: u64,
    /// The factors in effect.
    pub factors: Factors,
    url: u16,
    echo: Option<LedgerTime>,
    run: u32,
}

/// The part that an announce has played in its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Step {
    pub run: u32,
    /// Whether it has begun a stream or a run, completed the download, or been flagged.
    pub is_milestone: bool,
    /// The announce without which it might belong to another run.
    pub depends_on: Option<LedgerTime>,
    /// The previous announce, if the client has been seeding since then.
    pub seeded_from: Option<LedgerTime>,
    /// Whether it echoes a missing announce, which decides whether the time since then was spent seeding.
    pub is_seed_time_open: bool,
}

impl Account {
    /// Adds an announce, apart from its seed time. Announces must be applied once each, in the order of their stamps.
    /// Returns `None` if the announce is implausible or outdated.
    pub(crate) fn apply(&mut self, stamp: LedgerTime, time: u32, report: &Report) -> Option<Step> {
        let Report { event, counters, left, factors, url, echo, .. } = *report;
        if counters.largest() > MAX_COUNTER {
            return self.flag();
        }
        let mut new = Observation { stamp, time, event, counters, left, factors, url, echo, run: 0 };
        let allowance = self.allowance.get_or_insert(Allowance::new(stamp));
        let Some(stream) = self.streams.iter_mut().rfind(|stream| stream.id == report.stream) else {
            self.streams.push(Stream::open(new, report));
            return Some(Step { is_milestone: true, ..Step::default() });
        };

        let previous = stream.latest();
        if stream.has_overtaken(&new, &previous) {
            return None;
        }
        let (run, parent) = stream.run_of(&new, &previous);
        new.run = run;
        let known = stream.peaks.iter().position(|peak| peak.run == run);
        let old_peak = known.map_or(Peak::new(run, Counters::default()), |at| stream.peaks[at]);
        let old = old_peak.counters;
        let increase = counters.above(old);
        if old.largest() > MAX_COUNTER || !allowance.take(increase.uploaded.max(increase.received), stamp) {
            return self.flag();
        }
        let is_downloading = previous.left > 0 && !stream.is_completed;
        let (mut peak, is_flagged) = old_peak.raised(counters, if is_downloading { MAX_REFUND } else { 0 });
        peak.refund_factor = peak.refund_factor.min(factors.download);
        match known {
            Some(at) => stream.peaks[at] = peak,
            None => stream.peaks.push(peak),
        }
        // Corrupt data is refunded only as far as this run has been charged.
        let floor = if run == 0 { stream.baseline.counters.downloaded().min(MAX_COUNTER) } else { 0 };
        let downloaded = old.downloaded().max(floor)..peak.counters.downloaded().max(floor);
        let download = if downloaded.is_empty() { peak.refund_factor } else { factors.download };
        self.totals.credit(old.uploaded..peak.counters.uploaded, downloaded, Factors { download, ..factors });
        self.totals.flagged = self.totals.flagged.saturating_add(is_flagged.into());
        self.volume = self.volume.saturating_add(increase.uploaded + increase.received);

        // A cross-seed has `left` above zero until it has checked the files that it already has.
        let has_downloaded = counters.downloaded() > 0 || self.totals.raw_downloaded > 0;
        let is_completion = left == 0 && is_downloading && has_downloaded;
        if is_completion {
            stream.is_completed = true;
            self.totals.completed = self.totals.completed.saturating_add(1);
            self.completed_at.get_or_insert(time);
        }
        let has_seeded = left == 0 && previous.is_seeding() && stamp.since(previous.stamp) < MAX_SEED_GAP;
        let missing = echo.filter(|echo| *echo > previous.stamp);
        stream.client.clone_from(&report.client);
        stream.history.push(new);
        stream.prune();
        Some(Step {
            run,
            is_milestone: known.is_none() || is_completion || is_flagged,
            depends_on: (run != previous.run).then_some(parent),
            seeded_from: has_seeded.then_some(previous.stamp),
            is_seed_time_open: left == 0 && missing.is_some_and(|missing| stamp.since(missing) < MAX_SEED_GAP),
        })
    }

    /// Returns the most recent announce of any client.
    pub fn latest(&self) -> Option<Observation> {
        self.streams.iter().map(Stream::latest).max_by_key(|latest| latest.stamp)
    }

    fn flag(&mut self) -> Option<Step> {
        self.totals.flagged = self.totals.flagged.saturating_add(1);
        None
    }
}

impl Stream {
    /// Returns the most recent announce.
    pub fn latest(&self) -> Observation {
        self.history.last().copied().unwrap_or_default()
    }

    /// Returns up to 16 announces of the ten minutes before the latest, oldest first.
    pub fn recent(&self) -> &[Observation] {
        &self.history
    }

    /// Whether the announce with this stamp could still be the parent of a later one.
    pub(crate) fn remembers(&self, stamp: LedgerTime) -> bool {
        self.history.iter().any(|it| it.stamp == stamp)
    }

    fn open(first: Observation, report: &Report) -> Self {
        Self {
            id: report.stream,
            baseline: Baseline { time: first.time, counters: first.counters, is_complete: first.left == 0 },
            client: report.client.clone(),
            is_completed: false,
            history: vec![first],
            peaks: vec![Peak::new(0, first.counters)],
        }
    }

    /// Whether the client had sent `new` before `previous`, and it is too late to place it. That happens to an unanswered
    /// announce if its node's clock was far ahead of those that have answered the next ones.
    fn has_overtaken(&self, new: &Observation, previous: &Observation) -> bool {
        let Some(echo) = new.echo else { return false };
        // It would displace `previous`, which is the parent of the client's next announce.
        let is_late = new.stamp.since(previous.stamp) >= HISTORY_TTL;
        previous.url == new.url && previous.echo > Some(echo) && (is_late || !self.remembers(echo))
    }

    /// Returns the run to which `new` belongs, and its parent: the announce that it echoes, or else `previous`.
    fn run_of(&self, new: &Observation, previous: &Observation) -> (u32, LedgerTime) {
        // After a change of URL, the echo may be several runs old.
        let is_same_url = previous.url == new.url;
        // The reply to `previous` was lost and the client has started over, so `previous` is still the better parent.
        let is_restart = new.opens_run() && previous.echo == new.echo && previous.event != new.event;
        let echoed = self.history.iter().find(|it| Some(it.stamp) == new.echo).filter(|_| is_same_url && !is_restart);
        let parent = echoed.unwrap_or(previous);
        let is_planted = faults::DOUBLE_COUNT.is_on() && new.counters.uploaded % 64 == 1;
        let is_reset = new.follows_reset(parent, echoed.is_some()) || is_planted;
        (parent.run.wrapping_add(is_reset.into()), parent.stamp)
    }

    fn prune(&mut self) {
        let latest = self.latest();
        self.history.retain(|it| latest.stamp.since(it.stamp) < HISTORY_TTL || Some(it.stamp) == latest.echo);
        self.history.drain(..self.history.len().saturating_sub(MAX_HISTORY));
        self.peaks.retain(|peak| self.history.iter().any(|it| it.run == peak.run));
    }
}

impl Observation {
    /// Whether the client had the whole torrent and was not leaving.
    pub fn is_seeding(&self) -> bool {
        self.left == 0 && self.event != Event::Stopped
    }

    /// Partial seeds of libtorrent 2 and Transmission 3 and 4 resume with `paused`.
    fn opens_run(&self) -> bool {
        matches!(self.event, Event::Started | Event::Paused)
    }

    /// Whether the client has reset its counters since `parent`. `is_proven` means that this announce echoes `parent`,
    /// and therefore is not a delayed copy of an older one.
    fn follows_reset(&self, parent: &Self, is_proven: bool) -> bool {
        if self.counters == parent.counters {
            return false;
        }
        let has_fallen = parent.counters.above(self.counters).largest() > 0;
        if parent.event == Event::Stopped {
            return is_proven || self.opens_run() || (has_fallen && self.event == Event::Stopped);
        }
        if has_fallen {
            return is_proven || self.opens_run();
        }
        // Within a run, `downloaded + left` stays about level. A reset lowers it by the parent's `downloaded`.
        let before = parent.counters.downloaded();
        let now = self.counters.downloaded();
        self.event == Event::Started
            && before > 0
            && now.saturating_add(self.left) < parent.left.saturating_add(before / 2)
    }
}
