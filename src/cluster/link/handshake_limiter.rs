//! Limits on pending inbound handshakes.
//!
//! At the global limit, the address with the most pending handshakes loses its oldest, so one address cannot crowd out
//! the others. At the per-address limit, the oldest is evicted only after a grace period, so if several nodes behind
//! one address connect at once, the first ones succeed. Member addresses are exempt from the global limit, and may
//! open all connections of a link at once.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::pool::MAX_CONNECTIONS;

/// Minimum age before a handshake can be evicted by another from the same address.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct HandshakeLimiter {
    state: Mutex<LimiterState>,
    /// Maximum pending handshakes from all non-member addresses.
    total: usize,
    /// Maximum pending handshakes from one address.
    per_address: usize,
}

#[derive(Default)]
struct LimiterState {
    /// Keyed by arrival order.
    open: BTreeMap<u64, PendingHandshake>,
    next: u64,
    /// Member addresses, normalised by [`network`].
    members: HashSet<IpAddr>,
}

struct PendingHandshake {
    network: IpAddr,
    since: Instant,
    /// `None` until the task is spawned.
    task: Option<AbortHandle>,
}

impl HandshakeLimiter {
    pub(super) fn new(total: usize, per_address: usize) -> Self {
        Self { state: Mutex::default(), total, per_address }
    }

    /// Sets the members' RPC addresses, which are usually also the source addresses of their connections.
    pub(super) fn set_members(&self, addresses: impl Iterator<Item = IpAddr>) {
        self.state.lock().members = addresses.map(network).collect();
    }

    /// Returns a permit, or `None` if the connection is rejected, and whether any connection was rejected or evicted.
    pub(super) fn begin(self: &Arc<Self>, address: IpAddr) -> (Option<HandshakePermit>, bool) {
        let network = network(address);
        let now = Instant::now();
        let mut state = self.state.lock();
        let evicted = match state.capacity(network, now, self.total, self.per_address) {
            Capacity::Full => return (None, true),
            Capacity::Free => false,
            Capacity::Evict(oldest) => {
                if let Some(task) = state.open.remove(&oldest).and_then(|open| open.task) {
                    task.abort();
                }
                true
            }
        };
        let number = state.next;
        state.next += 1;
        state.open.insert(number, PendingHandshake { network, since: now, task: None });
        (Some(HandshakePermit { limiter: self.clone(), number }), evicted)
    }

    /// Sets the task to abort on eviction.
    pub(super) fn set_task(&self, number: u64, task: AbortHandle) {
        // The handshake may already have finished.
        if let Some(open) = self.state.lock().open.get_mut(&number) {
            open.task = Some(task);
        }
    }
}

enum Capacity {
    Free,
    Evict(u64),
    Full,
}

impl LimiterState {
    fn capacity(&self, network: IpAddr, now: Instant, total: usize, per_address: usize) -> Capacity {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for open in self.open.values() {
            *counts.entry(open.network).or_default() += 1;
        }
        let extra = if self.members.contains(&network) { 2 * usize::from(MAX_CONNECTIONS) } else { 0 };
        if counts.get(&network).is_some_and(|count| *count >= per_address + extra) {
            let oldest = self.open.iter().find(|(_, open)| open.network == network);
            let slow = oldest.filter(|(_, open)| now.duration_since(open.since) >= EVICTION_GRACE_PERIOD);
            return slow.map_or(Capacity::Full, |(number, _)| Capacity::Evict(*number));
        }
        counts.retain(|network, _| !self.members.contains(network));
        if self.members.contains(&network) || counts.values().sum::<usize>() < total {
            return Capacity::Free;
        }
        let max = counts.values().max();
        let oldest = self.open.iter().find(|(_, open)| counts.get(&open.network) == max);
        oldest.map_or(Capacity::Full, |(number, _)| Capacity::Evict(*number))
    }
}

/// Counts a connection as a pending handshake until dropped.
pub(super) struct HandshakePermit {
    limiter: Arc<HandshakeLimiter>,
    pub(super) number: u64,
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.limiter.state.lock().open.remove(&self.number);
    }
}

/// Returns the key for per-address limits: the IPv4 address, or the IPv6 /64, which providers assign as a whole.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn open(handshakes: &HandshakeLimiter) -> Vec<u64> {
        handshakes.state.lock().open.keys().copied().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_oldest_after_grace_period() {
        let handshakes = Arc::new(HandshakeLimiter::new(100, 2));
        let mut kept = Vec::new();
        let mut begin = |address| {
            let (handshake, over_limit) = handshakes.begin(ip(address));
            let outcome = (handshake.is_some(), over_limit);
            kept.push(handshake);
            (outcome, open(&handshakes))
        };
        for address in ["2001:db8::1", "2001:db8::2", "::ffff:192.0.2.1", "192.0.2.1"] {
            assert_eq!(begin(address).0, (true, false));
        }
        assert_eq!(begin("2001:db8::ffff:1"), ((false, true), vec![0, 1, 2, 3]));
        tokio::time::advance(EVICTION_GRACE_PERIOD).await;
        assert_eq!(begin("2001:db8::ffff:1"), ((true, true), vec![1, 2, 3, 4]));
        assert_eq!(begin("192.0.2.1"), ((true, true), vec![1, 3, 4, 5]));
        drop(kept);
        assert_eq!(open(&handshakes), [0u64; 0]);
    }

    #[test]
    fn member_may_open_all_connections_at_once() {
        let handshakes = Arc::new(HandshakeLimiter::new(64, 8));
        handshakes.set_members([ip("192.0.2.9")].into_iter());
        let _kept: Vec<_> = (0..100).map(|_| handshakes.begin(ip("192.0.2.9"))).collect();
        assert_eq!(open(&handshakes).len(), 72);
    }

    #[test]
    fn global_limit_evicts_busiest_non_member() {
        let handshakes = Arc::new(HandshakeLimiter::new(4, 3));
        handshakes.set_members([ip("192.0.2.9")].into_iter());
        let mut kept = Vec::new();
        for address in ["192.0.2.1", "192.0.2.2", "192.0.2.2", "192.0.2.2"] {
            kept.push(handshakes.begin(ip(address)));
        }
        kept.push(handshakes.begin(ip("192.0.2.9")));
        assert_eq!(open(&handshakes), [0, 1, 2, 3, 4]);
        kept.push(handshakes.begin(ip("192.0.2.3")));
        assert_eq!(open(&handshakes), [0, 2, 3, 4, 5]);
        kept.push(handshakes.begin(ip("192.0.2.4")));
        kept.push(handshakes.begin(ip("192.0.2.5")));
        assert_eq!(open(&handshakes), [3, 4, 5, 6, 7], "ties evict the oldest non-member");
    }
}
