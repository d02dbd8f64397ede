use std::collections::BTreeSet;

use parking_lot::Mutex;
use proptest::prelude::*;
use tidings_protocol::{Event, InfoHash, PeerAddr};
use tidings_swarm::{AddressFamily, Partition, PartitionCount, V4, V6};

use super::*;
use crate::partition::anti_entropy::chunk::{MAX_CHUNK, chunk};
use crate::partition::anti_entropy::scan::ScanScope;
use crate::partition::record_codec;
use crate::partition::testing::*;

type Interference = dyn FnMut(&mut Node, &mut Node) + Send;

/// Two nodes, and a callback that runs at every await point of a pull.
struct World {
    nodes: [Mutex<Node>; 2],
    budget: usize,
    interfere: Mutex<Box<Interference>>,
}

impl World {
    fn new(nodes: [Node; 2], budget: usize, interfere: impl FnMut(&mut Node, &mut Node) + Send + 'static) -> Self {
        Self { nodes: nodes.map(Mutex::new), budget, interfere: Mutex::new(Box::new(interfere)) }
    }

    fn quiet(nodes: [Node; 2]) -> Self {
        Self::new(nodes, 50, |_, _| {})
    }

    fn interleave(&self) {
        let [a, b] = &self.nodes;
        (self.interfere.lock())(&mut a.lock(), &mut b.lock());
    }

    fn pull(&self, from: usize, to: usize) -> Result<PullReport, PullError> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(pull(&TestCopy(self, from), &TestCopy(self, to), Partition(0), PullOptions::new(TTL)))
    }
}

struct TestCopy<'a>(&'a World, usize);

impl RemoteCopy for TestCopy<'_> {
    async fn digest(&self, partition: Partition, window: Window) -> Result<Vec<u64>, PullError> {
        self.0.interleave();
        Ok(self.0.nodes[self.1].lock().digest(partition, window, self.0.budget))
    }

    async fn fetch(&self, partition: Partition, buckets: u64, cursor: Vec<u8>) -> Result<Chunk, PullError> {
        self.0.interleave();
        let node = self.0.nodes[self.1].lock();
        let scope = ScanScope { partition, buckets, budget: self.0.budget, shareable_only: false };
        let chunk = chunk(&node.partitions, node.now, &cursor, scope).map_err(|_| RejectReason::Malformed)?;
        assert!(record_codec::check(&chunk.batch).unwrap() <= self.0.budget);
        assert!(chunk.batch.len() <= self.0.budget * 57);
        Ok(chunk)
    }
}

impl LocalCopy for TestCopy<'_> {
    async fn digest(&self, partition: Partition, window: Window) -> Result<Vec<u64>, PullError> {
        RemoteCopy::digest(self, partition, window).await
    }

    async fn merge(&self, batch: Vec<u8>, waited: u32) -> Result<MergeCounts, PullError> {
        Ok(self.0.nodes[self.1].lock().merge_chunk(&batch, waited))
    }

    fn now(&self) -> Now {
        self.0.nodes[self.1].lock().now
    }

    async fn pause(&self, _: Duration) {
        self.0.interleave();
    }
}

fn window(node: &Node) -> Window {
    let options = PullOptions::new(TTL);
    Window::at(node.now.wall_millis, TTL, options.lag, options.margin)
}

fn events() -> impl Strategy<Value = Event> {
    prop::sample::select(vec![
        Event::None,
        Event::None,
        Event::Started,
        Event::Completed,
        Event::Stopped,
        Event::Paused,
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mutual_pulls_converge(
        announces in prop::collection::vec(
            (0usize..2, any::<bool>(), 0u32..30, 0u32..200, events(), any::<bool>(), 0u64..30_000, any::<bool>()), 0..400,
        ),
        skew in 0u64..5_000,
        budget in 1usize..200,
    ) {
        let mut nodes =
            [Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 65_000, WALL + skew)];
        for (at, v6, swarm, number, event, seeder, millis, lost) in announces {
            nodes.iter_mut().for_each(|node| node.advance(millis));
            let swarm = if number > 60 { 0 } else { swarm };
            if let Some(delta) = nodes[at].announce(v6, swarm, number, event, seeder) && !lost {
                nodes[1 - at].merge_deltas(&delta, 0);
            }
        }
        // Age all changes past the digest lag on both clocks.
        nodes.iter_mut().for_each(|node| node.advance(9_000));
        let world = World::new(nodes, budget, |_, _| {});
        let first = world.pull(0, 1).unwrap();
        let second = world.pull(1, 0).unwrap();
        prop_assert!(second.in_sync, "{first:?} {second:?}");
        let third = world.pull(0, 1).unwrap();
        prop_assert_eq!((third.in_sync, third.merged.changed), (true, 0));
        let [a, b] = world.nodes.each_ref().map(Mutex::lock);
        // The clocks differ, so compare the intersection of both windows.
        let window = Window { from: window(&b).from, to: window(&a).to };
        prop_assert_eq!(a.digest(Partition(0), window, 77), b.digest(Partition(0), window, 78));
        prop_assert_eq!(a.contents(window), b.contents(window));
    }

    #[test]
    fn chunks_include_all_stable_records(
        stays in prop::collection::btree_set((any::<bool>(), 0u32..80, 0u32..3), 1..150),
        large in 0u32..400,
        changes in prop::collection::vec((any::<bool>(), 0u32..80, 3u32..9, any::<bool>()), 1..200),
        budget in 1usize..60,
    ) {
        let mut node = Node::new(PartitionCount::new(1), 5, WALL);
        for swarm in 0..300 {
            node.announce(swarm % 2 == 0, 1_000 + swarm, 1, Event::None, false);
            node.advance(700);
        }
        node.advance(u64::from(TTL) * 1_000 - 210_000);
        for (v6, swarm, number) in &stays {
            node.announce(*v6, *swarm, *number, Event::None, false);
        }
        (0..large).for_each(|number| _ = node.announce(false, 7, 1_000 + number, Event::None, number % 3 == 0));
        let mut changes = changes.into_iter().cycle();
        let (mut found, mut cursor, mut chunks) = (BTreeSet::<(InfoHash, PeerAddr)>::new(), Vec::new(), 0);
        loop {
            let scope = ScanScope { partition: Partition(0), buckets: u64::MAX, budget, shareable_only: false };
            let Chunk { batch, next } = chunk(&node.partitions, node.now, &cursor, scope).unwrap();
            for swarm in record_codec::swarms(&batch).map(Result::unwrap) {
                found.extend(swarm.records::<V4>().map(|it| (swarm.info_hash, V4::peer(it.key))));
                found.extend(swarm.records::<V6>().map(|it| (swarm.info_hash, V6::peer(it.key))));
            }
            if next.is_empty() {
                break;
            }
            prop_assert_ne!(&cursor, &next);
            cursor = next;
            chunks += 1;
            prop_assert!(chunks < 5_000);
            for (v6, swarm, number, seeder) in changes.by_ref().take(3) {
                // Add and expire swarms, and change roles in the large swarm.
                node.announce(v6, 100 + swarm, number, Event::None, false);
                node.advance(700);
                node.partitions.v4.sweep(50, node.second());
                node.partitions.v6.sweep(50, node.second());
                node.announce(false, 7, 1_000 + (swarm * 5) % large.max(1), Event::None, seeder);
            }
        }
        for (v6, swarm, number) in stays {
            prop_assert!(found.contains(&(info_hash(swarm), peer(v6, number))));
        }
        for number in 0..large {
            prop_assert!(found.contains(&(info_hash(7), peer(false, 1_000 + number))), "{number} of {large}");
        }
    }
}

#[test]
fn fetches_only_differing_buckets() {
    let mut full = Node::new(PartitionCount::new(1), 5, WALL);
    (0..20_000u32)
        .for_each(|number| _ = full.announce(number % 5 == 0, number % 3_000, number, Event::None, number % 4 == 0));
    (0..20_000u32).for_each(|number| _ = full.announce(false, 9_999, number, Event::Started, false));
    full.advance(5_000);
    let (count, empty) = (
        full.contents(Window { from: 0, to: u64::MAX }).0.len() as u64,
        Node::new(PartitionCount::new(1), 60_000, full.now.wall_millis),
    );
    let mut world = World::quiet([full, empty]);
    world.budget = MAX_CHUNK;
    let pulled = world.pull(0, 1).unwrap();
    assert!(pulled.in_sync);
    assert_eq!((pulled.rounds, pulled.buckets_differed), (1, 64));
    assert_eq!((pulled.merged.kept, pulled.merged.changed), (count, count));
    assert!(pulled.chunks < 20, "{} chunks", pulled.chunks);

    // After one lost delta, only the affected bucket is fetched.
    world.nodes[0].get_mut().announce(false, 77, 123_456, Event::Started, false);
    world.nodes.iter_mut().for_each(|node| node.get_mut().advance(5_000));
    let again = world.pull(0, 1).unwrap();
    assert_eq!((again.in_sync, again.buckets_differed, again.buckets_left, again.merged.changed), (true, 1, 0, 1));
    assert!(again.bytes < pulled.bytes / 4, "{} of {} bytes", again.bytes, pulled.bytes);
    // There is nothing to fetch in the other direction.
    assert_eq!(world.pull(1, 0).unwrap().bytes, 0);
}

#[test]
fn joiner_syncs_under_concurrent_changes() {
    let mut full = Node::new(PartitionCount::new(1), 5, WALL);
    for number in 0..10_000u32 {
        full.announce(number % 5 == 0, number % 1_000, number, Event::None, false);
    }
    full.advance(5_000);
    let joiner = Node::new(PartitionCount::new(1), 60_000, full.now.wall_millis);
    // Peers start, complete and stop during the pull; the joiner receives the deltas 100 ms later.
    let (mut number, mut late) = (0u32, Vec::new());
    let world = World::new([full, joiner], 500, move |full, joiner| {
        late.drain(..).for_each(|delta: Vec<u8>| _ = joiner.merge_deltas(&delta, 1));
        [&mut *full, &mut *joiner].into_iter().for_each(|node| node.advance(100));
        for _ in 0..3 {
            number += 1;
            let event = [Event::Started, Event::Completed, Event::Stopped][number as usize % 3];
            late.extend(full.announce(false, number * 7 % 1_000, number * 13 % 12_000, event, number % 2 == 0));
        }
    });
    let pulled = world.pull(0, 1).unwrap();
    assert!(pulled.in_sync, "{pulled:?}");
    let [a, b] = world.nodes.each_ref().map(Mutex::lock);
    // Exclude deltas that are still in flight.
    let window = Window { from: 0, to: a.now.wall_millis - 1_000 };
    let (ours, theirs) = (a.contents(window).0, b.contents(window).0);
    let missing = ours.iter().filter(|(key, stamp)| theirs.get(key) != Some(stamp)).count();
    assert_eq!(missing, 0);
}

#[test]
fn malformed_reply_aborts_pull() {
    struct FaultyRemote(u8);
    impl RemoteCopy for FaultyRemote {
        async fn digest(&self, _: Partition, _: Window) -> Result<Vec<u64>, PullError> {
            match self.0 {
                0 => Ok(vec![1; 63]),
                1 => Err(RejectReason::NotHeld.into()),
                _ => Ok(vec![1; 64]),
            }
        }

        async fn fetch(&self, _: Partition, _: u64, cursor: Vec<u8>) -> Result<Chunk, PullError> {
            match self.0 {
                // The cursor never advances.
                2 => Ok(Chunk { batch: Vec::new(), next: vec![6] }),
                _ => Ok(Chunk { batch: Vec::new(), next: cursor }),
            }
        }
    }
    let world = World::quiet([Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 5, WALL)]);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let options = PullOptions::new(TTL);
    let expected = [PullError::Malformed, PullError::Refused(RejectReason::NotHeld), PullError::Malformed];
    for (wrong, error) in expected.into_iter().enumerate() {
        let result = runtime.block_on(pull(&FaultyRemote(wrong as u8), &TestCopy(&world, 0), Partition(0), options));
        assert_eq!(result, Err(error));
    }
    // A copy that differs and has nothing to send.
    let result = runtime.block_on(pull(&FaultyRemote(3), &TestCopy(&world, 0), Partition(0), options)).unwrap();
    assert_eq!((result.in_sync, result.buckets_left, result.rounds, result.chunks), (true, 64, 1, 1));
}

#[test]
fn superset_counts_as_in_sync() {
    let (mut less, mut more) = (Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 9, WALL));
    for number in 0..500 {
        let delta = less.announce(false, number, number, Event::Started, false).unwrap();
        if number != 7 {
            more.merge_deltas(&delta, 0);
        }
    }
    // Models a node that crashed before sending these deltas and restored them from its snapshot.
    more.announce(false, 1_000, 1, Event::Started, false);
    more.announce(false, 3, 3, Event::Completed, true);
    [&mut less, &mut more].into_iter().for_each(|node| node.advance(5_000));
    let world = World::quiet([less, more]);
    let pulled = world.pull(0, 1).unwrap();
    assert_eq!((pulled.in_sync, pulled.buckets_left, pulled.merged.changed, pulled.rounds), (true, 2, 1, 2));
    let back = world.pull(1, 0).unwrap();
    assert_eq!((back.in_sync, back.buckets_differed, back.buckets_left, back.merged.changed), (true, 2, 0, 2));
}

#[test]
fn completion_during_transfer_counts_once() {
    let (mut from, mut to) =
        (Node::new(PartitionCount::new(1), 5, WALL), Node::new(PartitionCount::new(1), 60_000, WALL));
    (0..1_000).for_each(|number| _ = from.announce(false, 0, number, Event::Started, false));
    let (mut cursor, mut deltas, mut number) = (Vec::new(), Vec::new(), 0);
    loop {
        let scope = ScanScope { partition: Partition(0), buckets: u64::MAX, budget: 100, shareable_only: false };
        let Chunk { batch, next } = chunk(&from.partitions, from.now, &cursor, scope).unwrap();
        to.merge_chunk(&batch, 0);
        assert!(to.counts(0).completed <= from.counts(0).completed);
        if next.is_empty() {
            break;
        }
        cursor = next;
        // Peers on both sides of the cursor complete. Half of the deltas arrive only after the transfer.
        for _ in 0..50 {
            let delta = from.announce(false, 0, number, Event::Completed, true).unwrap();
            if number % 2 == 0 {
                to.merge_deltas(&delta, 0).clear()
            } else {
                deltas.push(delta)
            }
            number += 1;
        }
        assert!(to.counts(0).completed <= from.counts(0).completed);
    }
    assert!(number > 400);
    for delta in deltas {
        to.merge_deltas(&delta, 0);
        assert!(to.counts(0).completed <= from.counts(0).completed);
    }
    // All records are now equal. A pull must repair any difference in the counts.
    [&mut from, &mut to].into_iter().for_each(|node| node.advance(5_000));
    let world = World::quiet([from, to]);
    assert!(world.pull(0, 1).unwrap().in_sync);
    let [from, to] = world.nodes.map(Mutex::into_inner);
    assert_eq!(to.counts(0), from.counts(0));
}
