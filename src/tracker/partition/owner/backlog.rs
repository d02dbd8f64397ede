//! Replays the records that a gateway node accepted while it had no node to replicate to.
//!
//! Hints are queued for a node only while it remains in the placement. The store has each peer's latest record, so no
//! log is needed: all records are resent.

use tidings_swarm::Layout;

use super::partitions::Partitions;
use crate::partition::replication::RecordChange;
use crate::partition::{StoredFamily, map_stores, with_layout};

/// Records per family and tick, rounded up to a whole swarm. Small, so that the replay does not delay new deltas.
const RECORDS_PER_TICK: usize = 32;

/// The number of swarms of each store that have yet to be sent.
#[derive(Default)]
pub(crate) struct Backlog([usize; Layout::ALL.len()]);

impl Backlog {
    /// Replays the next records unless the node `is_stranded`. Call at every tick, before flushing.
    pub(crate) fn tick(&mut self, is_stranded: bool, partitions: &mut Partitions) {
        if is_stranded {
            self.0 = map_stores!(&*partitions, |store| store.len());
            return;
        }
        for (layout, left) in Layout::ALL.into_iter().zip(&mut self.0) {
            with_layout!(layout, F => send::<F>(partitions, left));
        }
    }

    /// Whether any swarms have yet to be sent.
    pub(crate) fn is_pending(&self) -> bool {
        self.0.iter().any(|left| *left > 0)
    }
}

/// Iterates in descending order, so that concurrent removals skip no swarm (`Store::swarm`).
fn send<F: StoredFamily>(partitions: &mut Partitions, left: &mut usize) {
    let store = F::store(partitions);
    let mut changes = Vec::new();
    while *left > 0 && changes.len() < RECORDS_PER_TICK {
        *left -= 1;
        let Some((info_hash, _, records)) = store.swarm(*left) else { continue };
        let hash = store.hash(&info_hash);
        changes.extend(records.iter().map(|&record| RecordChange { hash, info_hash, record, forwarded: false }));
    }
    F::changes(&mut partitions.changes).append(&mut changes);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidings_protocol::Event;
    use tidings_swarm::{AddressFamily, PartitionCount, V4, V6};

    use super::*;
    use crate::partition::anti_entropy::digest::Window;
    use crate::partition::testing::{Node, WALL};

    #[test]
    fn replays_records_after_being_stranded() {
        let mut node = Node::new(PartitionCount::new(4), 5, WALL);
        let mut backlog = Backlog::default();
        let accept = |node: &mut Node, numbers: std::ops::Range<u32>| {
            for number in numbers {
                node.announce(number % 2 == 0, number / 8, number, Event::Started, false);
            }
        };
        accept(&mut node, 1..1_000);
        backlog.tick(false, &mut node.partitions);
        assert!(node.partitions.changes.v4.is_empty(), "replayed although never stranded");

        backlog.tick(true, &mut node.partitions);
        accept(&mut node, 1_000..3_000);
        backlog.tick(true, &mut node.partitions);
        assert!(node.partitions.changes.v4.is_empty(), "replayed while stranded");

        let mut sent = BTreeSet::new();
        let mut ticks = 0;
        loop {
            backlog.tick(false, &mut node.partitions);
            let changes = std::mem::take(&mut node.partitions.changes);
            if changes.v4.is_empty() && changes.v6.is_empty() {
                break;
            }
            assert!(changes.v4.len().max(changes.v6.len()) < RECORDS_PER_TICK + 4, "four peers in each swarm");
            sent.extend(changes.v4.iter().map(|change| (change.info_hash, V4::peer(change.record.key))));
            sent.extend(changes.v6.iter().map(|change| (change.info_hash, V6::peer(change.record.key))));
            ticks += 1;
        }
        assert_eq!(ticks, 1_500usize.div_ceil(RECORDS_PER_TICK));
        assert!(sent.iter().eq(node.contents(Window { from: 0, to: u64::MAX }).0.keys()));
    }
}
