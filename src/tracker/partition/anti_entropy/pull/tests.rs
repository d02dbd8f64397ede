use std::collections::BTreeSet;

use parking_lot::Mutex;
use proptest::prelude::*;
use tidings_common::clock::Now;
use tidings_protocol::{Event, InfoHash, PeerAddr};
use tidings_swarm::{AddressFamily, Partition, PartitionCount, V4, V6};

use super::*;
use crate::partition::anti_entropy::scan::{ScanCursor, ScanScope};
use crate::partition::anti_entropy::source;
use crate::partition::testing::*;
use crate::partition::{Partitions, record_codec};

type Interference = dyn FnMut(&mut Node, &mut Node) + Send;

/// Two nodes, and a callback that runs at every await point of a pull.
struct World {
    nodes: [Mutex<Node>; 2],
    budget: usize,
    interfere: Mutex<Box<Interference>>,
    backlogged: bool,
    cost: Mutex<Cost>,
}

/// The cost of the last pull.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    /// Encoded requests and replies.
    bytes: usize,
    /// Scans started on either node.
    scans: usize,
}

impl World {
    fn new(nodes: [Node; 2], budget: usize, interfere: impl FnMut(&mut Node, &mut Node) + Send + 'static) -> Self {
        Self {
            nodes: nodes.map(Mutex::new),
            budget,
            interfere: Mutex::new(Box::new(interfere)),
            backlogged: false,
            cost: Mutex::default(),
        }
    }

    fn quiet(nodes: [Node; 2]) -> Self {
        Self::new(nodes, 500, |_, _| {})
    }

    fn interleave(&self) {
        let [a, b] = &self.nodes;
        (self.interfere.lock())(&mut a.lock(), &mut b.lock());
    }

    fn pull(&self, from: usize, to: usize) -> Result<PullReport, PullError> {
        self.pull_as(PullKind::Urgent { thorough: true }, from, to)
    }

    fn pull_as(&self, kind: PullKind, from: usize, to: usize) -> Result<PullReport, PullError> {
        *self.cost.lock() = Cost::default();
        block_on(pull(&TestCopy(self, from), &TestCopy(self, to), kind, TTL))
    }

    fn cost(&self) -> Cost {
        *self.cost.lock()
    }

    fn assert_equal(&self) {
        let [a, b] = self.nodes.each_ref().map(|node| node.lock().contents(Window::ALL));
        assert!(a == b, "the copies differ; they have {} and {} records", a.0.len(), b.0.len());
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

struct TestCopy<'a>(&'a World, usize);

impl RemoteCopy for TestCopy<'_> {
    async fn call(&self, request: PullRequest) -> Result<Response, PullError> {
        let request = rmp_serde::to_vec_named(&request).unwrap();
        let reply = source::serve(self, rmp_serde::from_slice(&request).unwrap()).await?;
        self.0.cost.lock().bytes += request.len() + rmp_serde::to_vec_named(&reply).unwrap().len();
        Ok(Response { reply, backlogged: self.0.backlogged })
    }
}

impl LocalCopy for TestCopy<'_> {
    fn partition(&self) -> Partition {
        Partition(0)
    }

    fn shareable_only(&self) -> bool {
        false
    }

    async fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> Result<T, OwnerUnavailable> {
        self.0.interleave();
        let node = &mut *self.0.nodes[self.1].lock();
        Ok(visit(&mut node.partitions, node.now))
    }

    fn now(&self) -> Now {
        self.0.nodes[self.1].lock().now
    }

    async fn pause(&self, _: Duration) {
        self.0.interleave();
    }

    fn scope(&self, buckets: u64) -> ScanScope {
        self.0.cost.lock().scans += 1;
        ScanScope { partition: Partition(0), buckets, budget: self.0.budget, shareable_only: false }
    }
}

fn window(node: &Node) -> Window {
    settled_window(node.now.wall_millis, TTL, PullKind::Urgent { thorough: true })
}

const PEERS: u32 = 60_000;

/// Starts or restarts a peer. A third of the peers are in one swarm.
fn start(node: &mut Node, number: u32) -> Vec<u8> {
    let swarm = if number.is_multiple_of(3) { 0 } else { number % 6_000 };
    node.announce(number.is_multiple_of(7), swarm, number, Event::Started, false).unwrap()
}

fn advance(nodes: &mut [Node; 2], millis: u64) {
    for node in nodes {
        node.advance(millis);
    }
}

/// Starts [`PEERS`] peers on the first node over 20 minutes, and replicates all but the `lost` ones.
fn populated(lost: impl Fn(u32) -> bool) -> [Node; 2] {
    let mut nodes = [5, 60_000].map(|uptime| Node::new(PartitionCount::new(1), uptime, WALL));
    for number in 0..PEERS {
        let delta = start(&mut nodes[0], number);
        if !lost(number) {
            nodes[1].merge_deltas(&delta, 0);
        }
        advance(&mut nodes, 20);
    }
    advance(&mut nodes, 9_000);
    nodes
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
            for node in &mut nodes {
                node.advance(millis);
            }
            let swarm = if number > 60 { 0 } else { swarm };
            if let Some(delta) = nodes[at].announce(v6, swarm, number, event, seeder) && !lost {
                nodes[1 - at].merge_deltas(&delta, 0);
            }
        }
        // Age all changes past the digest lag on both clocks.
        for node in &mut nodes {
            node.advance(9_000);
        }
        let world = World::new(nodes, budget, |_, _| {});
        world.pull(0, 1).unwrap();
        world.pull(1, 0).unwrap();
        let third = world.pull(0, 1).unwrap();
        prop_assert_eq!((third.merged.changed, third.digest_rebuilt), (0, false));
        let [a, b] = world.nodes.each_ref().map(Mutex::lock);
        // The clocks differ, so compare the intersection of both windows.
        let window = Window { from: window(&b).from, to: window(&a).to };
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
        for number in 0..large {
            node.announce(false, 7, 1_000 + number, Event::None, number % 3 == 0);
        }
        let mut changes = changes.into_iter().cycle();
        let (mut found, mut cursor, mut chunks) = (BTreeSet::<(InfoHash, PeerAddr)>::new(), ScanCursor::START, 0);
        loop {
            let (batch, next) = node.chunk(cursor, budget);
            for swarm in record_codec::swarms(&batch).map(Result::unwrap) {
                found.extend(swarm.records::<V4>().map(|it| (swarm.info_hash, V4::peer(it.key))));
                found.extend(swarm.records::<V6>().map(|it| (swarm.info_hash, V6::peer(it.key))));
            }
            let Some(next) = next else { break };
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
fn equal_copies_cost_one_small_request() {
    let world = World::quiet(populated(|_| false));
    assert_eq!(world.pull(0, 1), Ok(PullReport::default()));
    assert!(world.cost().bytes < 100 && world.cost().scans == 0, "{:?}", world.cost());
}

#[test]
fn empty_copy_receives_each_record_once() {
    let world = World::quiet(populated(|_| true));
    let pulled = world.pull_as(PullKind::Handoff, 0, 1).unwrap();
    assert_eq!((pulled.merged.kept, pulled.merged.changed, pulled.is_ahead), (PEERS.into(), PEERS.into(), false));
    assert!(world.cost().bytes < 25 * PEERS as usize, "{:?}", world.cost());
    world.assert_equal();
}

#[test]
#[ignore = "slow"]
fn scattered_losses_cost_in_proportion() {
    for period in [PEERS, 5_000, 100, 10, 2] {
        let world = World::quiet(populated(|number| number % period == 1));
        let lost = PEERS / period;
        let pulled = world.pull(0, 1).unwrap();
        assert_eq!((pulled.merged.kept, pulled.merged.changed, pulled.is_ahead), (lost.into(), lost.into(), false));
        // Digests take at most 100 bytes for each of the 300 epochs.
        let limit = 3_000 + (lost * 700).min(30_000) + lost * 80;
        assert!(world.cost().bytes < limit as usize, "{lost} lost: {:?}", world.cost());
        world.assert_equal();
    }
}

#[test]
fn restart_fetches_only_the_missed_renewals() {
    let mut nodes = populated(|_| false);
    for number in (0..PEERS).step_by(20) {
        start(&mut nodes[0], number);
        advance(&mut nodes, 20);
    }
    let world = World::quiet(nodes);
    assert_eq!(world.pull_as(PullKind::Handoff, 0, 1).unwrap().merged.kept, 3_000);
    assert!(world.cost().bytes < 3_000 * 45, "{:?}", world.cost());
    world.assert_equal();
}

#[test]
fn both_sides_of_a_partition_cost_in_proportion() {
    let mut nodes = populated(|_| false);
    for (turn, number) in (0..PEERS).step_by(19).enumerate() {
        start(&mut nodes[turn % 2], number);
        advance(&mut nodes, 20);
    }
    advance(&mut nodes, 9_000);
    let world = World::quiet(nodes);
    for (from, is_ahead) in [(0, true), (1, false)] {
        let pulled = world.pull(from, 1 - from).unwrap();
        assert_eq!((pulled.merged.changed, pulled.is_ahead), (1_579, is_ahead));
        assert!(world.cost().bytes < 2 * 1_579 * 130, "{:?}", world.cost());
    }
    world.assert_equal();
}

#[test]
fn renewals_in_flight_cause_no_scan() {
    let mut random = 0;
    let mut late = Vec::<Vec<u8>>::new();
    let world = World::new(populated(|_| false), 500, move |a, b| {
        for delta in late.drain(..) {
            b.merge_deltas(&delta, 0);
        }
        for _ in 0..20 {
            random = tidings_swarm::mix(random + 1);
            late.push(start(a, random as u32 % PEERS));
        }
    });
    for from in [0, 1] {
        assert_eq!(world.pull_as(PullKind::Regular { thorough: true }, from, 1 - from), Ok(PullReport::default()));
        assert_eq!(world.cost().scans, 0);
    }
}

#[test]
fn retransmitted_renewal_causes_no_scan() {
    // A sample takes three visits. The longest delay covers the lag that does not yet count as a backlog.
    for delay in [10, 13, 16, 19] {
        let mut nodes = populated(|_| false);
        let delta = start(&mut nodes[0], 1_000);
        let mut visits = 1..;
        let world = World::new(nodes, 500, move |_, b| {
            if visits.next() == Some(delay) {
                b.merge_deltas(&delta, 0);
            }
        });
        assert_eq!(world.pull_as(PullKind::Regular { thorough: true }, 0, 1), Ok(PullReport::default()));
        assert_eq!(world.cost().scans, 0, "delivered at visit {delay}");
    }
}

#[test]
fn regular_comparison_repairs_a_lasting_difference() {
    let world = World::quiet(populated(|number| number == 1_000));
    assert_eq!(world.pull_as(PullKind::Regular { thorough: true }, 0, 1).unwrap().merged.changed, 1);
    world.assert_equal();
}

#[test]
fn restored_copy_is_handed_off_without_a_scan() {
    let mut visits = 0;
    let mut late = None::<Vec<u8>>;
    // A renewal is in flight during each of the first samples.
    let world = World::new(populated(|_| false), 500, move |a, b| {
        if let Some(delta) = late.take() {
            b.merge_deltas(&delta, 0);
        }
        visits += 1;
        if visits < 12 {
            late = Some(start(a, visits * 1_000));
            a.merge_deltas(&start(b, visits * 1_000 + 1), 0);
        }
    });
    assert_eq!((world.pull_as(PullKind::Handoff, 0, 1), world.cost().scans), (Ok(PullReport::default()), 0));
    world.assert_equal();
}

#[test]
fn only_handoffs_cover_recent_and_expiring_records() {
    for (seconds, compared) in [(0, 0), (3, 0), (4, 1), (2_635, 1), (2_641, 0), (2_700, 0)] {
        let mut nodes = [5, 9].map(|uptime| Node::new(PartitionCount::new(1), uptime, WALL));
        start(&mut nodes[0], 1);
        advance(&mut nodes, seconds * 1_000);
        let world = World::quiet(nodes);
        assert_eq!(world.pull(0, 1).unwrap().merged.changed, compared, "after {seconds} s");
        world.pull_as(PullKind::Handoff, 0, 1).unwrap();
        world.assert_equal();
    }
}

#[test]
fn mutual_pulls_pass_on_the_flag_of_an_expiring_record() {
    // The shared records decide whether the first pull skips the window, reconciles it, or splits it first.
    for shared in [0, 20, 1_000] {
        let mut nodes = [5, 9].map(|uptime| Node::new(PartitionCount::new(1), uptime, WALL));
        // Each copy misses the other's completion. The counts are equal, so no record accompanies them.
        for (node, number) in nodes.iter_mut().zip([1, 2]) {
            node.announce(false, 0, number, Event::Started, false);
            node.announce(false, 0, number, Event::Completed, true);
        }
        advance(&mut nodes, 100_000);
        nodes[1].announce(false, 0, 1, Event::None, true);
        for number in 10..10 + shared {
            let delta = start(&mut nodes[0], number);
            nodes[1].merge_deltas(&delta, 0);
        }
        // The completions expire in 30 s.
        advance(&mut nodes, u64::from(TTL) * 1_000 - 130_000);
        let world = World::quiet(nodes);
        world.pull(0, 1).unwrap();
        world.pull(1, 0).unwrap();
        assert_eq!(world.pull(0, 1), Ok(PullReport::default()), "{shared} shared records");
        for node in world.nodes.each_ref().map(Mutex::lock) {
            assert!(node.contents(window(&node)).0[&(info_hash(0), peer(false, 1))].counted());
        }
    }
}

#[test]
fn corrupt_digest_is_rebuilt() {
    let mut nodes = populated(|_| false);
    digest::corrupt(&mut nodes[1].partitions, Partition(0), WALL + 60_000);
    let world = World::quiet(nodes);
    let pull = |from, to| world.pull(from, to).map(|report| PullReport { sketch_bytes: 0, ..report });
    assert_eq!(pull(1, 0), Ok(PullReport::default()), "the intact digest must stay");
    assert_eq!(pull(0, 1), Ok(PullReport { digest_rebuilt: true, ..PullReport::default() }));
    assert_eq!((world.pull(0, 1), world.cost().scans), (Ok(PullReport::default()), 0));
}

#[test]
fn backlog_defers_repairs_but_not_handoffs() {
    let world = World { backlogged: true, ..World::quiet(populated(|number| number > 50_000)) };
    assert_eq!((world.pull(0, 1), world.cost().scans), (Err(PullError::Backlogged), 0));
    world.pull_as(PullKind::Handoff, 0, 1).unwrap();
    world.assert_equal();
}

#[test]
fn repaired_count_does_not_count_a_delta_in_flight_twice() {
    let mut nodes = populated(|_| false);
    nodes[0].announce(false, 0, 3, Event::Completed, true);
    advance(&mut nodes, 9_000);
    let in_flight = nodes[0].announce(false, 0, 6, Event::Completed, true).unwrap();
    let world = World::quiet(nodes);
    world.pull(0, 1).unwrap();
    world.nodes[1].lock().merge_deltas(&in_flight, 0);
    assert_eq!(world.nodes[1].lock().counts(0).completed, 2);
}

#[test]
fn hint_that_reaches_the_source_during_a_repair_counts_once() {
    for arrival in 0..10 {
        let mut nodes = [5, 9].map(|uptime| Node::new(PartitionCount::new(1), uptime, WALL));
        let mut third = Node::new(PartitionCount::new(1), 5, WALL);
        let started = start(&mut third, 3);
        let hint = third.announce(false, 0, 3, Event::Completed, true).unwrap();
        for node in &mut nodes {
            node.merge_deltas(&started, 0);
        }
        // Enough records for the comparison to single out epochs.
        for delta in (10..1_000).map(|number| start(&mut third, number)) {
            for node in &mut nodes {
                node.merge_deltas(&delta, 0);
            }
        }
        advance(&mut nodes, 200_000);
        let delta = start(&mut nodes[0], 1);
        nodes[1].merge_deltas(&delta, 0);
        start(&mut nodes[0], 2);
        advance(&mut nodes, 9_000);

        let mut visits = 0..;
        let early = hint.clone();
        let world = World::new(nodes, 500, move |source, _| {
            if visits.next() == Some(arrival) {
                source.merge_deltas(&early, 209);
            }
        });
        world.pull(0, 1).unwrap();
        world.nodes[1].lock().merge_deltas(&hint, 209);
        assert_eq!(world.nodes[1].lock().counts(0).completed, 1, "hint arrived at visit {arrival}");
    }
}

#[test]
fn source_rejects_malformed_requests() {
    let world = World::quiet([5, 9].map(|uptime| Node::new(PartitionCount::new(1), uptime, WALL)));
    for request in [
        PullRequest::Digest(vec![Window::ALL; 2]),
        PullRequest::Digest(vec![Window { from: 0, to: 0 }; 10_000]),
        PullRequest::Fetch { selection: Selection::all(), cursor: vec![1].into() },
        PullRequest::Reconcile { selection: Selection::all(), salt: 0, sketch: Vec::new().into() },
    ] {
        assert_eq!(block_on(source::serve(&TestCopy(&world, 0), request)), Err(RejectReason::Malformed));
    }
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
    let mut number = 0u32;
    let mut late: Vec<Vec<u8>> = Vec::new();
    let world = World::new([full, joiner], 500, move |full, joiner| {
        for delta in late.drain(..) {
            joiner.merge_deltas(&delta, 1);
        }
        for node in [&mut *full, &mut *joiner] {
            node.advance(100);
        }
        for _ in 0..3 {
            number += 1;
            let event = [Event::Started, Event::Completed, Event::Stopped][number as usize % 3];
            late.extend(full.announce(
                false,
                number * 7 % 1_000,
                number * 13 % 12_000,
                event,
                number.is_multiple_of(2),
            ));
        }
    });
    world.pull_as(PullKind::Handoff, 0, 1).unwrap();
    let [a, b] = world.nodes.each_ref().map(Mutex::lock);
    // Exclude deltas that are still in flight.
    let window = Window { from: 0, to: a.now.wall_millis - 1_000 };
    let ours = a.contents(window).0;
    let theirs = b.contents(window).0;
    let missing = ours.iter().filter(|(key, stamp)| theirs.get(key) != Some(stamp)).count();
    assert_eq!(missing, 0);
}

#[test]
fn malformed_reply_aborts_pull() {
    /// Replaces the replies of a correct source.
    struct Faulty<'a>(TestCopy<'a>, fn(PullReply) -> PullReply);
    impl RemoteCopy for Faulty<'_> {
        async fn call(&self, request: PullRequest) -> Result<Response, PullError> {
            Ok(Response { reply: self.1(self.0.call(request).await?.reply), backlogged: false })
        }
    }
    fn chunk(reply: PullReply, records: &[u8], next: &[u8]) -> PullReply {
        match reply {
            PullReply::Chunk { .. } => {
                PullReply::Chunk { records: records.to_vec().into(), next: next.to_vec().into() }
            }
            other => other,
        }
    }
    let faults: [fn(PullReply) -> PullReply; 4] = [
        |_| PullReply::Digest { records: Vec::new(), completed: Default::default() },
        |_| PullReply::SketchTooSmall { estimate: 0 },
        |reply| chunk(reply, &[4], &[]),
        // The cursor never advances.
        |reply| chunk(reply, &[], &[6]),
    ];
    let world = World::quiet(populated(|_| true));
    for fault in faults {
        let result = block_on(pull(
            &Faulty(TestCopy(&world, 0), fault),
            &TestCopy(&world, 1),
            PullKind::Urgent { thorough: true },
            TTL,
        ));
        assert_eq!(result, Err(PullError::Malformed));
    }
}

#[test]
fn superset_is_reported_as_ahead() {
    let mut less = Node::new(PartitionCount::new(1), 5, WALL);
    let mut more = Node::new(PartitionCount::new(1), 9, WALL);
    for number in 0..500 {
        let delta = less.announce(false, number, number, Event::Started, false).unwrap();
        if number != 7 {
            more.merge_deltas(&delta, 0);
        }
    }
    // Models a node that crashed before sending these deltas and restored them from its snapshot.
    more.announce(false, 1_000, 1, Event::Started, false);
    more.announce(false, 3, 3, Event::Completed, true);
    for node in [&mut less, &mut more] {
        node.advance(5_000);
    }
    let world = World::quiet([less, more]);
    let pulled = world.pull(0, 1).unwrap();
    assert_eq!((pulled.is_ahead, pulled.merged.changed), (true, 1));
    let back = world.pull(1, 0).unwrap();
    assert_eq!((back.is_ahead, back.merged.changed), (false, 2));
    world.assert_equal();
}

#[test]
fn completion_during_transfer_counts_once() {
    let mut from = Node::new(PartitionCount::new(1), 5, WALL);
    let mut to = Node::new(PartitionCount::new(1), 60_000, WALL);
    for number in 0..1_000 {
        from.announce(false, 0, number, Event::Started, false);
    }
    let mut cursor = ScanCursor::START;
    let mut deltas = Vec::new();
    let mut number = 0;
    loop {
        let (batch, next) = from.chunk(cursor, 100);
        to.merge_chunk(&batch, 0);
        assert!(to.counts(0).completed <= from.counts(0).completed);
        let Some(next) = next else { break };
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
    for node in [&mut from, &mut to] {
        node.advance(5_000);
    }
    let world = World::quiet([from, to]);
    world.pull(0, 1).unwrap();
    let [from, to] = world.nodes.map(Mutex::into_inner);
    assert_eq!(to.counts(0), from.counts(0));
}
