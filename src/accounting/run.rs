//! What has been counted of a *run*, which lasts from one reset of a client's counters to the next.

use crate::entry::Counters;
use crate::observation::Observation;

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
