//! Counts the clients of a torrent across its IPv4 and IPv6 swarms.
//!
//! A dual-stack client has a peer in both (BEP 7), and tools remove a torrent that seems to have other seeders. So where
//! the records cannot tell one client from two, they count as one.

use std::collections::HashMap;

use foldhash::quality::FixedState;
use tidings_protocol::Counts;

use super::{Store, Swarm};
use crate::record::{AddressFamily, Record};
use crate::stamp::{Role, Stamp};
use crate::{Partition, SwarmKey};

/// Maximum number of public peers in each family that are matched by port. It bounds the work of an announce.
pub(crate) const MAX_MATCHED: usize = 32;
/// Likewise for the peers of users, which are matched by client.
const MAX_MATCHED_OF_USERS: usize = 500;

impl<F: AddressFamily> Store<F> {
    /// Whether there is a swarm with this key, if only of tombstones.
    #[inline]
    pub fn contains(&self, key: &SwarmKey) -> bool {
        self.get(key).is_some()
    }

    /// Counts the clients of a torrent in this store and in `other`, which has the other address family.
    ///
    /// The clients of users are counted exactly, unless a family has more than 500. Then, as for public records, which name no
    /// client, the counts are lower bounds, like `completed`.
    pub fn count_clients<G: AddressFamily>(&self, other: &Store<G>, key: &SwarmKey) -> Counts {
        debug_assert!(F::FAMILY != G::FAMILY && F::LAYOUT.has_user() == G::LAYOUT.has_user());
        let ours = self.get(key);
        let theirs = other.get(key);
        let our_counts = ours.map(Swarm::counts).unwrap_or_default();
        let their_counts = theirs.map(Swarm::counts).unwrap_or_default();
        let at_least = our_counts.max_each(&their_counts);
        let sizes = [our_counts, their_counts].map(|counts| counts.seeders as usize + counts.leechers as usize);
        let (Some(ours), Some(theirs)) = (ours, theirs) else { return at_least };
        if sizes.contains(&0) {
            return at_least;
        }

        let largest = sizes[0].max(sizes[1]);
        let clients = match F::LAYOUT.has_user() {
            true if largest <= MAX_MATCHED_OF_USERS => match_by_client(ours, theirs, key.hash, sizes.iter().sum()),
            false if largest <= MAX_MATCHED => match_by_port(ours, theirs),
            _ => return at_least,
        };
        Counts { completed: at_least.completed, ..clients }
    }

    /// Calls `changed` with each change, since the last call, of a completed count as [`Store::count_clients`] gives it.
    pub fn take_download_changes<G: AddressFamily>(
        &mut self,
        other: &mut Store<G>,
        mut changed: impl FnMut(Partition, i64),
    ) {
        let ours = std::mem::take(&mut self.earlier_counts);
        let theirs = std::mem::take(&mut other.earlier_counts);
        for info_hash in ours.keys().chain(theirs.keys().filter(|info_hash| !ours.contains_key(*info_hash))) {
            let hash = self.hash(info_hash);
            let our_count = self.counts(hash, info_hash).completed;
            let their_count = other.counts(hash, info_hash).completed;
            let before = ours.get(info_hash).unwrap_or(&our_count).max(theirs.get(info_hash).unwrap_or(&their_count));
            changed(self.partitions().partition(hash), i64::from(our_count.max(their_count)) - i64::from(*before));
        }
    }

    #[inline]
    fn get(&self, key: &SwarmKey) -> Option<&Swarm<F>> {
        // Most stores of a node are empty, and their indexes are not in the CPU cache.
        if self.is_empty() {
            return None;
        }
        self.find(key.hash, &key.info_hash).map(|at| &self.swarms[at])
    }
}

/// Counts each client of a user once, in the role that it has announced last. `seed` must be unpredictable to clients.
fn match_by_client(
    ours: &Swarm<impl AddressFamily>,
    theirs: &Swarm<impl AddressFamily>,
    seed: u64,
    peers: usize,
) -> Counts {
    fn client<F: AddressFamily>(record: &Record<F>) -> Option<(u64, Stamp)> {
        Some((u64::from_be_bytes(F::client(&record.key)?.to_bytes()), record.stamp))
    }
    let mut latest = HashMap::with_capacity_and_hasher(peers, FixedState::with_seed(seed));
    for (client, stamp) in
        ours.peers.active().iter().filter_map(client).chain(theirs.peers.active().iter().filter_map(client))
    {
        let known = latest.entry(client).or_insert(stamp);
        *known = stamp.max(*known);
    }
    let mut counts = Counts::default();
    for stamp in latest.values() {
        stamp.role().count(&mut counts);
    }
    counts
}

/// Takes an IPv4 and an IPv6 peer for one client if they have the same port, and are both seeders or both not.
fn match_by_port(ours: &Swarm<impl AddressFamily>, theirs: &Swarm<impl AddressFamily>) -> Counts {
    fn tag<F: AddressFamily>(record: &Record<F>) -> u32 {
        u32::from(F::peer(record.key).port()) << 1 | u32::from(record.role() == Role::Seeder)
    }
    let mut unmatched = [0; MAX_MATCHED];
    let mut len = 0;
    for (slot, record) in unmatched.iter_mut().zip(ours.peers.active()) {
        *slot = tag(record);
        len += 1;
    }
    let mut counts = ours.peers.counts();
    for record in theirs.peers.active() {
        let wanted = tag(record);
        match unmatched[..len].iter().position(|tag| *tag == wanted) {
            Some(at) => {
                len -= 1;
                unmatched[at] = unmatched[len];
            }
            None => record.role().count(&mut counts),
        }
    }
    // Which leechers were matched depends on the order of the records, and that differs between copies.
    Counts { partial_seeds: ours.peers.counts().partial_seeds.max(theirs.peers.counts().partial_seeds), ..counts }
}
