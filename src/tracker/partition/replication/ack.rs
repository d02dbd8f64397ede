//! Callbacks for replica acknowledgements.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_cluster::NodeId;

/// Which other node has the changes that clients wait for. Ordered from the best outcome to the worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfirmedBy {
    Replica,
    /// This node holds a hint for the replica.
    StandIn(NodeId),
    /// Every attempt has failed or timed out.
    Nobody,
}

/// Called with the worst outcome among the batches of a flush.
pub(crate) type OnAck = Box<dyn FnOnce(ConfirmedBy) + Send + Sync>;

/// Shared by all batches of a flush. Runs its callback when the last clone is dropped.
#[derive(Clone)]
pub struct PendingAck(Arc<RunOnDrop>);

struct RunOnDrop {
    on_ack: Option<OnAck>,
    worst: Mutex<ConfirmedBy>,
}

impl PendingAck {
    /// Runs `on_ack` when this and all its clones are dropped.
    pub fn new(on_ack: OnAck) -> Self {
        Self(Arc::new(RunOnDrop { on_ack: Some(on_ack), worst: Mutex::new(ConfirmedBy::Replica) }))
    }

    fn end(self, confirmed: ConfirmedBy) {
        let mut worst = self.0.worst.lock();
        if confirmed > *worst {
            *worst = confirmed;
        }
    }
}

impl Drop for RunOnDrop {
    fn drop(&mut self) {
        if let Some(on_ack) = self.on_ack.take() {
            on_ack(self.worst.get_mut().clone());
        }
    }
}

/// Shared by the attempts to replicate one batch. The first confirmation counts, and the batch has failed if all clones
/// are dropped without one.
#[derive(Clone)]
pub(super) struct BatchAck(Arc<FailOnDrop>);

struct FailOnDrop(Mutex<Option<PendingAck>>);

impl BatchAck {
    pub(super) fn new(flush: PendingAck) -> Self {
        Self(Arc::new(FailOnDrop(Mutex::new(Some(flush)))))
    }

    pub(super) fn confirm(&self, confirmed: ConfirmedBy) {
        let flush = self.0.0.lock().take();
        if let Some(flush) = flush {
            flush.end(confirmed);
        }
    }
}

impl Drop for FailOnDrop {
    fn drop(&mut self) {
        if let Some(flush) = self.0.get_mut().take() {
            flush.end(ConfirmedBy::Nobody);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the acknowledgements of two batches of a flush, and the log of callback arguments.
    fn ack_pair() -> (BatchAck, BatchAck, Arc<Mutex<Vec<ConfirmedBy>>>) {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let noted = calls.clone();
        let flush = PendingAck::new(Box::new(move |confirmed| noted.lock().push(confirmed)));
        (BatchAck::new(flush.clone()), BatchAck::new(flush), calls)
    }

    #[test]
    fn callback_runs_once_after_last_batch() {
        let (first, second, calls) = ack_pair();
        first.confirm(ConfirmedBy::Replica);
        first.confirm(ConfirmedBy::StandIn("eu-3".into()));
        assert!(calls.lock().is_empty());
        second.confirm(ConfirmedBy::Replica);
        assert_eq!(*calls.lock(), [ConfirmedBy::Replica]);
    }

    #[test]
    fn one_missed_batch_fails_the_ack() {
        let (first, second, calls) = ack_pair();
        drop(first);
        second.confirm(ConfirmedBy::Replica);
        assert_eq!(*calls.lock(), [ConfirmedBy::Nobody]);
    }
}
