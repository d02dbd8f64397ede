//! The router of node `a`, whose routes change while announces are on their way to other nodes.

use std::time::Duration;

use arc_swap::ArcSwap;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::mpsc;

use super::*;
use crate::net::outbox::Outbox;
use crate::partition::{AnnounceReplyTo, AnnounceRequest, DeltaQueue, Peer, Status};
use tidings_cluster::link::{self, Class, Links, Service, testing};
use tidings_cluster::rpc::announces::{self, Sent};
use tidings_cluster::rpc::{Refusal, Reply, Request};
use tidings_cluster::{Member, Members, NodeId, PartitionSet, Placement, RoutingTable, StableMembers};
use tidings_common::clock::SystemClock;
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::BatchTimes;
use tidings_protocol::{Announce, Event, Family, PeerAddr, Source};
use tidings_swarm::{KeyedHash, PartitionCount};

const PARTITIONS: PartitionCount = PartitionCount::new(1);
/// Only what never happens takes this long.
const LONG: Duration = Duration::from_secs(60);

/// An owner that takes messages and does nothing.
struct Idle;

impl Actor for Idle {
    type Msg = Message;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

/// An owner that lets `limit` requests be in flight, and never finishes any.
pub async fn idle_owner(limit: usize) -> OwnerHandle {
    OwnerHandle::new(Idle::spawn(None, Idle, ()).await.unwrap().0, Arc::new(Status::default()), limit)
}

/// Passes on where the replies to its requests go.
struct Kept(mpsc::UnboundedSender<link::ReplyTo>);

impl Service for Kept {
    fn handle(&self, _: &NodeId, _: Request, reply: link::ReplyTo) {
        self.0.send(reply).unwrap();
    }
}

/// Another node, and the requests that it has received.
async fn node(id: &str) -> (Arc<Links>, mpsc::UnboundedReceiver<link::ReplyTo>) {
    let (kept, requests) = mpsc::unbounded_channel();
    (testing::start(testing::config(id), Arc::new(Kept(kept))).await, requests)
}

/// The routes of `a` when these nodes are members, of which `holders` hold everything.
fn routes(links: Option<&Links>, members: &[&str], holders: &[&str]) -> Routes {
    let member = |id: &&str| Member {
        region: "eu".into(),
        held: if holders.contains(id) { PartitionSet::all(PARTITIONS) } else { PartitionSet::default() },
        ..Member::example(id)
    };
    let members = Members(members.iter().map(member).collect());
    let placement = Placement::compute(&StableMembers::default(), PARTITIONS, 1);
    let peer = |member: &Member| {
        let (link, clock) = (links?.link(&member.id)?, Arc::new(SystemClock::start()));
        Some(Peer { queue: DeltaQueue::new(link.clone(), 0, LONG, clock, Traces::off()), link })
    };
    let peers = members.0.iter().map(peer).collect();
    Routes::new(RoutingTable::build(&"a".into(), &members, &placement, PARTITIONS), peers)
}

fn router(routes: Routes) -> Router {
    let clock = Arc::new(SystemClock::start());
    let cluster = ClusterRouting {
        incarnation: 1,
        routes: Arc::new(ArcSwap::from_pointee(routes)),
        deadline: LONG,
        stale: StaleCache::new(0, LONG),
        emergency: Arc::new(Emergency::new(&Settings::default())),
        clock: clock.clone(),
        traces: Traces::off(),
        answers: Arc::new(Answers::new(clock.clone())),
        metrics: RouterMetrics::default(),
    };
    let owners = Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PARTITIONS));
    Router::new(owners, Some(Arc::new(cluster)), clock)
}

fn announce() -> Announce {
    let peer = PeerAddr::new([10, 0, 0, 1].into(), 80);
    Announce { info_hash: InfoHash([7; 20]), peer, event: Event::None, seeder: false, num_want: 50 }
}

/// Routes an announce by a snapshot, and sends it after the routes have been replaced.
fn send(router: &Router, meanwhile: Routes) {
    let snapshot = router.snapshot();
    let (announce, mut batch) = (announce(), RoutedBatch::default());
    let hash = router.owners.hash(&announce.info_hash);
    let request =
        AnnounceRequest { announce, hash, source: Source::Owner, reply_to: AnnounceReplyTo::Answered, trace: None };
    batch.push(request, &snapshot);
    router.cluster.as_ref().unwrap().routes.store(Arc::new(meanwhile));
    let times = BatchTimes { received: router.clock.uptime(), ..BatchTimes::default() };
    batch.dispatch(&snapshot, &Arc::new(Outbox::new(Vec::new().into())), times);
}

async fn next(requests: &mut mpsc::UnboundedReceiver<link::ReplyTo>) -> link::ReplyTo {
    timeout(LONG, requests.recv()).await.expect("the node is asked").unwrap()
}

#[tokio::test]
async fn an_announce_reaches_its_node_though_the_new_table_is_shorter() {
    let ((a, _), (c, mut requests)) = (node("a").await, node("c").await);
    testing::connect(&a, &[("c", &c)]).await;
    let router = router(routes(Some(&a), &["a", "b", "c"], &["c"]));
    send(&router, routes(Some(&a), &["a", "b"], &[]));
    next(&mut requests).await;
}

#[tokio::test]
async fn a_node_that_has_not_been_asked_is_not_skipped_because_its_place_in_the_table_has_changed() {
    let ((a, _), (b, mut of_b), (c, mut of_c)) = (node("a").await, node("b").await, node("c").await);
    testing::connect(&a, &[("b", &b), ("c", &c)]).await;
    let router = router(routes(Some(&a), &["a", "b", "c"], &["b", "c"]));
    send(&router, routes(Some(&a), &["a", "c"], &["c"]));
    // Refuses.
    drop(next(&mut of_b).await);
    next(&mut of_c).await;

    router.cluster.as_ref().unwrap().routes.store(Arc::new(routes(Some(&a), &["a", "b", "c"], &["b", "c"])));
    let scrape = {
        let router = router.clone();
        tokio::spawn(async move { router.scrape(Family::V4, &[InfoHash([7; 20])]).await })
    };
    let refused = next(&mut of_b).await;
    router.cluster.as_ref().unwrap().routes.store(Arc::new(routes(Some(&a), &["a", "c"], &["c"])));
    drop(refused);
    next(&mut of_c).await;
    scrape.abort();
}

#[tokio::test]
async fn requests_of_a_node_that_is_no_member_are_refused() {
    let router = router(routes(None, &["a", "b"], &["a"]));
    let a = testing::start(testing::config("a"), Arc::new(ClusterService::new(router))).await;
    // This service has no lists yet.
    for (name, refusal) in [("b", Refusal::Overloaded), ("c", Refusal::NotHeld)] {
        let (other, _) = node(name).await;
        testing::connect(&other, &[("a", &a)]).await;
        let reply = other.link(&"a".into()).unwrap().call(Class::Request, &Request::ListChanges, LONG).await;
        assert_eq!(reply, Err(refusal.into()), "{name}");
    }
}

#[tokio::test]
async fn each_announce_of_another_node_counts_as_shed_or_served() {
    let router = router(routes(None, &["a", "b"], &["a"]));
    let a = testing::start(testing::config("a"), Arc::new(ClusterService::new(router.clone()))).await;
    let (b, _) = node("b").await;
    testing::connect(&b, &[("a", &a)]).await;
    let mut packed = announces::begin(Sent { incarnation: 1, millis: 0 }, 3);
    (0..3).for_each(|_| announces::push_announce(&mut packed, &announce()));
    let request = Request::Announces(packed.into());
    let cluster = router.cluster.as_ref().unwrap();
    for (limit, shed, served) in [(0, 3, 0), (3, 3, 3)] {
        router.owners.set(OwnerIndex(0), &idle_owner(limit).await);
        let _: Result<Reply, _> = b.link(&"a".into()).unwrap().call(Class::Request, &request, LONG).await;
        assert_eq!((router.owners.shed.load(Relaxed), cluster.metrics.served.load(Relaxed)), (shed, served));
    }
}
