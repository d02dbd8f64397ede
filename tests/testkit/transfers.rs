//! A client of a private tracker that knows what it has transferred.

use rand::{Rng, RngExt};
use tidings_protocol::Event;

const TORRENT_BYTES: u64 = 1 << 30;

/// A client that starts, transfers, stops and resumes. It repeats each announce until it is answered.
#[derive(Clone, Debug)]
pub struct Transfers {
    /// The fields of the next announce.
    pub event: Event,
    pub uploaded: u64,
    pub downloaded: u64,
    pub left: u64,
    /// Uploaded and downloaded bytes over all runs.
    pub totals: [u64; 2],
}

impl Default for Transfers {
    fn default() -> Self {
        Self { event: Event::Started, uploaded: 0, downloaded: 0, left: TORRENT_BYTES, totals: [0; 2] }
    }
}

impl Transfers {
    /// Prepares the next announce after one has been answered. Returns `false` once the client has stopped for good.
    pub fn advance(&mut self, random: &mut impl Rng, must_finish: bool) -> bool {
        if self.event == Event::Stopped {
            (self.event, self.uploaded, self.downloaded) = (Event::Started, 0, 0);
            return !must_finish;
        }
        let up = random.random_range(0..1 << 28);
        let down = random.random_range(0..1 << 28).min(self.left);
        (self.uploaded, self.downloaded, self.left) = (self.uploaded + up, self.downloaded + down, self.left - down);
        self.totals = [self.totals[0] + up, self.totals[1] + down];
        self.event = if must_finish || random.random_bool(0.25) { Event::Stopped } else { Event::None };
        true
    }
}
