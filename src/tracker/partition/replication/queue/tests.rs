//! Delta queue tests over real links.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use tidings_cluster::link::net::{Net, SystemNet};
use tidings_cluster::link::{Dispatch, Links, RemoteNode, ReplyTo, Service, testing};
use tidings_cluster::{Member, Members, NodeId, PartitionSet, Placement, RoutingTable, StableMembers};
use tidings_common::clock::{Now, SystemClock};
use tidings_config::Ack;
use tidings_swarm::{HlcTime, PartitionCount, Record, Role, Second, Stamp, V4};
use tokio::time::{Instant, sleep};

use super::*;
use crate::partition::record_codec::check;
use crate::partition::replication::window::MIN_WINDOW;
use crate::partition::replication::{RemoteHandle, Replication, Routes};
use crate::partition::testing::info_hash;

/// Long enough never to expire in a passing test.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A node that gives every request the same reply.
struct FixedReply(Result<ReplicationReply, RejectReason>);

impl Service for FixedReply {
    type Request = ReplicationRequest;

    fn handle(&self, _: &NodeId, _: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        match &self.0 {
            Ok(message) => reply.send(message, true),
            Err(reason) => reply.reject(*reason),
        }
    }
}

/// Waits for a condition.
async fn until(what: &str, condition: impl Fn() -> bool) {
    let all = tokio::time::timeout(TEST_TIMEOUT, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    all.await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// A node that hangs.
#[derive(Default)]
struct Hung(Mutex<Vec<ReplyTo<ReplicationReply>>>);

impl Service for Hung {
    type Request = ReplicationRequest;

    fn handle(&self, _: &NodeId, _: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        self.0.lock().push(reply);
    }
}

async fn node(name: &str, reply: Result<ReplicationReply, RejectReason>) -> Arc<Links> {
    serving(name, Arc::new(FixedReply(reply))).await
}

async fn serving(name: &str, service: Arc<dyn Dispatch>) -> Arc<Links> {
    serving_in(Arc::new(SystemNet), name, service).await
}

async fn serving_in(net: Arc<dyn Net>, name: &str, service: Arc<dyn Dispatch>) -> Arc<Links> {
    let any = ([127, 0, 0, 1], 0).into();
    let clock = Arc::new(SystemClock::start());
    Links::start(any, testing::config(name), net, clock, service).await.unwrap()
}

/// Connects to a node that always sends `reply`. The returned `Links` keep both ends alive.
async fn linked(reply: Result<ReplicationReply, RejectReason>) -> (Arc<Link>, [Arc<Links>; 2]) {
    linked_to(node("eu-2", reply).await).await
}

async fn linked_to(other: Arc<Links>) -> (Arc<Link>, [Arc<Links>; 2]) {
    connected([node("eu-1", Ok(ReplicationReply::Done)).await, other]).await
}

async fn connected(nodes: [Arc<Links>; 2]) -> (Arc<Link>, [Arc<Links>; 2]) {
    nodes[0].set_remote_nodes(&[RemoteNode { id: "eu-2".into(), incarnation: 1, addr: nodes[1].local_addr() }]);
    let link = nodes[0].link(&"eu-2".into()).unwrap();
    until("the link is up", || testing::is_up(&link)).await;
    (link, nodes)
}

/// A link that never comes up, as nothing listens at its other end.
async fn unreachable() -> (Arc<Link>, Arc<Links>) {
    let links = node("eu-1", Ok(ReplicationReply::Done)).await;
    let addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    links.set_remote_nodes(&[RemoteNode { id: "eu-2".into(), incarnation: 1, addr }]);
    (links.link(&"eu-2".into()).unwrap(), links)
}

fn queue(link: &Arc<Link>, limit: usize) -> Arc<DeltaQueue> {
    DeltaQueue::new(link.clone(), limit, TEST_TIMEOUT, Arc::new(SystemClock::start()), Traces::off())
}

/// A batch of one record.
fn batch() -> RecordBatch {
    let stamp = Stamp::new(HlcTime::from_millis(1), Role::Seeder, false);
    let mut batch = RecordBatch::default();
    batch.push_one::<V4>(&info_hash(1), &Record { stamp, seen: Second::new(0), key: [1; 6] }, Second::new(0));
    batch
}

/// Returns a pending acknowledgement and the log of its callback arguments.
fn ack() -> (PendingAck, Arc<Mutex<Vec<bool>>>) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = calls.clone();
    (PendingAck::new(Box::new(move |confirmed| noted.lock().push(confirmed != ConfirmedBy::Nobody))), calls)
}

#[tokio::test]
async fn ack_reports_whether_batch_was_replicated() {
    for (reply, expected) in [(Ok(ReplicationReply::Done), true), (Err(RejectReason::Overloaded), false)] {
        let (link, _nodes) = linked(reply).await;
        let queue = queue(&link, 1 << 20);
        let (ack, acknowledged) = ack();
        queue.push(batch(), false, Uptime::ZERO, Some(ack));
        until("the ack completes", || !acknowledged.lock().is_empty()).await;
        assert_eq!(*acknowledged.lock(), [expected]);
    }
    let (down, _links) = unreachable().await;
    let queue = queue(&down, 1 << 20);
    let (ack, acknowledged) = ack();
    queue.push(batch(), false, Uptime::ZERO, Some(ack));
    assert_eq!(*acknowledged.lock(), [false], "the ack must fail immediately");
}

#[tokio::test]
async fn acks_time_out_behind_full_window() {
    /// Batches beyond the window, as when a busy owner flushes after every few announces.
    const WAITING: usize = 10;
    struct ManualClock(AtomicU64);
    impl Clock for ManualClock {
        fn now(&self) -> Now {
            Now { uptime: Uptime::from_secs(self.0.load(Relaxed)), wall_millis: 0 }
        }
    }
    let (link, _nodes) = linked_to(serving("eu-2", Arc::<Hung>::default()).await).await;
    let clock = Arc::new(ManualClock(AtomicU64::new(1)));
    // In-flight batches time out only after a minute of real time.
    let queue = DeltaQueue::new(link.clone(), 1 << 20, Duration::from_secs(60), clock.clone(), Traces::off());
    let (acks, calls): (Vec<_>, Vec<_>) = (0..MAX_IN_FLIGHT + WAITING).map(|_| ack()).unzip();
    for ack in acks {
        queue.push(batch(), false, Uptime::from_secs(1), Some(ack));
    }
    let released = || calls.iter().map(|calls| calls.lock().len()).sum::<usize>();
    queue.pump();
    assert_eq!(released(), 0);
    clock.0.store(61, Relaxed);
    queue.pump();
    assert_eq!(released(), WAITING);
    assert!(calls.iter().flat_map(|calls| calls.lock().clone()).all(|replicated| !replicated));
}

/// A node with a 150 ms round trip that counts received records.
#[derive(Default)]
struct Distant(AtomicUsize);

impl Service for Distant {
    type Request = ReplicationRequest;

    fn handle(&self, _: &NodeId, request: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        let ReplicationRequest::Deltas { records, .. } = request else { return };
        self.0.fetch_add(check(&records).unwrap(), Relaxed);
        tokio::spawn(async move {
            sleep(Duration::from_millis(150)).await;
            reply.send(&ReplicationReply::Done, true);
        });
    }
}

/// Adapter for tokio's paused clock.
struct Paused(Instant);

impl Clock for Paused {
    fn now(&self) -> Now {
        Now { uptime: Uptime::ZERO + self.0.elapsed(), wall_millis: 0 }
    }
}

#[tokio::test(start_paused = true)]
async fn coalescing_bounds_lag_to_distant_node() {
    /// Two for each of 16 cores.
    const OWNERS: usize = 32;
    let [near, far] = memory_net::pair();
    let distant = Arc::<Distant>::default();
    let nodes = [
        serving_in(near, "eu-1", Arc::new(FixedReply(Ok(ReplicationReply::Done)))).await,
        serving_in(far, "eu-2", distant.clone()).await,
    ];
    let (link, _nodes) = connected(nodes).await;
    let clock = Arc::new(Paused(Instant::now()));
    let queue = DeltaQueue::new(link, 1 << 20, Duration::from_secs(60), clock.clone(), Traces::off());
    for _ in 0..50 {
        for _ in 0..OWNERS {
            queue.push(batch(), true, clock.uptime(), None);
        }
        sleep(Duration::from_millis(100)).await;
        assert!(queue.status().lag < Duration::from_secs(1), "{:?}", queue.status());
    }
    until("all are acknowledged", || queue.is_empty()).await;
    assert_eq!((distant.0.load(Relaxed), queue.status().delivered), (50 * OWNERS, 50 * OWNERS as u64));
}

#[tokio::test]
async fn malformed_batch_is_dropped_and_flags_gap() {
    let (link, _nodes) = linked(Err(RejectReason::Malformed)).await;
    let queue = queue(&link, 1 << 20);
    let (ack, acknowledged) = ack();
    queue.push(batch(), false, Uptime::ZERO, Some(ack));
    until("the batch is rejected", || queue.status().dropped > 0).await;
    assert_eq!(queue.status(), QueueStatus { dropped: 1, ..QueueStatus::default() });
    assert!(queue.is_empty(), "the batch must not be retried");
    assert_eq!(*acknowledged.lock(), [false], "the client reply must be released");
    assert!(queue.take_gap() && !queue.take_gap(), "the gap must be reported once");
}

#[tokio::test]
async fn gap_moves_to_next_incarnation() {
    let (down, _links) = unreachable().await;
    let (up, _nodes) = linked(Ok(ReplicationReply::Done)).await;
    let before = queue(&down, 100);
    let after = queue(&up, 1 << 20);
    for _ in 0..10 {
        before.push(batch(), true, Uptime::ZERO, None);
    }
    assert!(before.status().dropped > 0);
    before.move_to(&after);
    assert!(after.take_gap());
    assert!(!after.take_gap());
}

#[tokio::test]
async fn late_rejection_flags_gap_on_successor() {
    let (link, _nodes) = linked(Err(RejectReason::Malformed)).await;
    let before = queue(&link, 1 << 20);
    let after = queue(&link, 1 << 20);
    // On a single-threaded runtime, the rejection cannot arrive before the test yields.
    before.push(batch(), false, Uptime::ZERO, None);
    before.move_to(&after);
    until("the batch is rejected", || before.status().dropped > 0).await;
    assert!(after.take_gap());
}

#[tokio::test]
async fn replaced_queue_forwards_to_successor() {
    let (down, _links) = unreachable().await;
    let before = queue(&down, 1 << 20);
    let after = queue(&down, 1 << 20);
    before.push(batch(), false, Uptime::ZERO, None);
    before.move_to(&after);
    before.push(batch(), false, Uptime::ZERO, None);
    assert_eq!((before.status().bytes, after.status().bytes), (0, 2 * batch().bytes().len()));
}

/// A batch with one change, made at `second`, for each of 200 peers.
fn changes(second: u64) -> RecordBatch {
    let stamp = Stamp::new(HlcTime::from_millis(second * 1_000), Role::Seeder, false);
    let mut batch = RecordBatch::default();
    for peer in 0..200 {
        batch.push_one::<V4>(&info_hash(1), &Record { stamp, seen: Second::new(0), key: [peer; 6] }, Second::new(0));
    }
    batch
}

/// Returns a queue for a node that acknowledges only when the test does.
async fn held(limit: usize) -> (Arc<DeltaQueue>, Arc<Hung>, [Arc<Links>; 2]) {
    let [near, far] = memory_net::pair();
    let hung = Arc::<Hung>::default();
    let nodes = [serving_in(near, "eu-1", hung.clone()).await, serving_in(far, "eu-2", hung.clone()).await];
    let (link, nodes) = connected(nodes).await;
    (DeltaQueue::new(link, limit, TEST_TIMEOUT, Arc::new(Paused(Instant::now())), Traces::off()), hung, nodes)
}

async fn push_every_second(queue: &Arc<DeltaQueue>, seconds: u64) {
    for second in 0..seconds {
        queue.push(changes(second), true, queue.clock.uptime(), None);
        sleep(Duration::from_secs(1)).await;
    }
}

async fn acknowledge_all(queue: &DeltaQueue, hung: &Hung) {
    until("the queue is empty", || {
        for reply in hung.0.lock().drain(..) {
            reply.send(&ReplicationReply::Done, true);
        }
        queue.is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn slow_node_gets_one_window_and_no_resend() {
    let (queue, hung, _nodes) = held(1 << 20).await;
    push_every_second(&queue, 60).await;
    assert_eq!(hung.0.lock().len(), MIN_WINDOW.div_ceil(changes(0).bytes().len()));
    assert_eq!((queue.status().resent, queue.status().lag.as_secs()), (0, 60));
    assert!(queue.link.is_routable() && queue.is_backlogged());
    acknowledge_all(&queue, &hung).await;
    assert_eq!((queue.status().delivered, queue.status().bytes), (60 * 200, 0));
}

#[tokio::test(start_paused = true)]
async fn undeliverable_hints_do_not_defer_repair() {
    let (link, _links) = unreachable().await;
    let queue = queue(&link, 1 << 20);
    let now = queue.clock.uptime();
    queue.push(batch(), false, now, None);
    let queue = DeltaQueue { clock: Arc::new(At(now + 2 * BACKLOG_LAG)), ..Arc::into_inner(queue).unwrap() };
    assert!(queue.status().lag > BACKLOG_LAG && !queue.is_backlogged());
}

/// A clock that stands still at an uptime.
struct At(Uptime);

impl Clock for At {
    fn now(&self) -> Now {
        Now { uptime: self.0, wall_millis: 0 }
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_keeps_latest_delta_of_each_peer() {
    let (queue, hung, _nodes) = held(1 << 20).await;
    push_every_second(&queue, 60).await;
    queue.tick();
    let queued: Vec<u8> = queue.state.lock().waiting.values().flat_map(|batch| batch.bytes.clone()).collect();
    assert_eq!(queued, changes(59).bytes());
    acknowledge_all(&queue, &hung).await;
    assert_eq!((queue.status().dropped, queue.status().bytes, queue.take_gap()), (0, 0, false));
}

#[tokio::test(start_paused = true)]
async fn overflow_drops_oldest_eighth_and_defers_repair() {
    let (queue, hung, _nodes) = held(64 * changes(0).bytes().len()).await;
    push_every_second(&queue, 65).await;
    let queued: Vec<_> = queue.state.lock().waiting.keys().map(|position| position.0.as_secs() as usize).collect();
    assert_eq!(queued, Vec::from_iter(hung.0.lock().len() + 9..65));
    assert_eq!((queue.status().dropped, queue.take_gap()), (9 * 200, false));
    acknowledge_all(&queue, &hung).await;
    assert!(queue.take_gap());
}

const HEDGE_DELAY: Duration = Duration::from_millis(10);
/// Ample time for a message to arrive, and far less than the [`HEDGE_DELAY`].
const MOMENT: Duration = Duration::from_millis(2);

/// A node that replies only when the test does.
#[derive(Default)]
struct Scripted(Mutex<Vec<(ReplicationRequest, ReplyTo<ReplicationReply>)>>);

impl Service for Scripted {
    type Request = ReplicationRequest;

    fn handle(&self, _: &NodeId, request: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        self.0.lock().push((request, reply));
    }
}

impl Scripted {
    /// Returns a link to a new node, and the node. The returned `Links` keep both ends alive.
    async fn start(name: &str) -> (Arc<Link>, Arc<Self>, [Arc<Links>; 2]) {
        let [near, far] = memory_net::pair();
        let node = Arc::<Self>::default();
        let ends = [serving_in(near, "eu-1", node.clone()).await, serving_in(far, name, node.clone()).await];
        ends[0].set_remote_nodes(&[RemoteNode { id: name.into(), incarnation: 1, addr: ends[1].local_addr() }]);
        let link = ends[0].link(&name.into()).unwrap();
        until("the link is up", || testing::is_up(&link)).await;
        link.set_hedge_delay(HEDGE_DELAY);
        (link, node, ends)
    }

    fn requests(&self) -> Vec<ReplicationRequest> {
        self.0.lock().iter().map(|(request, _)| request.clone()).collect()
    }

    async fn answer_all(&self, answer: Result<(), RejectReason>) {
        for (_, reply) in self.0.lock().drain(..) {
            match answer {
                Ok(()) => reply.send(&ReplicationReply::Done, true),
                Err(reason) => reply.reject(reason),
            }
        }
        sleep(MOMENT).await;
    }
}

/// One batch that clients wait for, on its way to the replica eu-2 or the stand-in eu-3.
struct Handoff {
    queue: Arc<DeltaQueue>,
    replica: Arc<Scripted>,
    stand_in: Arc<Scripted>,
    confirmed: Arc<Mutex<Option<ConfirmedBy>>>,
    _ends: [[Arc<Links>; 2]; 2],
}

impl Handoff {
    async fn start(order: fn(Arc<Link>) -> StandIn) -> Self {
        let (to_replica, replica, replica_ends) = Scripted::start("eu-2").await;
        let (to_stand_in, stand_in, stand_in_ends) = Scripted::start("eu-3").await;
        let queue = DeltaQueue::new(to_replica, 1 << 20, TEST_TIMEOUT, Arc::new(Paused(Instant::now())), Traces::off());
        let confirmed = Arc::new(Mutex::new(None));
        let noted = confirmed.clone();
        let ack = PendingAck::new(Box::new(move |confirmed| *noted.lock() = Some(confirmed)));
        queue.push_with_stand_in(batch(), Uptime::ZERO, ack, &order(to_stand_in));
        sleep(MOMENT).await;
        Self { queue, replica, stand_in, confirmed, _ends: [replica_ends, stand_in_ends] }
    }

    fn confirmed(&self) -> Option<ConfirmedBy> {
        self.confirmed.lock().clone()
    }
}

fn hint() -> ReplicationRequest {
    ReplicationRequest::Hint { target: "eu-2".into(), records: batch().into_bytes().into() }
}

#[tokio::test(start_paused = true)]
async fn prompt_replica_needs_no_hint() {
    let handoff = Handoff::start(StandIn::Second).await;
    handoff.replica.answer_all(Ok(())).await;
    sleep(10 * HEDGE_DELAY).await;
    assert_eq!(handoff.confirmed(), Some(ConfirmedBy::Replica));
    assert!(handoff.stand_in.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn stand_in_confirms_an_overdue_batch() {
    let handoff = Handoff::start(StandIn::Second).await;
    sleep(3 * HEDGE_DELAY).await;
    assert_eq!(handoff.stand_in.requests(), [hint()]);
    assert_eq!(handoff.confirmed(), None);
    handoff.stand_in.answer_all(Ok(())).await;
    assert_eq!(handoff.confirmed(), Some(ConfirmedBy::StandIn("eu-3".into())));
}

#[tokio::test(start_paused = true)]
async fn batch_is_unreplicated_only_when_both_have_failed() {
    let handoff = Handoff::start(StandIn::Second).await;
    handoff.replica.answer_all(Err(RejectReason::Overloaded)).await;
    assert_eq!(handoff.stand_in.requests(), [hint()]);
    assert_eq!(handoff.confirmed(), None);
    handoff.stand_in.answer_all(Err(RejectReason::Overloaded)).await;
    assert_eq!(handoff.confirmed(), Some(ConfirmedBy::Nobody));
}

#[tokio::test]
async fn stand_in_confirms_a_batch_whose_replica_has_become_unreachable() {
    let (down, _down_end) = unreachable().await;
    let (stand_in, _stand_in_ends) = linked(Ok(ReplicationReply::Done)).await;
    let (ack, acknowledged) = ack();
    queue(&down, 1 << 20).push_with_stand_in(batch(), Uptime::ZERO, ack, &StandIn::Second(stand_in));
    until("the ack completes", || !acknowledged.lock().is_empty()).await;
    assert_eq!(*acknowledged.lock(), [true]);
}

#[tokio::test(start_paused = true)]
async fn healthier_stand_in_is_asked_at_once_and_spares_the_breaker() {
    let handoff = Handoff::start(StandIn::First).await;
    assert_eq!(handoff.stand_in.requests(), [hint()]);
    handoff.stand_in.answer_all(Ok(())).await;
    assert_eq!(handoff.confirmed(), Some(ConfirmedBy::StandIn("eu-3".into())));
    sleep(TEST_TIMEOUT + Duration::from_secs(1)).await;
    assert_eq!(handoff.replica.requests().len(), 1);
    assert_eq!(handoff.queue.status().resent, 0);
}

#[tokio::test(start_paused = true)]
async fn clients_wait_for_the_replica_if_the_hint_is_rejected() {
    let handoff = Handoff::start(StandIn::First).await;
    handoff.stand_in.answer_all(Err(RejectReason::Overloaded)).await;
    assert_eq!(handoff.confirmed(), None);
    handoff.replica.answer_all(Ok(())).await;
    assert_eq!(handoff.confirmed(), Some(ConfirmedBy::Replica));
}

#[tokio::test(start_paused = true)]
async fn stand_in_delivers_valid_hints_that_fit_for_relaying() {
    let (link, replica, _ends) = Scripted::start("eu-2").await;
    let records = batch().into_bytes();
    let limit = 2 * records.len();
    let queue = DeltaQueue::new(link, limit, TEST_TIMEOUT, Arc::new(Paused(Instant::now())), Traces::off());
    assert_eq!(queue.hold_hint(records[..10].to_vec()), Err(RejectReason::Malformed));
    assert_eq!(queue.hold_hint(records.clone()), Ok(()));
    assert_eq!(queue.hold_hint(records.clone()), Err(RejectReason::Overloaded));
    sleep(MOMENT).await;
    assert_eq!(replica.requests(), [ReplicationRequest::Deltas { forward: true, waited: 0, records: records.into() }]);
    queue.push(batch(), false, Uptime::ZERO, None);
    assert_eq!(queue.status().dropped, 0, "the stand-in's own delta fits too");
}

#[tokio::test]
async fn clients_wait_for_the_healthiest_replica_or_one_with_a_stand_in() {
    const PARTITIONS: PartitionCount = PartitionCount::new(1);
    let (prompt, _prompt_ends) = linked(Ok(ReplicationReply::Done)).await;
    let (suspected, _suspected_ends) = linked(Ok(ReplicationReply::Done)).await;
    let (down, _down_end) = unreachable().await;
    suspected.set_suspected(true);
    let holder = |id: &str| Member { held: PartitionSet::all(PARTITIONS), ..Member::example(id) };
    let gateway = |id: &str| Member { weight: 0, held: PartitionSet::default(), ..Member::example(id) };
    let awaited = |to_second: &Arc<Link>, third: Member, to_third: &Arc<Link>| {
        let members = Members(vec![holder("eu-1"), holder("eu-2"), third]);
        let placement = Placement::compute(&StableMembers::default(), PARTITIONS, 3);
        let table = RoutingTable::build(&"eu-1".into(), &members, &placement, PARTITIONS);
        let remote = |link: &Arc<Link>| Some(RemoteHandle { link: link.clone(), queue: queue(link, 1 << 20) });
        let routes = Routes::new(table, vec![None, remote(to_second), remote(to_third)]);
        let replication = Replication::new(Arc::new(ArcSwap::from_pointee(routes)), PARTITIONS, Ack::Replica);
        replication.replica_to_wait_for(0).map(|node| members.0[node.index()].id.to_string())
    };
    assert_eq!(awaited(&prompt, holder("eu-3"), &prompt).as_deref(), Some("eu-2"));
    assert_eq!(awaited(&suspected, holder("eu-3"), &prompt).as_deref(), Some("eu-3"));
    assert_eq!(awaited(&suspected, gateway("eu-3"), &down).as_deref(), Some("eu-2"));
    assert_eq!(awaited(&down, gateway("eu-3"), &prompt).as_deref(), Some("eu-2"));
    assert_eq!(awaited(&down, gateway("eu-3"), &down), None);
    assert_eq!(awaited(&down, gateway("us-1"), &prompt), None);
}
