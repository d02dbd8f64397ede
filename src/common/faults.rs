//! Deliberate bugs that tests enable to prove their checks can fail.
//!
//! Faults are process-wide. Without the `fault-injection` feature, [`Fault::is_on`] is the constant `false`.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// A pull silently drops one chunk. Triggers once.
pub static LOSE_CHUNK: Fault = Fault::new();
/// Tombstones of other nodes are ignored, as if they had been dropped before all copies had them.
pub static DROP_TOMBSTONES_EARLY: Fault = Fault::new();
/// A full replication queue drops changes without scheduling a repair.
pub static OVERFLOW_UNNOTICED: Fault = Fault::new();
/// Requests addressed to another incarnation of a node are served.
pub static NO_FENCING: Fault = Fault::new();
/// Digests include recent changes that are still being replicated.
pub static DIGEST_UNSTABLE: Fault = Fault::new();
/// An incremental digest is corrupted at the start of a comparison. Triggers once.
pub static CORRUPT_DIGEST: Fault = Fault::new();
/// Link timeouts ignore the measured round trip.
pub static FIXED_TIMEOUTS: Fault = Fault::new();
/// Announces queued during a pause are not backdated.
pub static APPLY_LATE: Fault = Fault::new();
/// Holders stamp forwarded announces on arrival, so that a late duplicate overrides later announces.
pub static RESTAMP_DUPLICATES: Fault = Fault::new();
/// A holder counts a `completed` again if it has already received its record from another holder.
pub static COUNT_HEDGES_TWICE: Fault = Fault::new();
/// An owner keeps the WebTorrent peers of a lease that is no longer renewed.
pub static ENDLESS_LEASES: Fault = Fault::new();
/// A node does not register its WebTorrent peers again with an owner that has lost them.
pub static KEEP_BROKEN_LEASES: Fault = Fault::new();

/// Large replication batches are discarded but counted as delivered.
pub static LOSE_LARGE_BATCHES: Fault = Fault::new();
/// Nodes are admitted regardless of clock skew.
pub static ADMIT_WRONG_CLOCKS: Fault = Fault::new();

/// Records are replicated across regions in violation of the data residency policy.
pub static VIOLATE_RESIDENCY: Fault = Fault::new();
/// Key and certificate files are not watched, so changes need an explicit reload.
pub static IGNORE_CHANGED_FILES: Fault = Fault::new();
/// One peer in 500 is acknowledged but not stored.
pub static LOSE_PEERS: Fault = Fault::new();
/// Environment variable that enables [`LOSE_PEERS`] in a child process or container.
pub const LOSE_PEERS_VAR: &str = "FAULT_LOSE_PEERS";
/// Some announces start a new run without a reset of their counters, which counts their bytes twice.
pub static DOUBLE_COUNT: Fault = Fault::new();
/// Environment variable that enables [`DOUBLE_COUNT`] in a child process.
pub const DOUBLE_COUNT_VAR: &str = "FAULT_DOUBLE_COUNT";

/// Accounts that are fetched from another node replace the local ones instead of being merged with them.
pub static REPLACE_ACCOUNTS: Fault = Fault::new();
/// Differences between the accounts of two nodes are reported but not repaired.
pub static SKIP_ACCOUNT_REPAIR: Fault = Fault::new();
/// The last write to a row wins, even against a concurrent ban or revocation.
pub static LAST_WRITE_WINS: Fault = Fault::new();
/// An immediate rotation of the token secret ends the earlier ones at the writer's time.
pub static WITHDRAW_BY_CLOCK: Fault = Fault::new();
/// A ban or removal that the node already shows changes nothing.
pub static SKIP_REPEATED_WITHDRAWALS: Fault = Fault::new();
/// A node that finds no data takes that for a new cluster.
pub static TRUST_EMPTY_DISK: Fault = Fault::new();
/// An open tracker refuses its clients for as long as it lacks its access lists.
pub static WAIT_FOR_LISTS: Fault = Fault::new();
/// An empty node takes itself for a new cluster although a node of an earlier one answers.
pub static IGNORE_EVIDENCE: Fault = Fault::new();
/// A node settles download counts although it lacks the events of another member.
pub static SETTLE_ALONE: Fault = Fault::new();
/// A download that was reported to two nodes counts twice.
pub static COUNT_EACH_REPORT: Fault = Fault::new();
/// A node leaves although no other has confirmed its data.
pub static LEAVE_UNCONFIRMED: Fault = Fault::new();
/// A node that has joined with a token ignores the lists that it got from the issuer.
pub static IGNORE_JOINED_LISTS: Fault = Fault::new();
/// Tables travel only between nodes that can both connect to each other.
pub static NEED_BOTH_DIRECTIONS: Fault = Fault::new();
/// Only scans verify records, and single reads do not.
pub static TRUST_DISK: Fault = Fault::new();
/// Nodes and data of another cluster or mode are accepted.
pub static IGNORE_IDENTITY: Fault = Fault::new();
/// A node starts on the data of an unfinished restore.
pub static FORGET_RESTORE: Fault = Fault::new();
/// Damage is found only when something reads it.
pub static SKIP_SCRUB: Fault = Fault::new();
/// The stamps of announces follow each node's wall clock alone.
pub static ORDER_BY_WALL_CLOCK: Fault = Fault::new();
/// Appends to a log are not synced.
pub static SKIP_SYNC: Fault = Fault::new();
/// Announces are archived without waiting for the nodes that are away.
pub static IGNORE_ABSENT_NODES: Fault = Fault::new();
/// A node stops or leaves without waiting for another to have its data.
pub static LEAVE_AT_ONCE: Fault = Fault::new();

/// Connections run without taking fair turns on their thread.
pub static FREE_TURNS: Fault = Fault::new();
/// The memory of connections is not charged.
pub static FREE_MEMORY: Fault = Fault::new();
/// Requests and frames are not charged to the budget.
pub static FREE_REQUESTS: Fault = Fault::new();
/// Nothing is charged to a prefix: each host counts as its own.
pub static FREE_PREFIX: Fault = Fault::new();
/// Environment variable that removes one charge in a child process: `turns`, `memory`, `requests` or `prefix`.
pub const FREE_VAR: &str = "FAULT_FREE";

/// Enables the faults requested by the environment. Does nothing without the `fault-injection` feature.
pub fn init_from_env() {
    LOSE_PEERS.set(AVAILABLE && std::env::var_os(LOSE_PEERS_VAR).is_some());
    DOUBLE_COUNT.set(AVAILABLE && std::env::var_os(DOUBLE_COUNT_VAR).is_some());
    let free = std::env::var(FREE_VAR).unwrap_or_default();
    FREE_TURNS.set(AVAILABLE && free == "turns");
    FREE_MEMORY.set(AVAILABLE && free == "memory");
    FREE_REQUESTS.set(AVAILABLE && free == "requests");
    FREE_PREFIX.set(AVAILABLE && free == "prefix");
}

/// Threshold in bytes for [`LOSE_LARGE_BATCHES`]. Simulated owners exceed it only during bursts.
pub const LARGE_BATCH: usize = 2 << 10;

/// A deliberate bug that a test can enable for the whole process.
pub struct Fault(AtomicBool);

/// Whether this build has the `fault-injection` feature.
pub(crate) const AVAILABLE: bool = cfg!(feature = "fault-injection");

impl Fault {
    const fn new() -> Self {
        Self(AtomicBool::new(false))
    }

    /// Returns whether the fault is enabled.
    #[inline]
    pub fn is_on(&self) -> bool {
        AVAILABLE && self.0.load(Relaxed)
    }

    /// Disables the fault and returns whether it was enabled.
    #[inline]
    pub fn take(&self) -> bool {
        AVAILABLE && self.0.swap(false, Relaxed)
    }

    /// Enables or disables the fault.
    ///
    /// # Panics
    ///
    /// Panics if `on` is true and the build lacks the `fault-injection` feature.
    pub fn set(&self, on: bool) {
        assert!(AVAILABLE || !on, "this test needs --features fault-injection");
        self.0.store(on, Relaxed);
    }
}
