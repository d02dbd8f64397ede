//! The in-memory store of swarms and peers. It performs no I/O; callers supply time and randomness.

#![warn(unreachable_pub)]

mod busiest;
mod cache;
mod digest;
mod index;
mod large_swarm;
mod partition;
mod peers;
mod quota;
mod record;
mod reply;
mod slab;
mod stamp;
mod store;
#[cfg(test)]
mod tests;

pub use busiest::{Busiest, SAMPLED, Sampler};
pub use digest::{Checksum, Digest, EPOCH_MILLIS, item_id};
pub use index::scan_order;
pub use partition::{KeyedHash, Partition, PartitionCount, SwarmKey, mix};
pub use quota::{Quota, Totals};
pub use record::{AddressFamily, Layout, Record, Second, UserV4, UserV6, V4, V6};
pub use reply::{Intervals, Requester, Stage};
pub use stamp::{ClockAhead, Hlc, HlcTime, MAX_SKEW, Role, Stamp};
pub use store::{
    AppliedAnnounce, Concentration, Explanation, FoundPeer, Limit, Listing, Merged, PREFIX_FACTOR, PeerCount,
    PeerFilter, PeersOf, Reply, SearchCursor, Store, Withheld,
};

/// Keeps failing seeds in this crate. By default, all crates would share one directory beside them.
#[cfg(test)]
fn proptest_config() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, FileFailurePersistence};
    Config::with_failure_persistence(FileFailurePersistence::SourceParallel("swarm/proptest-regressions"))
}
