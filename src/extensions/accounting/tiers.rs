//! Clients that announce to several URLs at once, with separate counters for each.
//!
//! Transmission does so for the tiers of a torrent (BEP 12). It resets the counters of a tier only when that tier has
//! answered a `stopped`, so a tier whose host is down during a pause goes on counting. Its counters are then ahead of
//! the others' by the bytes of the runs that have ended meanwhile, which are its *offset*:
//!
//! | URL | Announce | `uploaded` | Offset of b | Counts as |
//! |---|---|--:|--:|--:|
//! | a and b | regular | 5 | 0 | 5 |
//! | a | `stopped` | 8 | 0 | 8 |
//! | a | `started` | 0 | 8 | 0, in a new run |
//! | b | `stopped`, retried | 9 | 8 | 1 |
//! | b | `started` | 0 | 0 | 0, in a new run |
//!
//! Other clients share their counters among all URLs. Theirs are too low for the offset, which is then dropped.

use std::time::Duration;

use tidings_protocol::Event;

use crate::entry::Counters;
use crate::observation::Observation;

/// A client that reports the same to two URLs within this time has not failed over from one to the other.
const SIMULTANEOUS: Duration = Duration::from_secs(5);
/// Maximum number of URLs of one client that can have an offset.
const MAX_TIERS: usize = 8;

/// One of the URLs that a client uses side by side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tier {
    pub url: u16,
    /// By how much its counters exceed those of the current run, unless they have been reset too.
    pub offset: Counters,
}

/// The URLs of a client. It is empty until the client has been seen to use two at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tiers(pub Vec<Tier>);

impl Tiers {
    /// Whether the client uses several URLs at once.
    pub(crate) const fn are_parallel(&self) -> bool {
        !self.0.is_empty()
    }

    /// Notes the URL of `new`. `recent` are the announces before it, the latest first.
    pub(crate) fn learn<'a>(&mut self, new: &Observation, recent: impl Iterator<Item = &'a Observation>) {
        let is_twin = |seen: &&Observation| {
            seen.event == new.event && seen.counters == new.counters && new.stamp.since(seen.stamp) < SIMULTANEOUS
        };
        if let Some(twin) = recent.take_while(|seen| seen.url != new.url).find(is_twin) {
            self.add(twin.url);
        }
        if self.are_parallel() {
            self.add(new.url);
        }
    }

    fn add(&mut self, url: u16) {
        if self.0.len() < MAX_TIERS && self.0.iter().all(|tier| tier.url != url) {
            self.0.push(Tier { url, offset: Counters::default() });
        }
    }

    /// Returns the counters of `new` without the offset of its URL. `peak` is that of the current run.
    pub(crate) fn align(&mut self, new: &Observation, peak: Counters) -> Counters {
        let Some(tier) = self.0.iter_mut().find(|tier| tier.url == new.url) else { return new.counters };
        let aligned = new.counters.above(tier.offset);
        // Below the peak, such an event would pass for a reset.
        let is_boundary = new.opens_run() || new.event == Event::Stopped;
        // A tier with an offset would be ahead of the others.
        let is_shared = new.counters == peak;
        if is_shared || tier.offset.exceeds(new.counters) || (is_boundary && peak.exceeds(aligned)) {
            tier.offset = Counters::default();
            return new.counters;
        }
        aligned
    }

    /// Notes that an announce to `url` has ended a run with this `peak`, which the other tiers may still include.
    pub(crate) fn carry(&mut self, url: u16, peak: Counters) {
        for tier in self.0.iter_mut().filter(|tier| tier.url != url) {
            tier.offset = tier.offset.zip(peak, u64::saturating_add);
        }
    }
}
