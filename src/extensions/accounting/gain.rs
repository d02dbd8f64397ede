//! What each recent announce has added to an account, for a site that needs the credit since a given announce.

use crate::account::Account;
use crate::allowance;
use crate::entry::{Client, Counters, Factors, LedgerTime};
use crate::observation::Moment;
use crate::seeding::Period;

/// The effect of one announce on the totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gain {
    pub(crate) stream: u64,
    /// The stamp of the announce.
    pub stamp: LedgerTime,
    /// The client's last announce before it that the history has. That may be much older than the real one.
    pub previous: Option<Moment>,
    /// The counters of the announce.
    pub counters: Counters,
    /// The bytes that it has added, without `factors`.
    pub bytes: Counters,
    /// The factors in effect.
    pub factors: Factors,
}

impl Gain {
    /// Returns the most that the announce can be believed to have added, if the announces before it are lost.
    pub fn most(&self) -> Counters {
        Counters::new(self.bytes.uploaded.saturating_add(allowance::INITIAL_BYTES), self.counters.downloaded(), 0)
    }
}

impl Account {
    /// Returns the details of the client that has made a gain, if they are known.
    pub fn client_of(&self, gain: &Gain) -> Option<&Client> {
        self.streams.iter().find(|stream| stream.id == gain.stream)?.client.as_deref()
    }

    /// Returns the recent seed time after an announce with this stamp and time, in milliseconds.
    pub fn seed_millis_after(&self, stamp: LedgerTime, time: u32) -> u64 {
        let from = Moment { stamp, time };
        let later = self.periods.iter().filter(|period| period.end.stamp > stamp);
        later.map(|period| Period { start: period.start.max(from), ..*period }.millis()).sum()
    }
}
