//! An owner as the rest of the node sees it, under a clock that the tests move.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ractor::Actor;
use tokio::sync::oneshot;

use super::*;
use crate::access::Emergency;
use crate::net::outbox::Outbox;
use crate::partition::testing::{TTL, WALL, info_hash};
use tidings_common::clock::{Clock, Now};
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::{BatchTimes, Traces};
use tidings_protocol::{Announce, Event, PeerAddr, Source};
use tidings_swarm::{AddressFamily, KeyedHash, PartitionCount, Quota, V4};

const PARTITIONS: PartitionCount = PartitionCount::new(4);

#[derive(Default)]
struct TestClock {
    uptime_millis: AtomicU64,
    /// Milliseconds by which the wall clock was set back.
    set_back: AtomicU64,
}

impl Clock for TestClock {
    fn now(&self) -> Now {
        let uptime = self.uptime_millis.load(Relaxed);
        let wall_millis = WALL + uptime - self.set_back.load(Relaxed);
        Now { uptime: Duration::from_millis(uptime), wall_millis }
    }
}

struct TestOwner {
    handle: OwnerHandle,
    status: Arc<Status>,
    hash: KeyedHash,
    clock: Arc<TestClock>,
}

impl TestOwner {
    /// An owner that lets `limit` requests be in flight.
    async fn start(limit: usize) -> Self {
        let clock = Arc::new(TestClock::default());
        let hash = KeyedHash::new(&[1; 16]);
        let mut settings = Settings::default();
        settings.announce.peer_ttl = TTL;
        let common = Arc::new(Common {
            hash,
            partitions: PARTITIONS,
            emergency: Arc::new(Emergency::new(&settings)),
            replicate: settings.cluster.replicate,
            quota: Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX)),
            clock: clock.clone(),
            replication: None,
            traces: Traces::off(),
            answers: Arc::new(Answers::new(clock.clone())),
        });
        let status = Arc::new(Status::default());
        let outbox = Arc::new(Outbox::new(Vec::new().into()));
        let arguments = Arguments { common, outbox, status: status.clone(), seed: 1 };
        let (actor, _) = Owner::spawn(None, Owner, arguments).await.unwrap();
        Self { handle: OwnerHandle::new(actor, status.clone(), limit), status, hash, clock }
    }

    fn pass(&self, seconds: u64) {
        self.clock.uptime_millis.fetch_add(seconds * 1_000, Relaxed);
    }

    /// Announces a peer, and returns the number of leechers and the addresses of the peers that it is sent.
    async fn announce(&self, number: u32, event: Event) -> (u32, Vec<PeerAddr>) {
        let (info_hash, peer) = (info_hash(1), PeerAddr::new((0x0a00_0000 + number).to_be_bytes().into(), 80));
        let announce = Announce { info_hash, peer, event, seeder: false, num_want: 50 };
        let (reply, answer) = oneshot::channel();
        let (hash, reply_to) = (self.hash.info_hash(&info_hash), AnnounceReplyTo::Http(reply));
        let request = AnnounceRequest { announce, hash, source: Source::Owner, reply_to, trace: None };
        let batch =
            AnnounceBatch { requests: vec![request], times: BatchTimes::default(), until: Duration::MAX, peer: None };
        self.handle.send(Message::Announces(batch)).unwrap();
        let (reply, _) = answer.await.unwrap();
        let peers = reply.peers.compact.chunks(6).map(|key| V4::peer(key.try_into().unwrap()));
        (reply.counts.leechers, peers.collect())
    }

    /// Lets the owner work on everything that it was sent, and returns how many records it holds.
    async fn records(&self) -> usize {
        let (reply, answer) = oneshot::channel();
        let visit = Message::Visit(Box::new(move |partitions, _| _ = reply.send(partitions.v4.totals().leechers)));
        self.handle.send_beyond_limit(visit).unwrap();
        answer.await.unwrap()
    }
}

#[tokio::test]
async fn an_owner_at_its_limit_removes_expired_peers_all_the_same() {
    let mut owner = TestOwner::start(16).await;
    for number in 0..10 {
        owner.announce(number, Event::None).await;
    }
    owner.pass(u64::from(TTL) + 1);
    // Whatever is sent now finds it at its limit.
    owner.handle = OwnerHandle::new(owner.handle.actor().clone(), owner.status.clone(), 0);
    assert_eq!(owner.handle.send(Message::Tick), Err(Overloaded));
    owner.handle.tick();
    assert_eq!(owner.records().await, 0);
}

#[tokio::test]
async fn ticks_that_are_late_make_up_for_those_that_are_missing() {
    let owner = TestOwner::start(16).await;
    for number in 0..10_000 {
        owner.announce(number, Event::None).await;
    }
    owner.pass(u64::from(TTL) + 1);
    for _ in 0..=61 {
        owner.pass(1);
        owner.handle.tick();
        owner.records().await;
    }
    assert_eq!(owner.records().await, 0, "after a minute with one tick a second");
}

#[tokio::test]
async fn ticks_do_not_pile_up_behind_an_owner_that_does_not_come_to_them() {
    let owner = TestOwner::start(16).await;
    // On this test's single thread the owner runs only while the test waits.
    (0..1_000).for_each(|_| owner.handle.tick());
    assert_eq!(owner.status.in_flight.load(Relaxed), 1);
    owner.records().await;
    assert_eq!(owner.status.in_flight.load(Relaxed), 0);
    owner.handle.tick();
    assert_eq!(owner.status.in_flight.load(Relaxed), 1);
}

/// The seconds after which the ages of records repeat.
const WRAP: u64 = 1 << 16;

#[tokio::test]
async fn a_node_that_was_paused_until_ages_repeat_returns_no_old_peer() {
    for peers in [1, 2, 20, 200] {
        for extra in [0, 1, 600, u64::from(TTL)] {
            let owner = TestOwner::start(16).await;
            for number in 0..peers {
                owner.announce(number, Event::None).await;
            }
            owner.pass(WRAP + extra);
            assert_eq!(owner.announce(1_000, Event::None).await, (1, vec![]), "{peers} peers, {extra} s");
            assert_eq!(owner.announce(1_001, Event::None).await.0, 2, "it goes on as usual");
        }
    }
}

#[tokio::test]
async fn a_node_that_is_paused_repeatedly_returns_no_old_peer() {
    let owner = TestOwner::start(16).await;
    for number in 0..2_000 {
        owner.announce(number, Event::None).await;
    }
    // It gets a single tick after each part, which is far from a pass over all records.
    for part in [WRAP / 3, WRAP / 3, WRAP / 3 + 10] {
        owner.pass(part);
        owner.handle.tick();
    }
    assert_eq!(owner.announce(10_000, Event::None).await, (1, vec![]));
}

#[tokio::test]
async fn a_node_that_runs_forgets_no_peer_that_announces_itself() {
    let owner = TestOwner::start(16).await;
    owner.announce(0, Event::None).await;
    for round in 0..2 * WRAP / 600 {
        owner.pass(600);
        owner.handle.tick();
        assert_eq!(owner.announce(1, Event::None).await.0, 2, "round {round}");
        owner.announce(0, Event::None).await;
    }
}

#[tokio::test]
async fn a_wall_clock_that_is_set_back_loses_no_peer_and_no_stop() {
    let owner = TestOwner::start(16).await;
    owner.announce(0, Event::None).await;
    owner.announce(1, Event::None).await;
    owner.clock.set_back.store(24 * 3_600_000, Relaxed);
    owner.pass(60);
    owner.handle.tick();
    assert_eq!(owner.announce(2, Event::None).await.0, 3);
    // The stop is newer, although the wall clock shows yesterday.
    assert_eq!(owner.announce(0, Event::Stopped).await.0, 2);
    assert_eq!(owner.announce(1, Event::None).await.1.len(), 1);
    owner.pass(u64::from(TTL) + 1);
    assert_eq!(owner.announce(3, Event::None).await, (1, vec![]), "lifetimes do not depend on the wall clock");
}
