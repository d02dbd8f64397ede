//! How full the queues are that requests share.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The fill of a queue above which bursts shrink.
const ONSET: f32 = 0.25;
/// The fill at which they are smallest, while the queue still has room for small clients.
const LIMIT: f32 = 0.75;
/// Bursts shrink to 1/1024 at most, which is 3.5 s of requests by default.
const MAX_HALVINGS: f32 = 10.0;
/// Time in which a burst doubles again.
const RECOVERY_MILLIS: u64 = 1000;

/// Shrinks all bursts as any queue fills. So the largest debtors are refused first, and only as many as the queue needs.
#[derive(Default)]
pub(super) struct Pressure {
    /// The uptime at which bursts have their full size again, in milliseconds.
    recovered: AtomicU64,
}

impl Pressure {
    /// Reports the fill of a queue, from 0 to 1.
    #[inline]
    pub(super) fn raise(&self, fill: f32, uptime: Duration) {
        if fill > ONSET {
            let halvings = MAX_HALVINGS * (fill.min(LIMIT) - ONSET) / (LIMIT - ONSET);
            self.recovered.fetch_max(millis(uptime) + (halvings * RECOVERY_MILLIS as f32) as u64, Relaxed);
        }
    }

    /// Returns how often to halve a burst.
    #[inline]
    pub(super) fn halvings(&self, uptime: Duration) -> u32 {
        let left = self.recovered.load(Relaxed).saturating_sub(millis(uptime));
        // A thread's reading of the clock may be older than another's report.
        left.div_ceil(RECOVERY_MILLIS).min(MAX_HALVINGS as u64) as u32
    }
}

fn millis(uptime: Duration) -> u64 {
    uptime.as_secs() * 1000 + u64::from(uptime.subsec_millis())
}
