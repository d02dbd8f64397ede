//! The kernel's table of tracked connections, in which a stateful firewall keeps an entry for each recent client.

use std::fs;

/// Linux hashes each entry twice, and drops new connections whose chain has 50 to 80 links. Random chains get that long
/// at about this many entries per bucket, whatever the limit of the table.
const MAX_ENTRIES_PER_BUCKET: u64 = 16;

/// The fill level of the connection tracking table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conntrack {
    /// The entries of this network namespace.
    pub entries: u64,
    /// The number of entries from which the kernel drops the packets of new clients.
    pub capacity: u64,
}

impl Conntrack {
    /// Reads the state of the table. Returns `None` if connection tracking is not loaded or not visible.
    pub fn read() -> Option<Self> {
        let number = |name: &str| -> Option<u64> {
            fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?.trim().parse().ok()
        };
        Some(Self::new(number("count")?, number("max")?, number("buckets")?))
    }

    /// Takes the values of `nf_conntrack_count`, `nf_conntrack_max` and `nf_conntrack_buckets`.
    pub fn new(entries: u64, max: u64, buckets: u64) -> Self {
        let limit = if max == 0 { u64::MAX } else { max };
        Self { entries, capacity: limit.min(buckets * MAX_ENTRIES_PER_BUCKET).max(1) }
    }

    /// Returns how full the table is, in percent.
    pub const fn percent(self) -> u64 {
        self.entries * 100 / self.capacity
    }
}
