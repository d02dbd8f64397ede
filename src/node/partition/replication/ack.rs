//! What happens once a replica has acknowledged changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Called once the changes of a flush have arrived at a replica (`true`), or once some of them cannot arrive soon
/// (`false`).
pub type OnAck = Box<dyn FnOnce(bool) + Send + Sync>;

/// Shared by the batches that a flush is split into: runs its function when the last of them is dropped.
#[derive(Clone)]
pub struct PendingAck(Arc<RunOnDrop>);

struct RunOnDrop {
    on_ack: Option<OnAck>,
    missed: AtomicBool,
}

impl PendingAck {
    /// Runs `on_ack` when this and all its clones are dropped.
    pub fn new(on_ack: OnAck) -> Self {
        Self(Arc::new(RunOnDrop { on_ack: Some(on_ack), missed: AtomicBool::new(false) }))
    }

    /// Drops it for a batch that did not reach the replica, or not in time.
    pub fn miss(self) {
        self.0.missed.store(true, Relaxed);
    }
}

impl Drop for RunOnDrop {
    fn drop(&mut self) {
        if let Some(on_ack) = self.on_ack.take() {
            on_ack(!*self.missed.get_mut());
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// An acknowledgement for two batches, and what its function was called with.
    fn of_two() -> (PendingAck, PendingAck, Arc<Mutex<Vec<bool>>>) {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let noted = calls.clone();
        let first = PendingAck::new(Box::new(move |replicated| noted.lock().push(replicated)));
        (first.clone(), first, calls)
    }

    #[test]
    fn the_function_runs_once_when_the_last_batch_is_gone() {
        let (first, second, calls) = of_two();
        drop(first);
        assert!(calls.lock().is_empty());
        drop(second);
        assert_eq!(*calls.lock(), [true]);
    }

    #[test]
    fn one_batch_that_did_not_arrive_is_enough() {
        let (first, second, calls) = of_two();
        first.miss();
        drop(second);
        assert_eq!(*calls.lock(), [false]);
    }
}
