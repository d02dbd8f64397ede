//! Replay protection with a sliding window per sender.

use std::collections::HashMap;

use crate::gossip_transport::seal::OpenError;

/// Reordering tolerance in datagrams. Older datagrams are rejected.
pub(crate) const WINDOW: u64 = 1024;
/// Maximum sender sessions tracked.
pub(crate) const MAX_SENDERS: usize = 4096;

const WORDS: usize = (WINDOW / 64) as usize;

/// The replay windows of all sender sessions.
///
/// A session is evicted only once all its datagrams would fail the timestamp check, so eviction is safe. If none can be
/// evicted from a full table, new sessions are rejected. Only a member that restarts many times per second can
/// fill it.
#[derive(Debug)]
pub(crate) struct ReplayFilter {
    senders: HashMap<u64, Sender>,
    capacity: usize,
}

#[derive(Debug)]
struct Sender {
    window: ReplayWindow,
    /// The latest wall time in its datagrams, in milliseconds.
    newest: u64,
}

impl ReplayFilter {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { senders: HashMap::new(), capacity }
    }

    /// Records datagram `counter` of `session`, sent at `wall`. The caller must reject datagrams sent before `too_old`.
    /// Times are in milliseconds since the Unix epoch.
    pub(crate) fn accept(&mut self, session: u64, counter: u64, wall: u64, too_old: u64) -> Result<(), OpenError> {
        if let Some(sender) = self.senders.get_mut(&session) {
            sender.newest = sender.newest.max(wall);
            return if sender.window.accept(counter) { Ok(()) } else { Err(OpenError::Replayed) };
        }
        if self.senders.len() >= self.capacity {
            self.senders.retain(|_, sender| sender.newest >= too_old);
            if self.senders.len() >= self.capacity {
                return Err(OpenError::TooManySenders);
            }
        }
        let mut window = ReplayWindow::default();
        window.accept(counter);
        self.senders.insert(session, Sender { window, newest: wall });
        Ok(())
    }
}

/// The last [`WINDOW`] counters of a sender, as a ring of bits.
#[derive(Debug, Default)]
struct ReplayWindow {
    /// One more than the highest counter that was seen, 0 before any.
    end: u64,
    bits: [u64; WORDS],
}

impl ReplayWindow {
    /// Marks a counter as seen. Returns false if it was already seen or is outside the window.
    fn accept(&mut self, counter: u64) -> bool {
        // No real sender exhausts the counter.
        let Some(after) = counter.checked_add(1) else { return false };
        if after > self.end {
            if after - self.end >= WINDOW {
                self.bits = [0; WORDS];
            } else {
                for skipped in self.end..after {
                    self.bits[word(skipped)] &= !bit(skipped);
                }
            }
            self.end = after;
        } else if self.end - counter > WINDOW || self.bits[word(counter)] & bit(counter) != 0 {
            return false;
        }
        self.bits[word(counter)] |= bit(counter);
        true
    }
}

fn word(counter: u64) -> usize {
    (counter % WINDOW / 64) as usize
}

fn bit(counter: u64) -> u64 {
    1 << (counter % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn accepts_each_counter_once_within_window() {
        let mut window = ReplayWindow::default();
        assert!(window.accept(5000));
        assert!(!window.accept(5000));
        assert!(window.accept(5000 - WINDOW + 1));
        assert!(!window.accept(5000 - WINDOW + 1));
        assert!(!window.accept(5000 - WINDOW));
        assert!(window.accept(u64::MAX - 1));
        assert!(!window.accept(u64::MAX));
        assert!(!window.accept(5001));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn window_matches_set_model(steps in prop::collection::vec((0u64..3000, 0u64..1100), 1..300)) {
            let (mut window, mut seen, mut highest) = (ReplayWindow::default(), HashSet::new(), 0u64);
            for (ahead, behind) in steps {
                let counter = (highest + ahead / 10).saturating_sub(behind * u64::from(ahead % 3 != 0));
                let fresh = (seen.is_empty() || counter + WINDOW > highest) && !seen.contains(&counter);
                prop_assert_eq!(window.accept(counter), fresh, "{}", counter);
                seen.insert(counter);
                highest = highest.max(counter);
            }
        }
    }

    #[test]
    fn full_table_evicts_only_expired_senders() {
        let mut senders = ReplayFilter::new(2);
        assert_eq!(senders.accept(1, 0, 1_000, 0), Ok(()));
        assert_eq!(senders.accept(2, 0, 2_000, 0), Ok(()));
        assert_eq!(senders.accept(3, 0, 2_000, 1_000), Err(OpenError::TooManySenders));
        assert_eq!(senders.accept(1, 0, 1_000, 1_000), Err(OpenError::Replayed));
        assert_eq!(senders.accept(3, 0, 2_000, 1_001), Ok(()));
        assert_eq!(senders.accept(2, 0, 2_000, 1_001), Err(OpenError::Replayed));
        assert_eq!(senders.accept(2, 1, 2_000, 1_001), Ok(()));
    }
}
