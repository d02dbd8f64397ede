//! Finds out which tables a piece of work has written.
//!
//! A command waits until the other members have its change, so the admin API must know what each request has written.
//! If the handlers had to say so, a new one could forget it. The tables therefore report every local write to the thread
//! that makes it. That suffices, because a write blocks its thread until it is stored.

use std::cell::RefCell;

use tidings_api::{ChangeId, ChangePart};

thread_local! {
    /// `None` unless [`record_writes`] is running on this thread.
    static RECORDED: RefCell<Option<ChangeId>> = const { RefCell::new(None) };
}

/// Runs `work`, and also returns what it has written to any table on this thread. Must not be nested.
///
/// A write that changes nothing counts too, because it may repeat one that some member still lacks.
pub fn record_writes<T>(work: impl FnOnce() -> T) -> (T, ChangeId) {
    RECORDED.set(Some(ChangeId::default()));
    let result = work();
    (result, RECORDED.take().unwrap_or_default())
}

pub(super) fn note_write(table: &'static str, stamp: u64) {
    RECORDED.with_borrow_mut(|recorded| {
        if let Some(change) = recorded {
            change.add(ChangePart::Table { name: table, stamp });
        }
    });
}
