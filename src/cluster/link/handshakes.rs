//! Connections that have not finished their handshake, and which of them are closed when there are too many.
//!
//! When all strangers together have too many, the address with the most loses its oldest one, so that one address
//! cannot push out the others. When a single address has too many, it loses its oldest one only after that has had some
//! time: if several nodes behind one address connect at once, the first ones get through. Addresses of members do not
//! count towards the total, only towards their own limit.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// How long a handshake may take before it makes room for another one of its address.
const PATIENCE: Duration = Duration::from_secs(1);

/// The connections of others that are in their handshake.
pub(super) struct Handshakes {
    state: Mutex<HandshakesState>,
    /// The most connections of all strangers together.
    total: usize,
    /// The most connections of one address.
    per_address: usize,
}

#[derive(Default)]
struct HandshakesState {
    /// By age, the oldest first.
    open: BTreeMap<u64, Open>,
    next: u64,
    /// The networks of members.
    members: HashSet<IpAddr>,
}

struct Open {
    network: IpAddr,
    since: Instant,
    /// `None` until the task is there.
    task: Option<AbortHandle>,
}

impl Handshakes {
    pub(super) fn new(total: usize, per_address: usize) -> Self {
        Self { state: Mutex::default(), total, per_address }
    }

    /// Sets the addresses at which members accept links; their own connections usually come from there, too.
    pub(super) fn set_members(&self, addresses: impl Iterator<Item = IpAddr>) {
        self.state.lock().members = addresses.map(network).collect();
    }

    /// Counts a new connection; `None` if it has to be closed. Also returns whether it or another one had to be.
    pub(super) fn begin(self: &Arc<Self>, address: IpAddr) -> (Option<Handshake>, bool) {
        let (network, now) = (network(address), Instant::now());
        let mut state = self.state.lock();
        let evicted = match state.room(network, now, self.total, self.per_address) {
            Room::None => return (None, true),
            Room::Free => false,
            Room::InsteadOf(oldest) => {
                if let Some(task) = state.open.remove(&oldest).and_then(|open| open.task) {
                    task.abort();
                }
                true
            }
        };
        let number = state.next;
        state.next += 1;
        state.open.insert(number, Open { network, since: now, task: None });
        (Some(Handshake { of: self.clone(), number }), evicted)
    }

    /// Sets the task to abort if the connection has to be closed.
    pub(super) fn set_task(&self, number: u64, task: AbortHandle) {
        // None: the handshake is already over.
        if let Some(open) = self.state.lock().open.get_mut(&number) {
            open.task = Some(task);
        }
    }
}

/// Whether there is room for one more.
enum Room {
    Free,
    InsteadOf(u64),
    None,
}

impl HandshakesState {
    fn room(&self, network: IpAddr, now: Instant, total: usize, per_address: usize) -> Room {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        self.open.values().for_each(|open| *counts.entry(open.network).or_default() += 1);
        if counts.get(&network).is_some_and(|count| *count >= per_address) {
            let oldest = self.open.iter().find(|(_, open)| open.network == network);
            let slow = oldest.filter(|(_, open)| now.duration_since(open.since) >= PATIENCE);
            return slow.map_or(Room::None, |(number, _)| Room::InsteadOf(*number));
        }
        counts.retain(|network, _| !self.members.contains(network));
        if self.members.contains(&network) || counts.values().sum::<usize>() < total {
            return Room::Free;
        }
        let most = counts.values().max();
        let oldest = self.open.iter().find(|(_, open)| counts.get(&open.network) == most);
        oldest.map_or(Room::None, |(number, _)| Room::InsteadOf(*number))
    }
}

/// A connection that counts as one in its handshake, until this is dropped.
pub(super) struct Handshake {
    of: Arc<Handshakes>,
    pub(super) number: u64,
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.of.state.lock().open.remove(&self.number);
    }
}

/// What counts as one address: an IPv4 address, or the first 64 bits of an IPv6 address, which are what a provider assigns.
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

    fn open(handshakes: &Handshakes) -> Vec<u64> {
        handshakes.state.lock().open.keys().copied().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_of_a_network_goes_once_it_has_had_its_time() {
        let handshakes = Arc::new(Handshakes::new(100, 2));
        let mut kept = Vec::new();
        let mut begin = |address| {
            let (handshake, one_went) = handshakes.begin(ip(address));
            let outcome = (handshake.is_some(), one_went);
            kept.push(handshake);
            (outcome, open(&handshakes))
        };
        for address in ["2001:db8::1", "2001:db8::2", "::ffff:192.0.2.1", "192.0.2.1"] {
            assert_eq!(begin(address).0, (true, false));
        }
        assert_eq!(begin("2001:db8::ffff:1"), ((false, true), vec![0, 1, 2, 3]));
        tokio::time::advance(PATIENCE).await;
        assert_eq!(begin("2001:db8::ffff:1"), ((true, true), vec![1, 2, 3, 4]));
        assert_eq!(begin("192.0.2.1"), ((true, true), vec![1, 3, 4, 5]));
        drop(kept);
        assert_eq!(open(&handshakes), [0u64; 0]);
    }

    #[test]
    fn the_network_with_the_most_makes_room_and_members_need_none() {
        let handshakes = Arc::new(Handshakes::new(4, 3));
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
        assert_eq!(open(&handshakes), [3, 4, 5, 6, 7], "one each: the oldest goes, the member stays");
    }
}
