//! The announces of one client, and the detection of resets of its counters.
//!
//! Counters that are lower than before have two explanations. Either the client has reset them, and the announce begins
//! a new [`Run`] whose bytes all count. Or the announce was delayed, and its bytes are already counted.
//!
//! To tell these apart, each announce is compared with its *parent*, the one that the client sent before it. Most
//! clients *echo* the `tracker id` of their last reply, which names the parent and proves the order. Without an echo,
//! the parent is taken to be the previous announce by stamp, and a reset needs other evidence, such as a `started`
//! event or a lasting [`Dip`].

use std::time::Duration;

use tidings_common::faults;
use tidings_protocol::Event;

use crate::entry::{Client, Counters, LedgerTime};
use crate::observation::Observation;
use crate::tiers::Tiers;

/// Maximum number of announces that a stream remembers.
const MAX_RECENT: usize = 16;
/// Time for which an announce is remembered as the possible parent or original of a delayed one.
const RECENT_TTL: Duration = Duration::from_mins(10);
/// This many rising announces below the peak of their run are not delayed ones, but follow a reset.
const RESET_EVIDENCE: u8 = 3;

/// The announces of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    pub(crate) id: u64,
    /// The first announce.
    pub baseline: Baseline,
    /// The client's details in its latest announce, if they are recorded.
    pub client: Option<Box<Client>>,
    /// The stamp of the first announce, or `None` if its event shows that the client was already running.
    pub(crate) started: Option<LedgerTime>,
    pub(crate) is_completed: bool,
    /// Announces and the numbers of their runs, oldest first. Never empty.
    pub(crate) recent: Vec<(Observation, u32)>,
    /// The runs to which the announces in `recent` belong.
    pub(crate) runs: Vec<Run>,
    pub(crate) dip: Option<Dip>,
    pub(crate) tiers: Tiers,
}

/// The first announce of a stream. Its counters may have been counted elsewhere, so they earn no credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Baseline {
    /// When the announce arrived, in seconds since the Unix epoch.
    pub time: u32,
    /// The absolute counters.
    pub counters: Counters,
    /// Whether `left` was zero.
    pub is_complete: bool,
}

/// Consecutive, rising announces below the peak of their run. Either they were delayed, or the announces that show a
/// reset are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dip {
    /// The baseline of the new run, should this be a reset: the counters of the dip's first announce, plus what the old
    /// run has been credited since.
    pub counted: Counters,
    pub last: Counters,
    pub len: u8,
}

/// The run to which an announce belongs, and the evidence for that.
pub(crate) struct Placement {
    /// Its run, as it was before the announce.
    pub run: Run,
    /// Whether the announce begins that run, or is evidence of a reset.
    pub is_milestone: bool,
    /// The stamp of the earlier announce that has decided the run.
    pub depends_on: Option<LedgerTime>,
}

impl Stream {
    /// Returns the most recent announce.
    pub fn latest(&self) -> Observation {
        self.last().0
    }

    /// Returns up to 16 announces, oldest first: those of the ten minutes before the latest, and all since its parent.
    pub fn recent(&self) -> impl Iterator<Item = &Observation> {
        self.recent.iter().map(|(observation, _)| observation)
    }

    pub(crate) fn open(id: u64, first: Observation) -> Self {
        Self {
            id,
            baseline: Baseline { time: first.time, counters: first.counters, is_complete: first.left == 0 },
            client: None,
            started: first.opens_run().then_some(first.stamp),
            is_completed: false,
            recent: vec![(first, 0)],
            runs: vec![Run::new(0, first.counters, first.left)],
            dip: None,
            tiers: Tiers::default(),
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.latest().event == Event::Stopped
    }

    /// Returns true if a delayed announce could still arrive that echoes or duplicates the one with this stamp.
    pub(crate) fn is_recent(&self, stamp: LedgerTime) -> bool {
        self.latest().stamp.since(stamp) < RECENT_TTL && self.remembers(stamp)
    }

    /// Returns true if the client sent `new` before the latest announce, and its run can no longer be determined.
    ///
    /// That happens if `new` reached a node whose clock was far ahead and got no reply, and other nodes then answered
    /// the client's next announces.
    pub(crate) fn has_overtaken(&self, new: &Observation) -> bool {
        let Some(echo) = new.echo else { return false };
        let previous = self.latest();
        // With a stamp so far ahead, `new` would remain the latest announce, and be mistaken for the parent of any
        // without an echo.
        let is_late = new.stamp.since(previous.stamp) >= RECENT_TTL;
        previous.overtakes(new) && (is_late || !self.remembers(echo))
    }

    /// Returns the next announce with the counters that it would have if the client had only one URL.
    pub(crate) fn align(&mut self, new: Observation) -> Observation {
        let peak = self.run(self.last().1).map(|run| run.peak).unwrap_or_default();
        let new = Observation { counters: self.tiers.align(&new, peak), ..new };
        self.tiers.learn(&new, self.recent.iter().rev().map(|(seen, _)| seen));
        new
    }

    /// Finds the run of the next announce. [`Self::push`] must follow.
    pub(crate) fn place(&mut self, new: &Observation) -> Placement {
        let (number, parent) = self.run_of(new);
        let known = self.run(number);
        if let Some(run) = known.filter(|_| number == self.last().1) {
            return self.follow_dip(new, run);
        }
        self.dip = None;
        if let (None, Some(ended)) = (known, self.run(number.wrapping_sub(1))) {
            self.tiers.carry(new.url, ended.peak);
        }
        let run = known.unwrap_or(Run::new(number, Counters::default(), new.left));
        Placement { run, is_milestone: known.is_none(), depends_on: Some(parent) }
    }

    /// Adds an announce, and its run as it is afterwards.
    pub(crate) fn push(&mut self, new: Observation, run: Run) {
        self.runs.retain(|other| other.number != run.number);
        self.runs.push(run);
        // If `new` has stayed unanswered, the next announce may echo any of these, however much older their stamps are.
        let may_be_echoed = |seen: &Observation| new.echo.is_some_and(|echo| seen.stamp >= echo);
        self.recent.retain(|(seen, _)| new.stamp.since(seen.stamp) < RECENT_TTL || may_be_echoed(seen));
        self.recent.push((new, run.number));
        if self.recent.len() > MAX_RECENT {
            let is_oldest_echoed = Some(self.recent[0].0.stamp) == new.echo;
            self.recent.remove(if is_oldest_echoed { 1 } else { 0 });
        }
        self.runs.retain(|run| self.recent.iter().any(|(_, number)| *number == run.number));
    }

    /// Keeps only what is needed to go on counting, should the client return.
    pub(crate) fn shrink(&mut self) {
        self.client = None;
        self.recent.reverse();
        self.recent.dedup_by_key(|(_, run)| *run);
        self.recent.reverse();
    }

    fn last(&self) -> (Observation, u32) {
        self.recent.last().copied().unwrap_or_default()
    }

    fn run(&self, number: u32) -> Option<Run> {
        self.runs.iter().find(|run| run.number == number).copied()
    }

    fn remembers(&self, stamp: LedgerTime) -> bool {
        self.recent().any(|seen| seen.stamp == stamp)
    }

    /// Returns the number of the run of `new`, and its parent: the announce that it echoes, or else the previous one.
    fn run_of(&self, new: &Observation) -> (u32, LedgerTime) {
        let previous = self.latest();
        // After a change of URL, the echo may be several runs old.
        let is_same_url = previous.url == new.url;
        // The reply to `previous` was lost and the client has started over, so `previous` is still the better parent.
        let is_restart = new.opens_run() && previous.echo == new.echo && previous.event != new.event;
        let echoed = self.ancestor(new).filter(|_| is_same_url && !is_restart);
        let (parent, number) = echoed.unwrap_or(self.last());
        // A delayed announce cannot exceed the counters with which its run has ended.
        let exceeds_stop = parent.event == Event::Stopped
            && new.event != Event::Stopped
            && is_same_url
            && new.counters.exceeds(parent.counters)
            && self.run(number).is_some_and(|run| run.peak == parent.counters);
        let is_proven = echoed.is_some() || new.echo > Some(previous.stamp) || exceeds_stop;
        let is_planted = faults::DOUBLE_COUNT.is_on() && new.counters.uploaded % 64 == 1;
        // Each tier reports the end of a run, and one that was reset in the middle of it reports less.
        let is_same_stop =
            self.tiers.are_parallel() && parent.url != new.url && [parent.event, new.event] == [Event::Stopped; 2];
        let is_reset = (follows_reset(new, &parent, is_proven) && (is_proven || !is_same_stop)) || is_planted;
        (number.wrapping_add(is_reset.into()), parent.stamp)
    }

    /// Returns the announce that `new` echoes. If that is missing, returns the last one before it that was not delayed.
    fn ancestor(&self, new: &Observation) -> Option<(Observation, u32)> {
        let echo = new.echo?;
        let follows_previous = self.latest().echo.is_some_and(|older| older < echo);
        let is_delayed = |seen: &Observation| self.recent().any(|other| other.overtakes(seen));
        let precedes = |seen: &Observation| seen.stamp < echo && seen.url == new.url && !is_delayed(seen);
        let echoed = self.recent.iter().find(|(seen, _)| seen.stamp == echo);
        let earlier = || self.recent.iter().rfind(|(seen, _)| follows_previous && precedes(seen));
        echoed.or_else(earlier).copied()
    }

    /// Places an announce that seems to continue `run`. If it completes the evidence of a reset, it begins a run that is
    /// counted from the first announce of the dip.
    fn follow_dip(&mut self, new: &Observation, run: Run) -> Placement {
        let counters = new.counters;
        let unremarkable = Placement { run, is_milestone: false, depends_on: None };
        if run.peak.uploaded <= counters.uploaded && run.peak.received <= counters.received {
            self.dip = None;
            return unremarkable;
        }
        // Within a run, `left` falls.
        if counters == self.latest().counters || new.left > run.left {
            return unremarkable;
        }
        let shows_delay = |(seen, number): &&(Observation, u32)| {
            let is_original = *number == run.number && seen.counters == counters;
            is_original || seen.overtakes(new)
        };
        if let Some((witness, _)) = self.recent.iter().find(shows_delay) {
            return Placement { depends_on: Some(witness.stamp), ..unremarkable };
        }

        let rising = self.dip.take().filter(|dip| counters != dip.last && !dip.last.exceeds(counters));
        match rising {
            Some(dip) if dip.len >= RESET_EVIDENCE - 1 => {
                let number = run.number.wrapping_add(1);
                let run = self.run(number).unwrap_or(Run::new(number, dip.counted, new.left));
                return Placement { run, is_milestone: true, depends_on: None };
            }
            Some(dip) => {
                let counted = dip.counted.zip(counters.above(run.peak), u64::saturating_add);
                self.dip = Some(Dip { counted, last: counters, len: dip.len + 1 });
            }
            None => self.dip = Some(Dip { counted: counters, last: counters, len: 1 }),
        }
        Placement { is_milestone: true, ..unremarkable }
    }
}

/// Whether the client has reset its counters between two announces. `is_proven` means that it has sent `new` after
/// `parent`, so that it is not a delayed copy of an older one.
fn follows_reset(new: &Observation, parent: &Observation, is_proven: bool) -> bool {
    if new.counters == parent.counters {
        return false;
    }
    let has_fallen = parent.counters.exceeds(new.counters);
    if parent.event == Event::Stopped {
        return is_proven || new.opens_run() || (has_fallen && new.event == Event::Stopped);
    }
    if has_fallen {
        return is_proven || new.opens_run();
    }
    // Within a run, `downloaded + left` stays about level. A reset lowers it by the parent's `downloaded`.
    let before = parent.counters.downloaded();
    let now = new.counters.downloaded();
    new.event == Event::Started && before > 0 && now.saturating_add(new.left) < parent.left.saturating_add(before / 2)
}

/// What has been counted of a client's announces between two resets of its counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The number of resets in its stream before this run.
    pub number: u32,
    /// The highest value of each counter.
    pub peak: Counters,
    /// The lowest value of `left`.
    pub left: u64,
    /// The value of `downloaded` from which the run is charged.
    pub charged_from: u64,
    /// The highest value of `downloaded`, up to which it is charged whatever the client says about `corrupt`.
    pub charged_to: u64,
    /// The part of the charge that is refunded as corrupt, in bytes.
    pub refunded: u64,
    /// The lowest download factor, at which the refund is valued.
    pub refund_factor: u8,
}

impl Run {
    /// Returns a run that is counted from `baseline`.
    pub(crate) const fn new(number: u32, baseline: Counters, left: u64) -> Self {
        Self {
            number,
            peak: baseline,
            left,
            charged_from: baseline.downloaded(),
            charged_to: baseline.downloaded(),
            refunded: 0,
            refund_factor: u8::MAX,
        }
    }

    /// Adds an announce. The refund grows by at most `spare_refund`.
    pub(crate) fn raised(self, new: &Observation, spare_refund: u64) -> Self {
        let run = Self {
            peak: self.peak.zip(new.counters, u64::max),
            left: self.left.min(new.left),
            charged_to: self.charged_to.max(new.counters.downloaded()),
            refund_factor: self.refund_factor.min(new.factors.download),
            ..self
        };
        Self { refunded: run.claimed_refund().min(self.refunded.saturating_add(spare_refund)), ..run }
    }

    /// Returns the bytes that the client claims to be corrupt, but that were not refunded.
    pub(crate) fn denied_refund(&self) -> u64 {
        self.claimed_refund().saturating_sub(self.refunded)
    }

    /// Returns how much of the charge is for corrupt data, according to the client.
    fn claimed_refund(&self) -> u64 {
        self.charged_to.saturating_sub(self.peak.downloaded().max(self.charged_from))
    }
}
