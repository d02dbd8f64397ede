//! Announces that an edge node has accepted while there was no node to send them to, for when there is one again.
//!
//! Changes wait in the queue for a node that is away only as long as that counts for placement. The store has the last record of
//! each peer, so nothing else has to be kept: all records are sent again.

use super::partitions::Partitions;
use crate::partition::replication::Change;
use tidings_swarm::{AddressFamily, Store};

/// Records of each family that are sent in a tick, apart from the rest of their last swarm. Announces wait behind them on the same
/// connections, which may lead overseas.
const STEP: usize = 32;

/// The number of swarms of each family that have yet to be sent.
#[derive(Default)]
pub struct Backlog([usize; 2]);

impl Backlog {
    /// To be called at every tick, before changes are flushed. While the node `is_stranded`, they are sent to no other node.
    pub fn tick(&mut self, is_stranded: bool, partitions: &mut Partitions) {
        let Partitions { v4, v6, changes, .. } = partitions;
        if is_stranded {
            self.0 = [v4.len(), v6.len()];
            return;
        }
        let [left_v4, left_v6] = &mut self.0;
        send(v4, left_v4, &mut changes.v4);
        send(v6, left_v6, &mut changes.v6);
    }
}

/// Walks downwards, see [`Store::swarm`].
fn send<F: AddressFamily>(store: &Store<F>, left: &mut usize, changes: &mut Vec<Change<F>>) {
    let enough = changes.len() + STEP;
    while *left > 0 && changes.len() < enough {
        *left -= 1;
        let Some((info_hash, _, records)) = store.swarm(*left) else { continue };
        let hash = store.hash(&info_hash);
        changes.extend(records.iter().map(|&record| Change { hash, info_hash, record, forwarded: false }));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::partition::anti_entropy::digest::Window;
    use crate::partition::testing::{Node, WALL};
    use tidings_protocol::Event;
    use tidings_swarm::{PartitionCount, V4, V6};

    #[test]
    fn all_records_are_sent_in_steps_once_the_node_is_no_longer_stranded() {
        let (mut node, mut backlog) = (Node::new(PartitionCount::new(4), 5, WALL), Backlog::default());
        let accept = |node: &mut Node, numbers: std::ops::Range<u32>| {
            numbers.for_each(|number| _ = node.announce(number % 2 == 0, number / 8, number, Event::Started, false));
        };
        accept(&mut node, 1..1_000);
        backlog.tick(false, &mut node.partitions);
        assert!(node.partitions.changes.v4.is_empty(), "other nodes have got them");

        backlog.tick(true, &mut node.partitions);
        accept(&mut node, 1_000..3_000);
        backlog.tick(true, &mut node.partitions);
        assert!(node.partitions.changes.v4.is_empty(), "there is no node to send them to");

        let (mut sent, mut ticks) = (BTreeSet::new(), 0);
        loop {
            backlog.tick(false, &mut node.partitions);
            let changes = std::mem::take(&mut node.partitions.changes);
            if changes.v4.is_empty() && changes.v6.is_empty() {
                break;
            }
            assert!(changes.v4.len().max(changes.v6.len()) < STEP + 4, "four peers in each swarm");
            sent.extend(changes.v4.iter().map(|change| (change.info_hash, V4::peer(change.record.key))));
            sent.extend(changes.v6.iter().map(|change| (change.info_hash, V6::peer(change.record.key))));
            ticks += 1;
        }
        assert_eq!(ticks, 1_500usize.div_ceil(STEP));
        assert!(sent.iter().eq(node.contents(Window { from: 0, to: u64::MAX }).0.keys()));
    }
}
