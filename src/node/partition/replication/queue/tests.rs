//! The queue for another node, over a real link.

mod memory_net;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use tokio::time::{Instant, sleep};

use super::*;
use crate::partition::record_codec::check;
use crate::partition::testing::info_hash;
use tidings_cluster::NodeId;
use tidings_cluster::link::net::{Net, SystemNet};
use tidings_cluster::link::{Links, PeerTarget, ReplyTo, Service, testing};
use tidings_common::clock::{Now, SystemClock};
use tidings_swarm::{HlcTime, Record, Role, Second, Stamp, V4};

/// Only what never happens takes this long.
const LONG: Duration = Duration::from_secs(60);

/// A node that gives every request the same reply.
struct Other(Reply);

impl Service for Other {
    fn handle(&self, _: &NodeId, _: Request, reply: ReplyTo) {
        reply.send(&self.0, true);
    }
}

/// Waits until something holds.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let all = tokio::time::timeout(LONG, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    all.await.unwrap_or_else(|_| panic!("waited for too long: {what}"));
}

/// A node that hangs.
#[derive(Default)]
struct Hung(Mutex<Vec<ReplyTo>>);

impl Service for Hung {
    fn handle(&self, _: &NodeId, _: Request, reply: ReplyTo) {
        self.0.lock().push(reply);
    }
}

async fn node(name: &str, reply: Reply) -> Arc<Links> {
    serving(name, Arc::new(Other(reply))).await
}

async fn serving(name: &str, service: Arc<dyn Service>) -> Arc<Links> {
    serving_in(Arc::new(SystemNet), name, service).await
}

async fn serving_in(net: Arc<dyn Net>, name: &str, service: Arc<dyn Service>) -> Arc<Links> {
    let (any, clock) = (([127, 0, 0, 1], 0).into(), Arc::new(SystemClock::start()));
    Links::start(any, testing::config(name), net, clock, service).await.unwrap()
}

/// The link from this node to another one that gives this reply, and what keeps both alive.
async fn linked(reply: Reply) -> (Arc<Link>, [Arc<Links>; 2]) {
    linked_to(node("eu-2", reply).await).await
}

async fn linked_to(other: Arc<Links>) -> (Arc<Link>, [Arc<Links>; 2]) {
    connected([node("eu-1", Reply::Done).await, other]).await
}

async fn connected(nodes: [Arc<Links>; 2]) -> (Arc<Link>, [Arc<Links>; 2]) {
    nodes[0].set_peers(&[PeerTarget { id: "eu-2".into(), incarnation: 1, addr: nodes[1].local_addr() }]);
    let link = nodes[0].link(&"eu-2".into()).unwrap();
    until("the link is up", || link.is_routable()).await;
    (link, nodes)
}

/// A link that never comes up, as nothing listens at its other end.
async fn unreachable() -> (Arc<Link>, Arc<Links>) {
    let links = node("eu-1", Reply::Done).await;
    let addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    links.set_peers(&[PeerTarget { id: "eu-2".into(), incarnation: 1, addr }]);
    (links.link(&"eu-2".into()).unwrap(), links)
}

fn queue(link: &Arc<Link>, limit: usize) -> Arc<DeltaQueue> {
    DeltaQueue::new(link.clone(), limit, LONG, Arc::new(SystemClock::start()), Traces::off())
}

/// A batch of one record.
fn batch() -> RecordBatch {
    let stamp = Stamp::new(HlcTime::from_millis(1), Role::Seeder, false);
    let mut batch = RecordBatch::default();
    batch.push_one::<V4>(&info_hash(1), &Record { stamp, seen: Second::new(0), key: [1; 6] }, Second::new(0));
    batch
}

/// An acknowledgement to wait for, and whether the other node had the changes when it came.
fn ack() -> (PendingAck, Arc<Mutex<Vec<bool>>>) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = calls.clone();
    (PendingAck::new(Box::new(move |replicated| noted.lock().push(replicated))), calls)
}

#[tokio::test]
async fn a_reply_that_leaves_without_its_replica_is_known_as_such() {
    for (reply, expected) in [(Reply::Done, true), (Reply::Refused(Refusal::Overloaded), false)] {
        let (link, _nodes) = linked(reply).await;
        let (queue, (ack, acknowledged)) = (queue(&link, 1 << 20), ack());
        queue.push(batch(), false, Duration::ZERO, Some(ack));
        until("the reply may leave", || !acknowledged.lock().is_empty()).await;
        assert_eq!(*acknowledged.lock(), [expected]);
    }
    let (down, _links) = unreachable().await;
    let (queue, (ack, acknowledged)) = (queue(&down, 1 << 20), ack());
    queue.push(batch(), false, Duration::ZERO, Some(ack));
    assert_eq!(*acknowledged.lock(), [false], "at once");
}

#[tokio::test]
async fn replies_do_not_wait_longer_when_many_batches_are_in_flight_to_a_node_that_hangs() {
    /// More are in flight when a busy owner sends a batch for every few announces.
    const WAITING: usize = 10;
    struct Later(AtomicU64);
    impl Clock for Later {
        fn now(&self) -> Now {
            Now { uptime: Duration::from_secs(self.0.load(Relaxed)), wall_millis: 0 }
        }
    }
    let (link, _nodes) = linked_to(serving("eu-2", Arc::<Hung>::default()).await).await;
    let clock = Arc::new(Later(AtomicU64::new(1)));
    // In flight they have a minute of real time.
    let queue = DeltaQueue::new(link.clone(), 1 << 20, Duration::from_secs(60), clock.clone(), Traces::off());
    let (acks, calls): (Vec<_>, Vec<_>) = (0..WINDOW + WAITING).map(|_| ack()).unzip();
    acks.into_iter().for_each(|ack| queue.push(batch(), false, Duration::from_secs(1), Some(ack)));
    let released = || calls.iter().map(|calls| calls.lock().len()).sum::<usize>();
    queue.pump();
    assert_eq!(released(), 0);
    clock.0.store(61, Relaxed);
    queue.pump();
    assert_eq!(released(), WAITING);
    assert!(calls.iter().flat_map(|calls| calls.lock().clone()).all(|replicated| !replicated));
}

/// A node 150 ms away, and how many records it was sent.
#[derive(Default)]
struct Distant(AtomicUsize);

impl Service for Distant {
    fn handle(&self, _: &NodeId, request: Request, reply: ReplyTo) {
        let Request::Deltas { pieces, .. } = request else { return };
        self.0.fetch_add(check(&pieces).unwrap(), Relaxed);
        tokio::spawn(async move {
            sleep(Duration::from_millis(150)).await;
            reply.send(&Reply::Done, true);
        });
    }
}

/// The clock of tokio, which is paused.
struct Paused(Instant);

impl Clock for Paused {
    fn now(&self) -> Now {
        Now { uptime: self.0.elapsed(), wall_millis: 0 }
    }
}

#[tokio::test(start_paused = true)]
async fn the_small_batches_of_many_owners_do_not_pile_up_for_a_distant_node() {
    /// Two for each of 16 cores.
    const OWNERS: usize = 32;
    let ([near, far], distant) = (memory_net::pair(), Arc::<Distant>::default());
    let nodes =
        [serving_in(near, "eu-1", Arc::new(Other(Reply::Done))).await, serving_in(far, "eu-2", distant.clone()).await];
    let (link, _nodes) = connected(nodes).await;
    let clock = Arc::new(Paused(Instant::now()));
    let queue = DeltaQueue::new(link, 1 << 20, Duration::from_secs(60), clock.clone(), Traces::off());
    for _ in 0..50 {
        (0..OWNERS).for_each(|_| queue.push(batch(), true, clock.uptime(), None));
        sleep(Duration::from_millis(100)).await;
        assert!(queue.status().lag < Duration::from_secs(1), "{:?}", queue.status());
    }
    until("all are acknowledged", || queue.is_empty()).await;
    assert_eq!((distant.0.load(Relaxed), queue.status().delivered), (50 * OWNERS, 50 * OWNERS as u64));
}

#[tokio::test]
async fn a_batch_that_the_other_node_can_never_read_is_dropped_and_makes_it_compare() {
    let (link, _nodes) = linked(Reply::Refused(Refusal::Malformed)).await;
    let queue = queue(&link, 1 << 20);
    let (ack, acknowledged) = ack();
    queue.push(batch(), false, Duration::ZERO, Some(ack));
    until("the refusal has come", || queue.status().dropped > 0).await;
    assert_eq!(queue.status(), QueueStatus { dropped: 1, ..QueueStatus::default() });
    assert!(queue.is_empty(), "it is not sent again");
    assert_eq!(*acknowledged.lock(), [false], "the reply to the client does not wait any more");
    assert!(queue.take_gap() && !queue.take_gap(), "one comparison");
}

#[tokio::test]
async fn what_was_dropped_for_one_incarnation_of_a_node_makes_the_next_one_compare() {
    let ((down, _links), (up, _nodes)) = (unreachable().await, linked(Reply::Done).await);
    let (before, after) = (queue(&down, 100), queue(&up, 1 << 20));
    (0..10).for_each(|_| before.push(batch(), true, Duration::ZERO, None));
    assert!(before.status().dropped > 0);
    before.move_to(&after);
    assert!(after.take_gap());
    assert!(!after.take_gap());
}

#[tokio::test]
async fn what_is_refused_after_the_node_has_restarted_makes_the_next_incarnation_compare() {
    let (link, _nodes) = linked(Reply::Refused(Refusal::Malformed)).await;
    let (before, after) = (queue(&link, 1 << 20), queue(&link, 1 << 20));
    // On this single thread the refusal cannot come before the test waits.
    before.push(batch(), false, Duration::ZERO, None);
    before.move_to(&after);
    until("the refusal has come", || before.status().dropped > 0).await;
    assert!(after.take_gap());
}

#[tokio::test]
async fn a_change_pushed_to_a_queue_that_was_replaced_is_not_lost() {
    let (down, _links) = unreachable().await;
    let (before, after) = (queue(&down, 1 << 20), queue(&down, 1 << 20));
    before.push(batch(), false, Duration::ZERO, None);
    before.move_to(&after);
    before.push(batch(), false, Duration::ZERO, None);
    assert_eq!((before.status().batches, after.status().batches), (0, 2));
}
