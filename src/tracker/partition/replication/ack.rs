//! Callbacks for replica acknowledgements.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Called with `true` when a replica has acknowledged a whole flush, or `false` if any batch failed or timed out.
pub(crate) type OnAck = Box<dyn FnOnce(bool) + Send + Sync>;

/// Shared by all batches of a flush. Runs its callback when the last clone is dropped.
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

    /// Drops this clone, marking its batch as failed or timed out.
    pub(crate) fn miss(self) {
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

    /// Returns two clones of an acknowledgement, and the log of callback arguments.
    fn ack_pair() -> (PendingAck, PendingAck, Arc<Mutex<Vec<bool>>>) {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let noted = calls.clone();
        let first = PendingAck::new(Box::new(move |replicated| noted.lock().push(replicated)));
        (first.clone(), first, calls)
    }

    #[test]
    fn callback_runs_once_after_last_batch() {
        let (first, second, calls) = ack_pair();
        drop(first);
        assert!(calls.lock().is_empty());
        drop(second);
        assert_eq!(*calls.lock(), [true]);
    }

    #[test]
    fn one_missed_batch_fails_the_ack() {
        let (first, second, calls) = ack_pair();
        first.miss();
        drop(second);
        assert_eq!(*calls.lock(), [false]);
    }
}
