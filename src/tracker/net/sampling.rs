//! Samples a socket's traffic for signs of packet loss, at a cost that does not grow with the traffic.

use tidings_common::clock::Uptime;

/// The sample has between half this and this many events per second, or all of them if they are fewer.
const MAX_SAMPLES_PER_SECOND: u64 = 128;

/// Takes one event in a power of two, which follows their recent rate.
#[derive(Default)]
pub(crate) struct Sampling {
    /// The weight of a sample, less one.
    mask: u64,
    /// Events since the uptime `since`.
    events: u64,
    since: Uptime,
}

impl Sampling {
    /// Counts events at the uptime `now`.
    pub(crate) fn count(&mut self, events: usize, now: Uptime) {
        self.events += events as u64;
        let seconds = now.duration_since(self.since).as_secs();
        if let Some(rate) = self.events.checked_div(seconds) {
            self.mask = rate.div_ceil(MAX_SAMPLES_PER_SECOND).next_power_of_two() - 1;
            self.events = 0;
            self.since = now;
        }
    }

    /// Returns how many events this one stands for, or `None` if it is not in the sample. The low bits of `number`
    /// must be uniform.
    #[inline]
    pub(crate) fn weight(&self, number: u64) -> Option<u64> {
        (number & self.mask == 0).then_some(self.mask + 1)
    }
}
