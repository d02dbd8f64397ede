//! Deliberate mistakes, which tests turn on to show that their checks find them.
//!
//! Without the feature `fault-injection`, which only this package's own tests enable, nothing can turn them on and
//! [`Fault::is_on`] is a constant. They apply to the whole process.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A pull loses one chunk and believes that it has all of them. Turns itself off after that chunk.
pub static LOSE_CHUNK: Fault = Fault::new();
/// Tombstones of other nodes are ignored, as if they had been dropped before all copies had them.
pub static DROP_TOMBSTONES_EARLY: Fault = Fault::new();
/// A full queue of changes drops them without marking the copies as different.
pub static OVERFLOW_UNNOTICED: Fault = Fault::new();
/// Requests for another incarnation of a node are answered.
pub static NO_FENCING: Fault = Fault::new();
/// Digests are compared up to the present, including changes that have not arrived everywhere.
pub static DIGEST_UNSTABLE: Fault = Fault::new();
/// Announces that waited while their node was paused are applied, as if they had just been sent.
pub static APPLY_LATE: Fault = Fault::new();

/// Large batches of changes are thrown away and counted as delivered, as if the size of a request had no limit.
pub static LOSE_LARGE_BATCHES: Fault = Fault::new();
/// Nodes take part in the cluster however wrong their clocks are.
pub static ADMIT_WRONG_CLOCKS: Fault = Fault::new();

/// Records that are to stay in their region are sent to other regions.
pub static SHARE_STAYING: Fault = Fault::new();
/// Changed keys and certificates are not noticed, so that only a reload puts them to use.
pub static IGNORE_CHANGED_FILES: Fault = Fault::new();

/// What counts as a large batch for [`LOSE_LARGE_BATCHES`], in bytes: more than an owner of a simulation changes in a tick
/// without a burst.
pub const LARGE_BATCH: usize = 2 << 10;

/// A deliberate bug that a test can enable for the whole process.
pub struct Fault(AtomicBool);

/// Whether this build has the `fault-injection` feature.
pub const AVAILABLE: bool = cfg!(feature = "fault-injection");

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
