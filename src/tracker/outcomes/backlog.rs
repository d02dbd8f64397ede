//! Estimates how many of the datagrams that the kernel has dropped came from clients.
//!
//! The kernel does not say what it has dropped. But a full queue drops datagrams of all kinds alike, so those that the
//! node has read from it are a sample of the others. A stranger's burst fills the queue for a few milliseconds, during
//! which hardly any client sends, so the sample then has no announces, or only those of one sender.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Fewer announces than this may just have been waiting when a burst arrived.
const MIN_ANNOUNCES: u64 = 8;
/// A client sends a connect before most announces.
const DATAGRAMS_PER_ANNOUNCE: u64 = 2;

/// What datagrams that have waited in a long queue consist of.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogSample {
    pub datagrams: u64,
    /// The announces with a valid connection ID among them.
    pub announces: u64,
    /// The same, but counting consecutive announces from one address once.
    pub senders: u64,
}

/// The sum of the samples of all sockets since the last estimate.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    datagrams: AtomicU64,
    announces: AtomicU64,
    senders: AtomicU64,
}

impl Backlog {
    pub(crate) fn add(&self, sample: BacklogSample) {
        self.datagrams.fetch_add(sample.datagrams, Relaxed);
        self.announces.fetch_add(sample.announces, Relaxed);
        self.senders.fetch_add(sample.senders, Relaxed);
    }

    pub(super) fn take(&self) -> BacklogSample {
        BacklogSample {
            datagrams: self.datagrams.swap(0, Relaxed),
            announces: self.announces.swap(0, Relaxed),
            senders: self.senders.swap(0, Relaxed),
        }
    }
}

impl BacklogSample {
    /// Returns how many of the `dropped` datagrams were those of clients. If the drops are `lasting`, even a single sender
    /// counts. Without a sample, all do.
    pub(super) fn lost_by_clients(self, dropped: u64, lasting: bool) -> u64 {
        let announces = if lasting { self.announces } else { self.senders };
        match (dropped * announces * DATAGRAMS_PER_ANNOUNCE).checked_div(self.datagrams) {
            None => dropped,
            Some(_) if announces < MIN_ANNOUNCES => 0,
            Some(estimate) => estimate.min(dropped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_lose_their_share_of_the_drops() {
        let lost = |[datagrams, announces, senders]: [u64; 3], lasting| {
            BacklogSample { datagrams, announces, senders }.lost_by_clients(1000, lasting)
        };
        assert_eq!(lost([256, 1, 1], false), 0, "a burst of connects");
        assert_eq!(lost([256, 256, 4], false), 0, "one sender's burst of announces");
        assert_eq!(lost([256, 256, 4], true), 1000, "the same without a pause");
        assert_eq!(lost([10_000, 500, 500], true), 100, "a flood of nine times the clients' traffic");
        assert_eq!(lost([10_000, 5000, 5000], false), 1000, "too many clients");
        assert_eq!(lost([0, 0, 0], false), 1000, "a node that does not read");
    }
}
