//! Decides which holders are asked about a batch of forwarded announces, and which reply each client gets.
//!
//! This is a state machine without I/O. Its caller reports what happens to each request with the `handle_` methods, and
//! then asks what to do with the `poll_` methods.
//!
//! An *attempt* is one request to one holder. If it fails, its unanswered announces go to their next holders. If it is
//! overdue, they go there too, and both attempts stay open.
//!
//! Invariants:
//! * Each announce ends once: it is answered by the first reply, or abandoned when its last attempt has ended.
//! * All attempts carry the same time, so a duplicate is the same record, and loses to the peer's later announces. Only
//!   a [rewrite](Verdict::Rewrite) raises that time.

use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_cluster::rpc::announces::Write;
use tidings_common::clock::{Now, Uptime};
use tidings_protocol::{Event, Source};
use tidings_swarm::HlcTime;

use super::budget::Budget;
use crate::partition::{AnnounceClock, TOLERATED_WAIT};

/// How often an announce gets a later time. More conflicts mean that its client announces concurrently.
const MAX_REWRITES: u8 = 2;

/// The attempts of one batch.
pub(super) struct Attempts {
    /// When the batch arrived at this node.
    received: Uptime,
    /// Indexed by [`Entry::slot`].
    announces: Vec<Progress>,
    /// Indexed by [`AttemptId`].
    attempts: Vec<Attempt>,
    /// How many of `attempts` have been polled.
    polled: usize,
    abandoned: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AttemptId(usize);

/// One announce across all its attempts.
struct Progress {
    event: Event,
    time: HlcTime,
    /// The attempts that may still answer it. Zero once it has ended.
    open_attempts: u16,
    is_hedged: bool,
}

struct Attempt {
    kind: Kind,
    /// The holders so far, this one last.
    tried: Vec<NodeId>,
    rewrites: u8,
    budget: Budget,
    /// Uptime from which later announces from this node may have overtaken these. Zero after the first holder, and for
    /// announces that have waited on this node.
    overdue_at: Uptime,
    /// Indexed by position in the request; `None` once the holder has replied.
    entries: Vec<Option<Entry>>,
}

/// Why an attempt is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    First,
    /// That attempt is overdue.
    Hedge(AttemptId),
    /// That attempt has failed.
    Retry(AttemptId),
    /// The holder of that attempt has found its time too early, and is asked again.
    Rewrite(AttemptId),
}

/// An announce for which an attempt awaits the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// Its position in the batch.
    pub slot: usize,
    /// The role of the holder that is asked.
    pub source: Source,
    /// The next holder has been asked already.
    has_hedge: bool,
}

/// A holder to ask, and its role.
pub(super) type Holder = (NodeId, Source);

/// The way to a holder.
#[derive(Clone, Copy)]
pub(super) enum Path {
    /// It is this node, whose owners always reply.
    Local,
    /// A link that adds `allowance` to each timeout, and whose replies are overdue after `hedge_delay`.
    Link { allowance: Duration, hedge_delay: Duration },
}

/// A request to send, for the announces that [`Attempts::waiting`] returns.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Transmit {
    pub id: AttemptId,
    pub kind: Kind,
    pub holder: NodeId,
    /// `None` for this node.
    pub timeout: Option<Duration>,
}

/// What to do with a holder's reply to one announce.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Send it to the client. `hedge_has_won` is `None` unless the announce was hedged.
    Answer { hedge_has_won: Option<bool> },
    /// Discard it. The holder has a later record because clocks differ, and gets the announce again with a later time.
    Rewrite,
}

impl Attempts {
    /// Plans the first attempt. Each announce comes with its time, and with the role that `holder` has for it.
    pub(super) fn new(
        holder: NodeId,
        announces: impl Iterator<Item = (Event, HlcTime, Source)>,
        budget: Budget,
        received: Uptime,
    ) -> Self {
        let start = |(slot, (event, time, source))| {
            (
                Progress { event, time, open_attempts: 1, is_hedged: false },
                Some(Entry { slot, source, has_hedge: false }),
            )
        };
        let (announces, entries) = announces.enumerate().map(start).unzip();
        let first =
            Attempt { kind: Kind::First, tried: vec![holder], rewrites: 0, budget, overdue_at: Uptime::ZERO, entries };
        Self { received, announces, attempts: vec![first], polled: 0, abandoned: Vec::new() }
    }

    /// Returns the time that all holders must give the announce in `slot`.
    pub(super) fn time(&self, slot: usize) -> HlcTime {
        self.announces[slot].time
    }

    /// Returns the announces that an attempt may still answer, in the order of its request.
    pub(super) fn waiting(&self, id: AttemptId) -> impl Iterator<Item = Entry> {
        self.attempts[id.0].entries.iter().flatten().copied().filter(|it| self.announces[it.slot].open_attempts > 0)
    }

    /// Whether the `poll_` methods have anything to return.
    pub(super) fn has_output(&self) -> bool {
        self.polled < self.attempts.len() || !self.abandoned.is_empty()
    }

    /// Returns the next request to send. An attempt ends at once if `path_to` knows no path, or if the budget is spent.
    pub(super) fn poll_transmit(&mut self, now: Uptime, path_to: impl Fn(&NodeId) -> Option<Path>) -> Option<Transmit> {
        loop {
            let id = AttemptId(self.polled);
            let attempt = self.attempts.get_mut(id.0)?;
            self.polled += 1;
            // Another attempt may have answered since this one was planned.
            attempt.entries.retain(|entry| entry.is_some_and(|it| self.announces[it.slot].open_attempts > 0));
            let holder = attempt.tried.last()?.clone();
            let timeout = match (path_to(&holder), attempt.budget.remaining(now)) {
                _ if attempt.entries.is_empty() => continue,
                (Some(Path::Local), _) => None,
                (Some(Path::Link { allowance, hedge_delay }), Some(base)) => {
                    // The client of an announce that has waited here may have gone on to another node. The hedge delay
                    // cannot tell us that, because it is long on a distant link, and unknown on a new one.
                    let has_waited = now.duration_since(self.received) > TOLERATED_WAIT;
                    if attempt.kind == Kind::First && !has_waited {
                        attempt.overdue_at = self.received.saturating_add(hedge_delay);
                    }
                    Some(attempt.budget.attempt(base, allowance))
                }
                _ => {
                    self.handle_end(id, |_, _| None);
                    continue;
                }
            };
            return Some(Transmit { id, kind: attempt.kind, holder, timeout });
        }
    }

    /// Returns the slots of the announces for which no holder is left to ask.
    pub(super) fn poll_abandoned(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.abandoned)
    }

    /// Handles the reply to the announce at `position` of a request. Returns `None` if that announce has ended already.
    pub(super) fn handle_reply(
        &mut self,
        id: AttemptId,
        position: u16,
        write: Write,
        clock: &AnnounceClock,
        now: Now,
    ) -> Option<(Entry, Verdict)> {
        let attempt = &mut self.attempts[id.0];
        let entry = attempt.entries.get_mut(usize::from(position))?.take()?;
        let announce = Some(&mut self.announces[entry.slot]).filter(|it| it.open_attempts > 0)?;
        if let Write::Superseded(known) = write
            && attempt.should_rewrite(announce, known, clock, now)
        {
            announce.time = announce.time.max(known.next());
            let holder = attempt.tried.last()?.clone();
            self.plan(Kind::Rewrite(id), id, entry.slot, (holder, entry.source));
            return Some((entry, Verdict::Rewrite));
        }
        announce.open_attempts = 0;
        Some((entry, Verdict::Answer { hedge_has_won: announce.is_hedged.then_some(attempt.tried.len() > 1) }))
    }

    /// Hedges an overdue attempt, and returns the announces for which `next_holder` has named another holder.
    ///
    /// `next_holder` gets the slot of an announce, and the holders that have been asked.
    pub(super) fn handle_overdue(
        &mut self,
        id: AttemptId,
        mut next_holder: impl FnMut(usize, &[NodeId]) -> Option<Holder>,
    ) -> Vec<Entry> {
        let mut hedged = Vec::new();
        for position in 0..self.attempts[id.0].entries.len() {
            let Attempt { entries, tried, .. } = &mut self.attempts[id.0];
            if let Some(entry) = &mut entries[position]
                && let announce = &mut self.announces[entry.slot]
                && announce.open_attempts > 0
                && let Some(holder) = next_holder(entry.slot, tried)
            {
                entry.has_hedge = true;
                announce.is_hedged = true;
                announce.open_attempts += 1;
                let slot = hedged.push_mut(*entry).slot;
                self.plan(Kind::Hedge(id), id, slot, holder);
            }
        }
        hedged
    }

    /// Ends an attempt, and returns the announces that it has left unanswered. They go to the holder that `next_holder`
    /// names, unless a hedge has taken them there.
    pub(super) fn handle_end(
        &mut self,
        id: AttemptId,
        mut next_holder: impl FnMut(usize, &[NodeId]) -> Option<Holder>,
    ) -> Vec<Entry> {
        let unanswered: Vec<Entry> = self.waiting(id).collect();
        self.attempts[id.0].entries.clear();
        for &Entry { slot, has_hedge, .. } in &unanswered {
            if !has_hedge && let Some(holder) = next_holder(slot, &self.attempts[id.0].tried) {
                self.plan(Kind::Retry(id), id, slot, holder);
                continue;
            }
            self.announces[slot].open_attempts -= 1;
            if self.announces[slot].open_attempts == 0 {
                self.abandoned.push(slot);
            }
        }
        unanswered
    }

    /// Adds an announce to the attempt at `holder` that follows `previous`, so that one request takes all such announces.
    fn plan(&mut self, kind: Kind, previous: AttemptId, slot: usize, (holder, source): Holder) {
        let entry = Some(Entry { slot, source, has_hedge: false });
        let mut unpolled = self.attempts[self.polled..].iter_mut();
        if let Some(planned) = unpolled.find(|it| it.kind == kind && it.tried.last() == Some(&holder)) {
            return planned.entries.push(entry);
        }
        let Attempt { ref tried, rewrites, budget, overdue_at, .. } = self.attempts[previous.0];
        let mut next = Attempt { kind, tried: tried.clone(), rewrites, budget, overdue_at, entries: vec![entry] };
        if kind == Kind::Rewrite(previous) {
            next.rewrites += 1;
        } else {
            next.tried.push(holder);
            next.overdue_at = Uptime::ZERO;
        }
        self.attempts.push(next);
    }
}

impl Attempt {
    /// Whether an announce is newer than a record with the time `known`, although the clocks deny it.
    ///
    /// Its client is still waiting, so the record normally stems from an earlier announce. But a client that does not
    /// wait may have sent a later one, and then `known` lies between the arrival of this one and now.
    ///
    /// For example, this node stamps an announce 10.000 s, and the holder's prompt reply arrives at 10.004 s:
    ///
    /// * A record of 10.300 s cannot have been written yet, so it comes from a node whose clock is ahead. The announce is
    ///   the later one, and is sent again with a time just after the record's.
    /// * A record of 10.002 s may come from a later announce at another node, so that record stays.
    fn should_rewrite(&self, announce: &Progress, known: HlcTime, clock: &AnnounceClock, now: Now) -> bool {
        let Progress { event, time, .. } = *announce;
        let may_be_overtaken = if now.uptime >= self.overdue_at {
            time < known && clock.has_passed(known, now.wall_millis)
        } else {
            // Only one from another node can have been faster. A clock error looks the same, and must not cost a stop.
            event != Event::Stopped && time.millis() < known.millis() && known.millis() <= now.wall_millis
        };
        !may_be_overtaken && self.rewrites < MAX_REWRITES && self.budget.remaining(now.uptime).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(250);
    const WALL_MILLIS: u64 = 1_700_000_000_000;
    const ANSWER: Option<Verdict> = Some(Verdict::Answer { hedge_has_won: None });

    /// Returns a batch of two announces, and its first attempt, which has been sent to the node `a`.
    fn batch() -> (Attempts, AttemptId) {
        let announces = [(Event::Started, HlcTime::from_millis(WALL_MILLIS), Source::Primary); 2];
        let mut attempts =
            Attempts::new("a".into(), announces.into_iter(), Budget::new(TIMEOUT, Uptime::ZERO), Uptime::ZERO);
        let first = poll(&mut attempts, 0).unwrap();
        assert_eq!((first.holder.as_str(), first.timeout), ("a", Some(TIMEOUT)));
        (attempts, first.id)
    }

    fn poll(attempts: &mut Attempts, millis: u64) -> Option<Transmit> {
        let link = Path::Link { allowance: Duration::ZERO, hedge_delay: Duration::from_millis(10) };
        attempts.poll_transmit(Uptime::from_millis(millis), |holder| {
            Some(if holder.as_str() == "me" { Path::Local } else { link })
        })
    }

    fn reply(attempts: &mut Attempts, id: AttemptId, position: u16, write: Write) -> Option<Verdict> {
        let now = Now { uptime: Uptime::from_millis(1), wall_millis: WALL_MILLIS + 1 };
        attempts.handle_reply(id, position, write, &AnnounceClock::default(), now).map(|(_, verdict)| verdict)
    }

    /// The holders are `a`, `b`, `c` and this node, in that order.
    fn next(_: usize, tried: &[NodeId]) -> Option<Holder> {
        ["a", "b", "c", "me"].get(tried.len()).map(|holder| (NodeId::from(*holder), Source::Replica))
    }

    fn slots(attempts: &Attempts, id: AttemptId) -> Vec<usize> {
        attempts.waiting(id).map(|entry| entry.slot).collect()
    }

    #[test]
    fn each_announce_is_answered_once() {
        let (mut attempts, first) = batch();
        assert_eq!(
            [1, 1, 2, 0].map(|position| reply(&mut attempts, first, position, Write::Skipped)),
            [ANSWER, None, None, ANSWER]
        );
        assert_eq!(attempts.handle_end(first, next), []);
        assert!(!attempts.has_output());
    }

    #[test]
    fn only_unanswered_announces_are_retried() {
        let (mut attempts, first) = batch();
        reply(&mut attempts, first, 0, Write::Skipped);
        attempts.handle_end(first, next);
        let retry = poll(&mut attempts, 1).unwrap();
        assert_eq!((retry.kind, retry.holder.as_str(), slots(&attempts, retry.id)), (Kind::Retry(first), "b", vec![1]));
        assert_eq!(reply(&mut attempts, first, 1, Write::Skipped), None, "an attempt that has ended answers nothing");
        assert_eq!(reply(&mut attempts, retry.id, 0, Write::Skipped), ANSWER);
    }

    #[test]
    fn first_reply_wins_a_hedge() {
        let (mut attempts, first) = batch();
        assert_eq!(attempts.handle_overdue(first, next).len(), 2);
        let hedge = poll(&mut attempts, 10).unwrap().id;
        assert_eq!(poll(&mut attempts, 10), None, "one request takes both");
        let won = |has_won| Some(Verdict::Answer { hedge_has_won: Some(has_won) });
        let replies = [(hedge, 0), (first, 0), (first, 1), (hedge, 1)];
        assert_eq!(
            replies.map(|(id, at)| reply(&mut attempts, id, at, Write::Skipped)),
            [won(true), None, won(false), None]
        );
    }

    #[test]
    fn hedged_announce_is_abandoned_only_with_its_last_attempt() {
        let (mut attempts, first) = batch();
        attempts.handle_overdue(first, next);
        let hedge = poll(&mut attempts, 10).unwrap().id;
        attempts.handle_end(first, next);
        assert!(!attempts.has_output(), "the next holder has been asked already");
        attempts.handle_end(hedge, |_, _| None);
        assert_eq!(attempts.poll_abandoned(), [0, 1]);
    }

    #[test]
    fn hedge_is_not_sent_for_what_was_answered_meanwhile() {
        let (mut attempts, first) = batch();
        attempts.handle_overdue(first, next);
        reply(&mut attempts, first, 0, Write::Skipped);
        let hedge = poll(&mut attempts, 10).unwrap().id;
        assert_eq!(slots(&attempts, hedge), [1]);
        assert!(reply(&mut attempts, hedge, 0, Write::Skipped).is_some());
    }

    #[test]
    fn only_this_node_is_asked_after_two_timeouts() {
        for (third, abandoned) in [("c", vec![0, 1]), ("me", vec![])] {
            let (mut attempts, first) = batch();
            attempts.handle_end(first, next);
            let second = poll(&mut attempts, 250).unwrap().id;
            attempts.handle_end(second, |_, _| Some((third.into(), Source::Replica)));
            assert_eq!(poll(&mut attempts, 500).is_some(), abandoned.is_empty());
            assert_eq!(attempts.poll_abandoned(), abandoned);
        }
    }

    #[test]
    fn record_from_a_fast_clock_is_overwritten_at_most_twice() {
        let (mut attempts, mut id) = batch();
        for ahead in [1000, 2000] {
            let known = HlcTime::from_millis(WALL_MILLIS + ahead);
            assert_eq!(reply(&mut attempts, id, 0, Write::Superseded(known)), Some(Verdict::Rewrite));
            let again = poll(&mut attempts, 1).unwrap();
            assert!(again.holder.as_str() == "a" && attempts.time(0) > known);
            id = again.id;
        }
        assert_eq!(reply(&mut attempts, id, 0, Write::Superseded(HlcTime::from_millis(WALL_MILLIS + 3000))), ANSWER);
    }

    #[test]
    fn stop_that_has_waited_stays_behind_a_later_announce_whatever_the_hedge_delay() {
        let now = Now { uptime: Uptime::from_millis(800), wall_millis: WALL_MILLIS + 800 };
        let later = Write::Superseded(HlcTime::from_millis(WALL_MILLIS + 500));
        for hedge_delay in [Duration::from_millis(10), Duration::from_secs(1), Duration::MAX] {
            let stop = [(Event::Stopped, HlcTime::from_millis(WALL_MILLIS), Source::Primary)];
            let budget = Budget::new(TIMEOUT, now.uptime);
            let mut attempts = Attempts::new("a".into(), stop.into_iter(), budget, Uptime::ZERO);
            let link = Path::Link { allowance: Duration::ZERO, hedge_delay };
            let first = attempts.poll_transmit(now.uptime, |_| Some(link)).unwrap();
            let reply = attempts.handle_reply(first.id, 0, later, &AnnounceClock::default(), now);
            assert_eq!(reply.map(|(_, verdict)| verdict), ANSWER, "{hedge_delay:?}");
        }
    }

    #[test]
    fn record_of_a_later_announce_stays() {
        let (mut attempts, first) = batch();
        assert_eq!(reply(&mut attempts, first, 0, Write::Superseded(HlcTime::from_millis(WALL_MILLIS + 1))), ANSWER);
    }
}
