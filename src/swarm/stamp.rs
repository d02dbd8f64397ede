//! Hybrid logical clocks, and the stamps that order the records of a peer.

use std::cmp::Ordering;
use std::time::Duration;

use tidings_protocol::{Announce, Counts, Event};

/// Maximum wall-clock skew between two nodes.
///
/// Stamps further in the future are rejected, so that one wrong clock cannot override all later writes. For the same
/// reason, a node with a larger skew cannot join the cluster.
pub const MAX_SKEW: Duration = Duration::from_secs(60);

/// Low bits of a stamp, which hold the peer's state.
const STATE_BITS: u32 = 6;
/// Low bits of a clock reading, which order events within a millisecond.
const COUNTER_BITS: u32 = 14;

/// A peer's role in its swarm. A swarm keeps its records in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Role {
    /// Incomplete and downloading.
    Leecher,
    /// Incomplete but not downloading (BEP 21).
    #[strum(serialize = "partial seed")]
    PartialSeed,
    /// Complete.
    Seeder,
    /// Left the swarm. The record is a tombstone, which keeps older copies from resurrecting the peer.
    Stopped,
}

impl Role {
    /// Returns the role that an announce gives its peer.
    #[inline]
    pub fn of(announce: &Announce) -> Self {
        match announce.event {
            Event::Stopped => Self::Stopped,
            _ if announce.seeder => Self::Seeder,
            Event::Paused => Self::PartialSeed,
            _ => Self::Leecher,
        }
    }

    /// Adds a peer in this role to `counts`. Branchless, because roles are unpredictable.
    #[inline]
    pub(crate) fn count(self, counts: &mut Counts) {
        counts.leechers += u32::from(matches!(self, Self::Leecher | Self::PartialSeed));
        counts.partial_seeds += u32::from(self == Self::PartialSeed);
        counts.seeders += u32::from(self == Self::Seeder);
    }
}

/// The version of a record: the hybrid logical time of its announce, and the peer's state.
///
/// From the most significant bit: 44 bits of Unix milliseconds (until the year 2527), 14 bits of counter and 6 bits of
/// state. Merging compares stamps numerically: the later time wins, and ties go to the greater state, whose top bit is
/// "stopped". The order is total, so merging is commutative, associative and idempotent without writer ids.
#[derive(Clone, Copy, Debug)]
pub struct Stamp(u64);

impl Stamp {
    const STOPPED: u64 = 1 << 5;
    const SEEDER: u64 = 1 << 4;
    const PARTIAL: u64 = 1 << 3;
    /// This peer's completion is already in the swarm's count.
    const COUNTED: u64 = 1 << 2;
    /// The store's [filter](crate::PeerFilter) hides the peer. Records have no other room for this flag, but it is not
    /// part of the version: it is neither compared nor encoded.
    const HIDDEN: u64 = 1 << 1;
    /// The record is not replicated to other regions.
    const REGION_LOCAL: u64 = 1;

    /// Creates a stamp. `counted` marks the peer's completion as included in the swarm's count.
    pub fn new(time: HlcTime, role: Role, counted: bool) -> Self {
        let role = match role {
            Role::Leecher => 0,
            Role::PartialSeed => Self::PARTIAL,
            Role::Seeder => Self::SEEDER,
            Role::Stopped => Self::STOPPED,
        };
        Self(time.0 << STATE_BITS | role | if counted { Self::COUNTED } else { 0 })
    }

    /// Returns the time of the write.
    pub fn time(self) -> HlcTime {
        HlcTime(self.0 >> STATE_BITS)
    }

    /// Returns the role in replies and counts, which is [`Role::Stopped`] for a hidden peer.
    pub fn role(self) -> Role {
        if self.0 & (Self::STOPPED | Self::HIDDEN) != 0 {
            Role::Stopped
        } else if self.0 & Self::SEEDER != 0 {
            Role::Seeder
        } else if self.0 & Self::PARTIAL != 0 {
            Role::PartialSeed
        } else {
            Role::Leecher
        }
    }

    /// Returns the role that the peer has announced, even if it is hidden.
    pub(crate) fn announced_role(self) -> Role {
        self.with_hidden(false).role()
    }

    /// Whether the peer has announced that it lacks a part of the torrent.
    pub(crate) fn is_downloading(self) -> bool {
        matches!(self.announced_role(), Role::Leecher | Role::PartialSeed)
    }

    pub(crate) fn is_hidden(self) -> bool {
        self.0 & Self::HIDDEN != 0
    }

    pub(crate) fn with_hidden(self, hidden: bool) -> Self {
        Self(self.0 & !Self::HIDDEN | if hidden { Self::HIDDEN } else { 0 })
    }

    /// Whether this peer's completion is already counted.
    pub fn counted(self) -> bool {
        self.0 & Self::COUNTED != 0
    }

    /// Sets or clears the flag for a counted completion.
    pub fn with_counted(self, counted: bool) -> Self {
        Self(self.0 & !Self::COUNTED | if counted { Self::COUNTED } else { 0 })
    }

    /// Sets or clears the flag that keeps the record from being replicated to other regions.
    pub fn with_region_local(self, local: bool) -> Self {
        Self(self.0 & !Self::REGION_LOCAL | u64::from(local))
    }

    /// Whether the record must not be replicated to other regions.
    pub fn is_region_local(self) -> bool {
        self.0 & Self::REGION_LOCAL != 0
    }

    /// Returns the representation used in snapshots and RPC.
    pub fn to_bits(self) -> u64 {
        self.with_hidden(false).0
    }

    /// Decodes the output of [`Stamp::to_bits`]. Every value is valid.
    pub fn from_bits(bits: u64) -> Self {
        Self(bits).with_hidden(false)
    }
}

impl PartialEq for Stamp {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.to_bits() == other.to_bits()
    }
}

impl Eq for Stamp {}

impl PartialOrd for Stamp {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Stamp {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_bits().cmp(&other.to_bits())
    }
}

/// A reading of a hybrid logical clock: milliseconds since the Unix epoch, then a counter, in 58 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HlcTime(u64);

impl HlcTime {
    /// Converts milliseconds since the Unix epoch, saturating in the year 2527.
    pub fn from_millis(millis: u64) -> Self {
        Self(millis.min((1 << (64 - STATE_BITS - COUNTER_BITS)) - 1) << COUNTER_BITS)
    }

    /// Milliseconds since the Unix epoch.
    pub fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the smallest later reading.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the representation used in RPC, in which consecutive readings are consecutive numbers.
    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// Decodes the output of [`HlcTime::to_bits`], saturating in the year 2527.
    pub fn from_bits(bits: u64) -> Self {
        Self(bits.min(u64::MAX >> STATE_BITS))
    }

    /// Subtracts milliseconds, saturating at the epoch.
    pub fn minus(self, millis: u64) -> Self {
        Self(self.0.saturating_sub(Self::from_millis(millis).0))
    }
}

/// A hybrid logical clock (Kulkarni et al., 2014): strictly increasing, ahead of every observed reading, and otherwise
/// as close to wall time as possible.
#[derive(Debug, Default)]
pub struct Hlc {
    last: HlcTime,
}

/// A remote clock reading was more than [`MAX_SKEW`] in the future.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a record's clock is {ahead:?} ahead of this node's: check that both nodes run NTP")]
pub struct ClockAhead {
    /// Distance from the local wall clock.
    pub ahead: Duration,
}

impl Hlc {
    /// Returns a reading greater than all previous ones. `wall` is in milliseconds since the Unix epoch and may jump.
    pub fn tick(&mut self, wall: u64) -> HlcTime {
        self.last = self.last.next().max(HlcTime::from_millis(wall));
        self.last
    }

    /// Returns the greatest reading that was issued or observed.
    pub fn last(&self) -> HlcTime {
        self.last
    }

    /// Advances the clock to a remote reading, so that the next tick is later.
    ///
    /// # Errors
    /// Fails, leaving the clock unchanged, if `seen` is more than [`MAX_SKEW`] ahead of `wall`.
    pub fn observe(&mut self, seen: HlcTime, wall: u64) -> Result<(), ClockAhead> {
        let ahead = Duration::from_millis(seen.millis().saturating_sub(wall));
        if ahead > MAX_SKEW {
            return Err(ClockAhead { ahead });
        }
        self.last = self.last.max(seen);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn clock_is_strictly_increasing(walls in prop::collection::vec(0u64..1 << 44, 1..200)) {
            let mut clock = Hlc::default();
            let mut last = HlcTime::default();
            for wall in walls {
                let next = clock.tick(wall);
                prop_assert!(next > last);
                last = next;
            }
        }

        #[test]
        fn tick_exceeds_observed_time(wall in 0u64..1 << 43, ahead in 0u64..=60_000) {
            let mut clock = Hlc::default();
            let seen = HlcTime::from_millis(wall + ahead);
            prop_assert_eq!(clock.observe(seen, wall), Ok(()));
            prop_assert!(clock.tick(wall) > seen);
        }
    }

    #[test]
    fn rejects_time_beyond_max_skew() {
        let mut clock = Hlc::default();
        let before = clock.tick(1_000);
        assert!(clock.observe(HlcTime::from_millis(61_001), 1_000).is_err());
        assert!(clock.tick(1_000).millis() == before.millis());
    }

    #[test]
    fn tombstone_wins_ties() {
        let at = HlcTime::from_millis(5);
        let roles = [Role::Leecher, Role::PartialSeed, Role::Seeder];
        for role in roles {
            assert!(Stamp::new(at, Role::Stopped, false) > Stamp::new(at, role, true));
            assert_eq!(Stamp::new(at, role, true).role(), role);
            assert!(Stamp::new(at, role, true).counted());
            assert_eq!(Stamp::new(at, role, false).time(), at);
        }
    }
}
