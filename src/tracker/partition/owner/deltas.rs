//! Replicated changes from another node, and their acknowledgement.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_cluster::rpc::RejectReason;
use tidings_common::clock::Now;
use tidings_swarm::KeyedHash;
use tidings_telemetry::trace::Steps;
use tidings_telemetry::trace::names::span;

use super::partitions::Partitions;
use crate::partition::merge::{self, MergeTotals};
use crate::partition::record_codec::RecordBatch;
use crate::partition::replication::TracedChange;

/// One owner's share of the deltas in a replication request.
pub struct DeltaBatch {
    pub(crate) records: RecordBatch,
    /// Age of the request in seconds, rounded up.
    pub(crate) waited: u32,
    /// The deltas come from another region, so those that change the store are relayed within this one.
    pub(crate) relay: bool,
    /// Records the merge, if the request is traced.
    pub(crate) steps: Option<Steps>,
    pub(crate) totals: Arc<MergeTotals>,
    pub(crate) ack: AckShare,
}

impl DeltaBatch {
    /// Merges the records into an owner's partitions, and acknowledges them.
    pub(super) fn merge(self, partitions: &mut Partitions, hasher: KeyedHash, now: Now) {
        let Self { records, waited, relay, mut steps, totals, ack } = self;
        if let Some(steps) = &mut steps {
            steps.restart();
        }
        let mut relayed = Vec::new();
        let counts = merge::merge_deltas(records.checked(), waited, partitions, now, |info_hash, record| {
            if relay {
                relayed.push((*info_hash, record));
            }
        });
        totals.add(&counts);

        let context = steps.map(|mut steps| steps.step(span::MERGE));
        for (info_hash, record) in relayed {
            let hash = hasher.info_hash(&info_hash);
            partitions.queue_change(hash, info_hash, record, true);
            if let Some(context) = context {
                partitions.changes.causes.push(TracedChange { hash, context, relayed: true });
            }
        }
        ack.merged();
    }
}

type Done = Box<dyn FnOnce(Result<(), RejectReason>) + Send>;

/// The acknowledgement of a replication request. It is sent once this value and all its shares are gone, and is a
/// rejection unless every share was merged.
pub(crate) struct DeltaAck(Arc<Mutex<AckState>>);

/// One owner's part in a [`DeltaAck`].
pub(crate) struct AckShare(Arc<Mutex<AckState>>);

struct AckState {
    unmerged: usize,
    done: Option<Done>,
}

impl DeltaAck {
    pub(crate) fn new(done: impl FnOnce(Result<(), RejectReason>) + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(AckState { unmerged: 0, done: Some(Box::new(done)) })))
    }

    pub(crate) fn share(&self) -> AckShare {
        self.0.lock().unmerged += 1;
        AckShare(self.0.clone())
    }
}

impl AckShare {
    fn merged(self) {
        self.0.lock().unmerged -= 1;
    }
}

impl Drop for AckState {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(if self.unmerged == 0 { Ok(()) } else { Err(RejectReason::Overloaded) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn request_is_acknowledged_only_if_every_share_is_merged() {
        let cases: [(&[bool], _); 4] = [
            (&[], Ok(())),
            (&[true, true], Ok(())),
            (&[true, false], Err(RejectReason::Overloaded)),
            (&[false, true], Err(RejectReason::Overloaded)),
        ];
        for (is_merged, expected) in cases {
            let (sender, results) = mpsc::channel();
            let ack = DeltaAck::new(move |result| sender.send(result).unwrap());
            let shares: Vec<_> = is_merged.iter().map(|_| ack.share()).collect();
            drop(ack);
            for (share, is_merged) in shares.into_iter().zip(is_merged) {
                assert!(results.try_recv().is_err(), "acknowledged before the last owner");
                if *is_merged {
                    share.merged();
                }
            }
            assert_eq!(results.try_recv(), Ok(expected), "{is_merged:?}");
        }
    }
}
