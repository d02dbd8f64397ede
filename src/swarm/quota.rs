//! Node-wide storage limits, the hosts and users that they are charged to, and per-store statistics.
//!
//! Each peer counts against the quotas of its host, of that host's network prefix and, in private mode, of its user.
//! The quotas limit how many records one party can store, and how many places it can take in a reply.
//!
//! To count the records of each key, the node and each large swarm keep a two-row count-min sketch (Cormode and
//! Muthukrishnan, 2005). Estimates are never too low, and are too high on average by the number of records per column.
//! Removing a record decrements its counters, so errors do not accumulate.

use std::alloc::{Layout, handle_alloc_error};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};

use tidings_protocol::{Host, LocalNetworks};
use zerocopy::FromZeros;

use super::index::MAX_POSITIONS;
use super::record::{AddressFamily, Record};
use super::stamp::Role;
use crate::cache;
use crate::partition::mix;

/// Storage limits and usage, shared by all stores of a node.
///
/// At a limit, known peers are unaffected. A new peer still gets a peer list, but is not stored and is counted in
/// [`Totals::refused`].
#[derive(Debug)]
pub struct Quota {
    pub(super) max_swarms: usize,
    pub(super) max_records: usize,
    pub(super) max_per_swarm: usize,
    pub(super) swarms: AtomicUsize,
    pub(super) records: AtomicUsize,
    pub(super) hosts: Option<NodeHosts>,
    pub(super) local_networks: Arc<LocalNetworks>,
}

impl Quota {
    /// Limits the swarms per node, records per node and records per swarm. Records include tombstones.
    pub fn new(max_swarms: usize, max_records: usize, max_per_swarm: usize) -> Self {
        let max_per_swarm = max_per_swarm.min(MAX_POSITIONS - 1);
        let swarms = AtomicUsize::new(0);
        let records = AtomicUsize::new(0);
        Self { max_swarms, max_records, max_per_swarm, swarms, records, hosts: None, local_networks: Arc::default() }
    }

    /// Replaces the local networks, which by default are only the private ones.
    pub fn with_local_networks(self, local_networks: LocalNetworks) -> Self {
        Self { local_networks: Arc::new(local_networks), ..self }
    }

    pub fn local_networks(&self) -> &LocalNetworks {
        &self.local_networks
    }

    /// Adds allowances per host, in one swarm and on the node, from which those of prefixes and users follow. `seed`
    /// must be secret.
    pub fn with_host_caps(self, max_in_swarm: usize, max_in_node: usize, seed: u64) -> Self {
        Self { hosts: Some(NodeHosts::new(max_in_swarm, max_in_node, seed)), ..self }
    }

    /// Whether less than 1 % of the node's swarms or records are free.
    pub fn is_full(&self) -> bool {
        let is_reached = |used: &AtomicUsize, limit: usize| used.load(Relaxed) >= limit - limit / 100;
        is_reached(&self.swarms, self.max_swarms) || is_reached(&self.records, self.max_records)
    }

    /// Begins to load the counters that a new record would be charged to.
    #[inline]
    pub(super) fn prefetch<F: AddressFamily>(&self, key: &F::Key) {
        let Some(hosts) = &self.hosts else { return };
        for quota_key in QuotaKey::all::<F>(key, &self.local_networks) {
            for counter in hosts.slots(quota_key) {
                cache::load(counter);
            }
        }
    }

    /// Charges a new record to the quota.
    pub(super) fn add<F: AddressFamily>(&self, key: &F::Key) {
        self.records.fetch_add(1, Relaxed);
        if let Some(hosts) = &self.hosts {
            for quota_key in QuotaKey::all::<F>(key, &self.local_networks) {
                hosts.add(quota_key);
            }
        }
    }

    /// Releases the quota of removed records.
    pub(super) fn remove<F: AddressFamily>(&self, records: &[Record<F>]) {
        self.records.fetch_sub(records.len(), Relaxed);
        if let Some(hosts) = &self.hosts {
            for quota_key in records.iter().flat_map(|record| QuotaKey::all::<F>(&record.key, &self.local_networks)) {
                hosts.remove(quota_key);
            }
        }
    }
}

/// Statistics of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Swarms, including swarms that contain only tombstones.
    pub swarms: usize,
    /// Leechers, excluding partial seeds.
    pub leechers: usize,
    pub partial_seeds: usize,
    pub seeders: usize,
    /// Tombstones.
    pub stopped: usize,
    /// Cumulative new peers not stored because of a node or swarm limit.
    pub refused: u64,
    /// Cumulative new peers not stored because of the allowance of a host, prefix or user.
    pub refused_hosts: u64,
    /// Cumulative expired records.
    pub expired: u64,
}

impl Totals {
    /// Returns the number of peers and tombstones.
    pub const fn records(self) -> usize {
        self.leechers + self.partial_seeds + self.seeders + self.stopped
    }

    /// Returns the counter for `role`.
    pub(super) fn role(&mut self, role: Role) -> &mut usize {
        match role {
            Role::Leecher => &mut self.leechers,
            Role::PartialSeed => &mut self.partial_seeds,
            Role::Seeder => &mut self.seeders,
            Role::Stopped => &mut self.stopped,
        }
    }

    /// Accounts for an expired record.
    pub(super) fn expire<F: AddressFamily>(&mut self, record: &Record<F>, quota: &Quota) {
        *self.role(record.role()) -= 1;
        self.expired += 1;
        quota.remove(std::slice::from_ref(record));
    }
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.swarms += other.swarms;
        self.leechers += other.leechers;
        self.partial_seeds += other.partial_seeds;
        self.seeders += other.seeders;
        self.stopped += other.stopped;
        self.refused += other.refused;
        self.refused_hosts += other.refused_hosts;
        self.expired += other.expired;
    }
}

/// Columns of the node-wide sketch, 256 KiB in total. At 50 million peers it overestimates by about 3,000.
const NODE_COLUMNS: usize = 1 << 15;
/// Records per column below which a swarm's sketch shrinks.
const MIN_LOAD: usize = 16;
/// Records per column above which a swarm's sketch grows. Roughly the maximum overestimate.
const MAX_LOAD: usize = 64;

/// A kind of quota key, from the widest to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum QuotaScope {
    Prefix,
    Host,
    User,
}

/// A user, host or prefix, to which records and places in replies are charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QuotaKey {
    pub scope: QuotaScope,
    pub id: u64,
}

impl QuotaKey {
    /// Returns the quota keys of a peer, the narrowest first.
    #[inline]
    pub(crate) fn all<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> impl Iterator<Item = Self> + Clone {
        let Host { prefix, id } = host::<F>(key, local);
        let user = F::LAYOUT.has_user().then(|| Self::narrowest::<F>(key, local));
        user.into_iter().chain([Self { scope: QuotaScope::Host, id }, Self { scope: QuotaScope::Prefix, id: prefix }])
    }

    /// Returns the user of a peer, or its host in public mode. The bearers of invite tokens are one user for each host.
    #[inline]
    pub(crate) fn narrowest<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> Self {
        match F::client(key).map(|client| client.user) {
            None => Self { scope: QuotaScope::Host, id: host::<F>(key, local).id },
            Some(0) => Self { scope: QuotaScope::User, id: host::<F>(key, local).id },
            // Among the IPv6 multicast prefixes, from which no announce can come.
            Some(user) => Self { scope: QuotaScope::User, id: !u64::from(user) },
        }
    }

    /// Whether a peer is charged to this quota key.
    #[inline]
    pub(crate) fn covers<F: AddressFamily>(self, key: &F::Key, local: &LocalNetworks) -> bool {
        match self.scope {
            QuotaScope::Prefix => self.id == host::<F>(key, local).prefix,
            QuotaScope::Host => self.id == host::<F>(key, local).id,
            QuotaScope::User => self == Self::narrowest::<F>(key, local),
        }
    }
}

#[inline(always)]
pub(crate) fn host<F: AddressFamily>(key: &F::Key, local: &LocalNetworks) -> Host {
    local.host(F::peer(*key).ip())
}

/// Returns a quota key's counter index in each row. `columns` is a power of two. A secret seed prevents targeted collisions.
#[inline]
fn counters(id: u64, seed: u64, columns: usize) -> [usize; 2] {
    // SipHash would dominate the cost of an update.
    let hash = mix(id ^ seed);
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

    pub(crate) fn add(&self, quota_key: QuotaKey) {
        for counter in self.slots(quota_key) {
            counter.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn remove(&self, quota_key: QuotaKey) {
        for counter in self.slots(quota_key) {
            counter.fetch_sub(1, Relaxed);
        }
    }

    /// Estimates the number of a quota key's records.
    pub(crate) fn count(&self, quota_key: QuotaKey) -> usize {
        self.slots(quota_key).map(|counter| counter.load(Relaxed)).min().unwrap_or(0) as usize
    }

    /// Returns the exact sum of all quota keys' counts.
    #[cfg(test)]
    pub(crate) fn total(&self) -> usize {
        self.counters[..NODE_COLUMNS].iter().map(|counter| counter.load(Relaxed) as usize).sum()
    }

    #[inline]
    fn slots(&self, quota_key: QuotaKey) -> impl Iterator<Item = &AtomicU32> {
        // A prefix may have the same number as one of its hosts.
        let seed = mix(self.seed.wrapping_add(quota_key.scope as u64));
        counters(quota_key.id, seed, NODE_COLUMNS).into_iter().map(move |at| &self.counters[at])
    }
}

impl fmt::Debug for NodeHosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHosts({} in a swarm, {} in the node)", self.max_in_swarm, self.max_in_node)
    }
}

/// The counts of the hosts and prefixes in a large swarm. Scales with the swarm, at up to a byte per record.
#[derive(Debug)]
pub(crate) struct SwarmHosts {
    /// Two rows for hosts, then two for prefixes. 32 bits wide, because one host can account for a whole swarm.
    counters: Box<[u32]>,
    local: Arc<LocalNetworks>,
    seed: u64,
}

impl SwarmHosts {
    const ROWS: usize = 4;

    /// Builds a sketch of `records`. `seed` must be unpredictable to clients.
    pub(crate) fn new<F: AddressFamily>(records: &[Record<F>], local: Arc<LocalNetworks>, seed: u64) -> Self {
        let columns = (records.len() / (2 * MIN_LOAD)).next_power_of_two();
        let mut hosts = Self { counters: vec![0; Self::ROWS * columns].into(), local, seed };
        for record in records {
            hosts.add::<F>(&record.key);
        }
        hosts
    }

    /// Rebuilds the sketch if its load is out of range. `records` must be the records currently counted.
    pub(crate) fn fit<F: AddressFamily>(&mut self, records: &[Record<F>]) {
        let columns = self.counters.len() / Self::ROWS;
        if !(MIN_LOAD * columns..=MAX_LOAD * columns).contains(&records.len()) {
            *self = Self::new(records, self.local.clone(), self.seed);
        }
    }

    pub(crate) fn add<F: AddressFamily>(&mut self, key: &F::Key) {
        for at in self.slots::<F>(key) {
            self.counters[at] += 1;
        }
    }

    pub(crate) fn remove<F: AddressFamily>(&mut self, key: &F::Key) {
        for at in self.slots::<F>(key) {
            self.counters[at] -= 1;
        }
    }

    /// Estimates the number of records of a peer's host or prefix. The allowance of a user is too small for a sketch.
    pub(crate) fn count<F: AddressFamily>(&self, key: &F::Key, scope: QuotaScope) -> Option<usize> {
        let slots = self.slots::<F>(key);
        let slots = match scope {
            QuotaScope::User => return None,
            // A host has no more records than its prefix.
            QuotaScope::Host => &slots[..],
            QuotaScope::Prefix => &slots[2..],
        };
        slots.iter().map(|at| self.counters[*at] as usize).min()
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.counters)
    }

    fn slots<F: AddressFamily>(&self, key: &F::Key) -> [usize; SwarmHosts::ROWS] {
        let Host { prefix, id } = host::<F>(key, &self.local);
        let columns = self.counters.len() / Self::ROWS;
        let [first, second] = counters(id, self.seed, columns);
        let [third, fourth] = counters(prefix, !self.seed, columns).map(|at| 2 * columns + at);
        [first, second, third, fourth]
    }
}
