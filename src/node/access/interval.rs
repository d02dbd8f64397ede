//! Selection of the announce interval in replies.

/// Maximum interval that clients accept, in seconds.
const MAX_INTERVAL: u32 = 10_800;
/// Allowance for clients that announce after their jittered interval has passed, in seconds.
const GRACE_PERIOD: u32 = 60;

/// Announce intervals before jitter, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceIntervals {
    pub(super) normal: u32,
    /// Twice `normal`, capped so that clients accept it and the peer does not expire before its next announce.
    pub(super) stale: u32,
}

impl AnnounceIntervals {
    pub(super) fn new(normal: u32, peer_ttl: u16) -> Self {
        let max = u32::from(peer_ttl).saturating_sub(GRACE_PERIOD) * 10 / 11;
        Self { normal, stale: (normal * 2).min(max).min(MAX_INTERVAL).max(normal) }
    }

    /// Returns the interval for one reply, in seconds. `random` must be uniform over all of `u32`.
    ///
    /// Jitter of ±10 % spreads out clients that started together (trap 27). It never raises the interval beyond the
    /// maximum that clients accept.
    #[inline]
    pub fn choose(self, stale: bool, random: u32) -> u32 {
        let interval = if stale { self.stale } else { self.normal };
        let spread = u64::from(interval / 10);
        let offset = (u64::from(random) * (2 * spread + 1)) >> 32;
        let jittered = (u64::from(interval) - spread + offset).try_into().unwrap_or(u32::MAX);
        jittered.min(interval.max(MAX_INTERVAL))
    }
}
