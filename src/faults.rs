//! Deliberate mistakes, which tests turn on to show that their checks find them.
//!
//! Without the feature `fault-injection`, which only this package's own tests enable, nothing can turn them on and
//! [`Fault::is_on`] is a constant. They apply to the whole process.

#[cfg(feature = "fault-injection")]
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

/// A mistake that can be turned on.
pub struct Fault {
    #[cfg(feature = "fault-injection")]
    on: AtomicBool,
}

#[cfg(not(feature = "fault-injection"))]
impl Fault {
    const fn new() -> Self {
        Self {}
    }

    pub(crate) const fn is_on(&self) -> bool {
        false
    }

    pub(crate) const fn take(&self) -> bool {
        false
    }
}

#[cfg(feature = "fault-injection")]
impl Fault {
    const fn new() -> Self {
        Self { on: AtomicBool::new(false) }
    }

    pub fn is_on(&self) -> bool {
        self.on.load(Relaxed)
    }

    /// Turns it off, and returns whether it was on.
    pub(crate) fn take(&self) -> bool {
        self.on.swap(false, Relaxed)
    }

    pub fn set(&self, on: bool) {
        self.on.store(on, Relaxed);
    }
}
