//! Approximate peer counts per host, which is an IPv4 address or an IPv6 /64 ([`AddressFamily::host`]).
//!
//! The node and each large swarm keep a two-row count-min sketch (Cormode and Muthukrishnan, 2005). Estimates are never
//! too low, and are too high on average by the number of records per column. Removing a record decrements its counters,
//! so errors do not accumulate.

use std::alloc::{Layout, handle_alloc_error};
use std::fmt;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use zerocopy::FromZeros;

use super::record::{AddressFamily, Record};

/// Columns of the node-wide sketch, 256 KiB in total. At 50 million peers it overestimates by about 1,500.
const NODE_COLUMNS: usize = 1 << 15;
/// Records per column below which a swarm's sketch shrinks.
const MIN_LOAD: usize = 16;
/// Records per column above which a swarm's sketch grows. Roughly the maximum overestimate.
const MAX_LOAD: usize = 64;

/// Returns a host's counter index in each row. `columns` is a power of two. A secret seed prevents targeted collisions.
fn counters(host: u64, seed: u64, columns: usize) -> [usize; 2] {
    // SplitMix64 finalizer. SipHash would dominate the cost of an update.
    let z = host ^ seed;
    let z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    let hash = z ^ (z >> 31);
    [hash as usize & (columns - 1), columns + ((hash >> 32) as usize & (columns - 1))]
}

/// Per-host limits and node-wide counts, shared by all stores of a node.
pub(crate) struct NodeHosts {
    /// Maximum peers per host in one swarm.
    pub max_in_swarm: usize,
    /// Maximum peers per host on the node.
    pub max_in_node: usize,
    counters: Box<[AtomicU32]>,
    seed: u64,
}

impl NodeHosts {
    pub(crate) fn new(max_in_swarm: usize, max_in_node: usize, seed: u64) -> Self {
        // Zeroed pages take no memory until they are touched.
        let counters = <[AtomicU32]>::new_box_zeroed_with_elems(2 * NODE_COLUMNS)
            .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[AtomicU32; 2 * NODE_COLUMNS]>()));
        Self { max_in_swarm, max_in_node, counters, seed }
    }

    pub(crate) fn add<F: AddressFamily>(&self, key: &F::Key) {
        for counter in self.slots::<F>(key) {
            counter.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn remove<F: AddressFamily>(&self, key: &F::Key) {
        for counter in self.slots::<F>(key) {
            counter.fetch_sub(1, Relaxed);
        }
    }

    /// Estimates the number of records of this peer's host.
    pub(crate) fn count<F: AddressFamily>(&self, key: &F::Key) -> usize {
        self.slots::<F>(key).map(|counter| counter.load(Relaxed)).min().unwrap_or(0) as usize
    }

    /// Returns the exact number of records counted.
    #[cfg(test)]
    pub(crate) fn total(&self) -> usize {
        self.counters[..NODE_COLUMNS].iter().map(|counter| counter.load(Relaxed) as usize).sum()
    }

    fn slots<F: AddressFamily>(&self, key: &F::Key) -> impl Iterator<Item = &AtomicU32> {
        counters(F::host(key), self.seed, NODE_COLUMNS).into_iter().map(move |at| &self.counters[at])
    }
}

impl fmt::Debug for NodeHosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHosts({} in a swarm, {} in the node)", self.max_in_swarm, self.max_in_node)
    }
}

/// Per-host counts of a large swarm. Scales with the swarm, at up to half a byte per record.
#[derive(Debug)]
pub(crate) struct SwarmHosts {
    /// 32 bits wide, because one IPv6 host, or several colliding hosts, can account for a whole swarm.
    counters: Box<[u32]>,
    seed: u64,
}

impl SwarmHosts {
    /// Builds a sketch of `records`. `seed` must be unpredictable to clients.
    pub(crate) fn new<F: AddressFamily>(records: &[Record<F>], seed: u64) -> Self {
        let columns = (records.len() / (2 * MIN_LOAD)).next_power_of_two();
        let mut hosts = Self { counters: vec![0; 2 * columns].into(), seed };
        records.iter().for_each(|record| hosts.add::<F>(&record.key));
        hosts
    }

    /// Rebuilds the sketch if its load is out of range. `records` must be the records currently counted.
    pub(crate) fn fit<F: AddressFamily>(&mut self, records: &[Record<F>]) {
        let columns = self.counters.len() / 2;
        if !(MIN_LOAD * columns..=MAX_LOAD * columns).contains(&records.len()) {
            *self = Self::new(records, self.seed);
        }
    }

    pub(crate) fn add<F: AddressFamily>(&mut self, key: &F::Key) {
        for at in self.slots(F::host(key)) {
            self.counters[at] += 1;
        }
    }

    pub(crate) fn remove<F: AddressFamily>(&mut self, key: &F::Key) {
        for at in self.slots(F::host(key)) {
            self.counters[at] -= 1;
        }
    }

    /// Estimates the number of records of a host.
    pub(crate) fn count(&self, host: u64) -> usize {
        self.slots(host).map(|at| self.counters[at]).into_iter().min().unwrap_or(0) as usize
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.counters)
    }

    fn slots(&self, host: u64) -> [usize; 2] {
        counters(host, self.seed, self.counters.len() / 2)
    }
}
