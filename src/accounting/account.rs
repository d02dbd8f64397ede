//! The merge rule, which turns absolute counters into totals.
//!
//! A *stream* is the announces of one client. A *run* lasts from one reset of its counters to the next. The total is
//! the sum of each run's highest counters, so a repeated announce adds nothing.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_common::faults;
use tidings_protocol::Event;

use crate::entry::{Client, Counters, Factors, Report, Stamp, event_code};

/// Maximum increase of a counter in one announce, which is four hours at 10 Gbit/s.
const MAX_INCREASE: u64 = 16 << 40;
/// Larger counters are negative numbers or garbage.
const MAX_COUNTER: u64 = 1 << 62;
/// Maximum number of clients that an account remembers.
const MAX_STREAMS: usize = 16;
/// Time for which an idle stream is remembered.
const STREAM_TTL: Duration = Duration::from_hours(21 * 24);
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
    /// Number of clients whose `left` fell to zero.
    pub completed: u64,
    /// Number of announces that were ignored because of implausible counters.
    pub flagged: u64,
    /// Number of entries. Of two copies of an account, the one with more is the newer.
    pub announces: u64,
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
            (&mut self.announces, other.announces),
        ] {
            *sum = sum.saturating_add(more);
        }
    }

    /// Neither amount may exceed [`MAX_INCREASE`]. `downloaded` is negative if a piece has turned out to be corrupt.
    fn credit(&mut self, uploaded: i64, downloaded: i64, report: &Report) {
        for (sum, bytes, percent) in [
            (&mut self.uploaded, uploaded, report.factors.upload),
            (&mut self.downloaded, downloaded, report.factors.download),
            (&mut self.raw_uploaded, uploaded, 100),
            (&mut self.raw_downloaded, downloaded, 100),
        ] {
            *sum = sum.saturating_add_signed(bytes * i64::from(percent) / 100);
        }
    }
}

/// The activity of one user on one torrent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Account {
    /// The sums over all streams, including forgotten ones.
    pub totals: Totals,
    /// When the first client completed the download.
    pub completed_at: Option<Stamp>,
    /// The user's recent clients.
    pub streams: Vec<Stream>,
    /// End of the last period that counted as seed time.
    seeded_until: Stamp,
}

/// The announces of one client.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stream {
    id: u64,
    /// The first announce.
    pub baseline: Baseline,
    /// The client's details in its latest announce, if they are recorded.
    pub client: Option<Box<Client>>,
    is_completed: bool,
    /// Oldest first.
    history: Vec<Observation>,
    /// The number and highest counters of each run in `history`.
    peaks: Vec<(u32, Counters)>,
}

/// The first announce of a stream. Its counters may have been counted elsewhere, so they earn no credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Baseline {
    /// When the announce arrived.
    pub stamp: Stamp,
    /// The absolute counters.
    pub counters: Counters,
    /// Whether `left` was zero.
    pub is_complete: bool,
}

/// An announce in the history of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Observation {
    /// When the announce arrived.
    pub stamp: Stamp,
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
    echo: Option<Stamp>,
    run: u32,
}

impl Account {
    /// Adds an announce. Announces must be applied once each, in the order of their stamps. One that is out of order
    /// can only raise the counters of a known run.
    pub fn apply(&mut self, stamp: Stamp, report: &Report) {
        self.totals.announces = self.totals.announces.saturating_add(1);
        if report.counters.largest() > MAX_COUNTER {
            return self.flag();
        }
        self.streams.retain(|stream| stamp.since(stream.latest().stamp) < STREAM_TTL);
        let Report { event, counters, left, factors, url, echo, .. } = *report;
        let mut new = Observation { stamp, event, counters, left, factors, url, echo, run: 0 };
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == report.stream) else {
            return self.open_stream(new, report);
        };

        let position = stream.history.partition_point(|older| older.stamp <= stamp);
        let is_late = position < stream.history.len();
        let Some(previous) = position.checked_sub(1).map(|at| stream.history[at]) else { return };
        new.run = stream.run_of(&new, &previous);
        let known = stream.peaks.iter().position(|(run, _)| *run == new.run);
        if is_late && known.is_none() {
            return;
        }
        let peak = known.map(|at| stream.peaks[at].1).unwrap_or_default();
        let increase = counters.zip(peak, u64::saturating_sub);
        if increase.largest() > MAX_INCREASE {
            return self.flag();
        }
        // Corrupt data is refunded only as far as this run has been charged.
        let floor = if new.run == 0 { stream.baseline.counters.downloaded() } else { 0 };
        let [before, after] = [peak, peak.zip(counters, u64::max)].map(|it| it.downloaded().max(floor).cast_signed());
        self.totals.credit(increase.uploaded.cast_signed(), after - before, report);
        match known {
            Some(at) => stream.peaks[at].1 = peak.zip(counters, u64::max),
            None => stream.peaks.push((new.run, counters)),
        }

        if left == 0 && previous.left > 0 && !std::mem::replace(&mut stream.is_completed, true) {
            self.totals.completed = self.totals.completed.saturating_add(1);
            self.completed_at.get_or_insert(stamp);
        }
        if left == 0 && previous.is_seeding() && stamp.since(previous.stamp) < MAX_SEED_GAP {
            let seeded = stamp.since(previous.stamp.max(self.seeded_until));
            self.totals.seed_millis = self.totals.seed_millis.saturating_add(seeded.as_millis() as u64);
            self.seeded_until = self.seeded_until.max(stamp);
        }
        if !is_late {
            stream.client.clone_from(&report.client);
        }
        stream.history.insert(position, new);
        stream.prune();
    }

    /// Returns the most recent announce of any client.
    pub fn latest(&self) -> Option<Observation> {
        self.streams.iter().map(Stream::latest).max_by_key(|latest| latest.stamp)
    }

    /// Erases the details of clients that are no longer remembered at `now`. Returns whether there were any.
    pub(crate) fn forget_clients(&mut self, now: Stamp) -> bool {
        let expired = self.streams.iter_mut().filter(|stream| now.since(stream.latest().stamp) >= STREAM_TTL);
        expired.filter_map(|stream| stream.client.take()).count() > 0
    }

    fn flag(&mut self) {
        self.totals.flagged = self.totals.flagged.saturating_add(1);
    }

    fn open_stream(&mut self, first: Observation, report: &Report) {
        if self.streams.len() >= MAX_STREAMS {
            self.streams.sort_by_key(|stream| stream.latest().stamp);
            self.streams.remove(0);
        }
        self.streams.push(Stream {
            id: report.stream,
            baseline: Baseline { stamp: first.stamp, counters: first.counters, is_complete: first.left == 0 },
            client: report.client.clone(),
            is_completed: false,
            history: vec![first],
            peaks: vec![(0, first.counters)],
        });
    }
}

impl Stream {
    /// Returns the most recent announce.
    pub fn latest(&self) -> Observation {
        self.history.last().copied().unwrap_or_default()
    }

    /// Returns the run to which `new` belongs. Its parent is the announce that it echoes, or else `previous`.
    fn run_of(&self, new: &Observation, previous: &Observation) -> u32 {
        // After a change of URL, the echo may be several runs old.
        let is_same_url = previous.url == new.url;
        // The reply to `previous` was lost and the client has started over, so `previous` is still the better parent.
        let is_restart = new.opens_run() && previous.echo == new.echo && previous.event != new.event;
        let echoed = self.history.iter().find(|it| Some(it.stamp) == new.echo).filter(|_| is_same_url && !is_restart);
        let parent = echoed.unwrap_or(previous);
        let is_planted = faults::DOUBLE_COUNT.is_on() && new.counters.uploaded % 64 == 1;
        parent.run.wrapping_add((new.follows_reset(parent, echoed.is_some()) || is_planted).into())
    }

    fn prune(&mut self) {
        let latest = self.latest();
        self.history.retain(|it| latest.stamp.since(it.stamp) < HISTORY_TTL || Some(it.stamp) == latest.echo);
        self.history.drain(..self.history.len().saturating_sub(MAX_HISTORY));
        self.peaks.retain(|(run, _)| self.history.iter().any(|it| it.run == *run));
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
        let has_fallen = parent.counters.zip(self.counters, u64::saturating_sub).largest() > 0;
        if parent.event == Event::Stopped {
            return is_proven || self.opens_run() || (has_fallen && self.event == Event::Stopped);
        }
        if has_fallen {
            return is_proven || self.opens_run();
        }
        // Within a run, `downloaded + left` stays about level. A reset lowers it by the parent's `downloaded`.
        let (before, now) = (parent.counters.downloaded(), self.counters.downloaded());
        self.event == Event::Started
            && before > 0
            && now.saturating_add(self.left) < parent.left.saturating_add(before / 2)
    }
}
