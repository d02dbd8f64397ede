//! Node-wide storage limits and per-store statistics.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tidings_protocol::LocalNetworks;

use super::index::MAX_POSITIONS;
use super::quota_key::{NodeHosts, QuotaKey};
use super::record::{AddressFamily, Record};
use super::stamp::Role;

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
