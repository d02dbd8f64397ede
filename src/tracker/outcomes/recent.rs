//! Recent refusals, failures and warnings, by torrent, client and user.
//!
//! The table is direct-mapped and holds only keyed hashes, so an entry costs no lock, no allocation and no address. A
//! newer entry replaces one that collides with it, and racing threads may lose a count. Reasons that a flood produces have
//! their own half of the table, so that a flood does not erase the others.

use std::hash::BuildHasher;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::quality::RandomState;
use tidings_common::clock::Uptime;
use tidings_telemetry::outcome::{Outcome, Reason};

use super::request::{Request, Subject};

/// An entry is forgotten this long after its last occurrence. Clients retry within it, or announce again.
pub const RECENT_WINDOW: Duration = Duration::from_secs(3600);
const SLOTS: usize = 1 << 14;

/// A fixed-size table of recent refusals, failures and warnings, by torrent, client and user.
pub struct Recent {
    hasher: RandomState,
    slots: Box<[Slot]>,
}

#[derive(Default)]
struct Slot {
    /// Hash of the subject and the reason.
    key: AtomicU64,
    /// The count in the upper 32 bits, and the uptime of the last occurrence, in seconds, in the lower 32.
    state: AtomicU64,
}

/// How often something has happened to a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecentCount {
    pub reason: Reason,
    /// A lower bound.
    pub count: u32,
    /// Time since the last occurrence.
    pub age: Duration,
}

impl Default for Recent {
    fn default() -> Self {
        Self { hasher: RandomState::default(), slots: (0..SLOTS).map(|_| Slot::default()).collect() }
    }
}

impl Slot {
    /// Returns the count and the age, unless the entry is empty or has expired.
    fn read(&self, now: Uptime) -> Option<(u32, Duration)> {
        let state = self.state.load(Relaxed);
        let count = (state >> 32) as u32;
        let age = Duration::from_secs(now.as_secs().saturating_sub(state & u64::from(u32::MAX)));
        (count > 0 && age < RECENT_WINDOW).then_some((count, age))
    }
}

impl Recent {
    pub(super) fn add(&self, request: &Request, reason: Reason) {
        let now = request.times.received;
        // Such a client may name any number of torrents, none of which has to do with the refusal.
        let is_about_address = matches!(reason, Reason::BlockedNetwork | Reason::ClientRateLimit | Reason::OverShare);
        for subject in
            request.subjects().filter(|subject| !(is_about_address && matches!(subject, Subject::Torrent(_))))
        {
            let (key, slot) = self.slot(subject, reason);
            let known = slot.read(now).filter(|_| slot.key.load(Relaxed) == key);
            let count = known.map_or(1, |(count, _)| count.saturating_add(1));
            slot.key.store(key, Relaxed);
            slot.state.store(u64::from(count) << 32 | u64::from(now.as_secs() as u32), Relaxed);
        }
    }

    /// Returns what has happened to a subject, most recent first.
    pub fn get(&self, subject: Subject, now: Uptime) -> Vec<RecentCount> {
        let find = |reason| {
            let (key, slot) = self.slot(subject.normalized(), reason);
            let (count, age) = slot.read(now).filter(|_| slot.key.load(Relaxed) == key)?;
            Some(RecentCount { reason, count, age })
        };
        let mut found: Vec<_> = Reason::ALL.into_iter().filter_map(find).collect();
        found.sort_by_key(|recent| recent.age);
        found
    }

    /// Erases the expired entries.
    pub fn forget(&self, now: Uptime) {
        for slot in self.slots.iter().filter(|slot| slot.key.load(Relaxed) != 0 && slot.read(now).is_none()) {
            slot.key.store(0, Relaxed);
        }
    }

    fn slot(&self, subject: Subject, reason: Reason) -> (u64, &Slot) {
        let key = self.hasher.hash_one((subject, reason));
        let is_unlimited = reason.outcome() == Outcome::Invalid
            || matches!(
                reason,
                Reason::BlockedNetwork
                    | Reason::ClientRateLimit
                    | Reason::EmergencyRateLimit
                    | Reason::Overloaded
                    | Reason::OverShare
                    | Reason::Evicted
                    | Reason::ConnectionLimit
                    | Reason::ConnectionMemory
                    | Reason::UntrustedProxyHeader
                    | Reason::MissingProxyHeader
                    | Reason::Retransmission
                    | Reason::SendUnroutable
                    | Reason::TooManyHandshakes
            );
        let half = SLOTS / 2;
        (key, &self.slots[usize::from(is_unlimited) * half + key as usize % half])
    }
}

#[cfg(test)]
mod tests {
    use tidings_telemetry::outcome::Action;
    use tidings_telemetry::trace::{BatchTimes, Caller};

    use super::*;

    #[test]
    fn flood_erases_no_other_refusal() {
        let recent = Recent::default();
        let refuse = |client: u32, reason| {
            let caller = Caller::udp(std::net::Ipv4Addr::from_bits(client).into());
            recent.add(&Request::other(Action::Connect, caller, Uptime::ZERO), reason);
        };
        refuse(1, Reason::WrongCredential);
        for client in 2..200_000 {
            refuse(client, Reason::BadConnectionId);
        }
        assert_eq!(recent.get(Subject::Client([0, 0, 0, 1].into()), Uptime::ZERO).len(), 1);
    }

    #[test]
    fn counts_by_host_until_the_window_ends() {
        let recent = Recent::default();
        for (client, second) in [("2001:db8::1", 10), ("2001:db8::2", 20)] {
            let caller = Some(Caller::udp(client.parse().unwrap()));
            let times = BatchTimes::at(Uptime::from_secs(second));
            recent.add(&Request { action: Action::Connect, caller, announce: None, times }, Reason::BlockedNetwork);
        }
        let get = |client: &str, now| recent.get(Subject::Client(client.parse().unwrap()), now);
        let now = Uptime::from_secs(25);
        let expected = RecentCount { reason: Reason::BlockedNetwork, count: 2, age: Duration::from_secs(5) };
        assert_eq!(get("2001:db8::3", now), [expected]);
        assert_eq!(get("2001:db8:1::1", now), []);
        assert_eq!(get("2001:db8::3", now + RECENT_WINDOW), []);
        recent.forget(now + RECENT_WINDOW);
        assert!(recent.slots.iter().all(|slot| slot.key.load(Relaxed) == 0));
    }
}
