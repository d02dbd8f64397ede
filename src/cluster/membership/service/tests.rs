//! Whole nodes. Fractions of a second decide whether one counts as dead, so most tests run in memory, with a paused clock. Those
//! about keys, wall clocks and pauses run over real UDP on the loopback.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{ChannelTransport, RecvOutcome, SendOutcome, Socket, TransportExt};
use tokio::time::{Instant, sleep};

use super::*;
use crate::gossip::SealedTransport;
use crate::gossip::keyring::KeyRing;
use crate::membership::advertised::Me;
use crate::membership::member::NodeId;
use tidings_common::clock::{Now, SystemClock};
use tidings_swarm::Partition;

mod forged;

type Keys = Arc<ArcSwap<KeyRing>>;

/// In seconds of real time: only what never happens takes this long.
const LONG: u64 = 60;

fn keys(key: u8) -> Keys {
    Arc::new(ArcSwap::from_pointee(KeyRing::single([key; 32])))
}

fn sealed(keys: &Keys) -> SealedTransport {
    SealedTransport::new("test", "n".into(), Some(keys.clone()), Arc::new(SystemClock::start()))
}

/// A network without sockets, as a paused clock would run ahead of them.
fn memory() -> ChannelTransport {
    ChannelTransport::with_mtu(65_507)
}

fn free_addr() -> SocketAddr {
    UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

/// How a node is set up; the seed is another node's gossip address.
fn config(id: &str, seed: Option<SocketAddr>, interval: u64) -> MembershipConfig {
    static INCARNATION: AtomicU64 = AtomicU64::new(1_700_000_000_000);
    let me = Me {
        id: id.into(),
        region: "eu".into(),
        incarnation: INCARNATION.fetch_add(1, Ordering::Relaxed),
        link: ([127, 0, 0, 1], 7072).into(),
        weight: 1,
        replicate: Default::default(),
        partitions: 256,
        replicas: 2,
        peer_ttl: 2400,
        secret: 1,
        versions: [1, 1],
    };
    let addr = free_addr();
    MembershipConfig {
        cluster: "test".into(),
        me,
        listen: addr,
        advertise: addr,
        seeds: seed.iter().map(SocketAddr::to_string).collect(),
        gossip_interval: Duration::from_millis(interval),
        clocks: Arc::default(),
    }
}

async fn start(config: &MembershipConfig, transport: impl Transport) -> Membership {
    start_with(config, Arc::new(transport)).await
}

async fn start_with(config: &MembershipConfig, transport: Arc<dyn Transport>) -> Membership {
    Membership::start(config.clone(), transport, Arc::new(SystemClock::start())).await.unwrap()
}

/// The names of the nodes that a node sees as alive.
fn alive(node: &Membership) -> Vec<String> {
    node.members().borrow().0.iter().filter(|member| member.alive).map(|member| member.id.to_string()).collect()
}

async fn until(seconds: u64, what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(seconds);
    while !holds() {
        assert!(Instant::now() < end, "not within {seconds} s: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn six_nodes_meet_and_a_crash_is_detected_while_a_lossy_node_stays_alive() {
    let (network, first) = (memory(), config("n1", None, 500));
    let mut nodes = vec![start(&first, network.clone()).await];
    assert_eq!(alive(&nodes[0]), ["n1"], "the first value is this node");
    for id in ["n2", "n3", "n4", "n5"] {
        nodes.push(start(&config(id, Some(first.advertise), 500), network.clone()).await);
    }
    let bad_line: Arc<dyn Transport> = Arc::from(network.drop_message(0.2));
    nodes.push(start_with(&config("n6", Some(first.advertise), 500), bad_line).await);
    until(5, "all alive", || nodes.iter().all(|node| alive(node).len() == 6)).await;

    let held: PartitionSet = [0, 1, 2, 255].into_iter().map(Partition).collect();
    nodes[1].set_held(held.clone());
    nodes[5].set_leaving();
    let known = |node: &Membership| {
        let members = node.members().borrow().clone();
        let (n2, n6) = (members.get(&"n2".into()).unwrap(), members.get(&"n6".into()).unwrap());
        n2.held == held && !n2.leaving && n6.leaving
    };
    until(5, "what is held and who leaves is known", || nodes.iter().all(known)).await;

    drop(nodes.remove(2));
    let (crashed, lossy): (NodeId, NodeId) = ("n3".into(), "n6".into());
    until(10, "the crash is noticed", || {
        nodes.iter().all(|node| {
            let members = node.members().borrow().clone();
            assert!(members.get(&lossy).unwrap().alive);
            !members.get(&crashed).expect("dead nodes stay listed").alive
        })
    })
    .await;
    let status = nodes[0].status();
    assert_eq!((status.live, status.dead, status.gossip_restarts, status.ignored), (5, 1, 0, 0));
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_living_seed_of_many_is_found_at_once() {
    let (network, first) = (memory(), config("n1", None, 500));
    let first_node = start(&first, network.clone()).await;
    let mut second = config("n2", None, 500);
    // No node has these addresses.
    second.seeds = (1..=40).map(|host| format!("10.0.0.{host}:7071")).collect();
    second.seeds.push(first.advertise.to_string());
    let second_node = start(&second, network).await;
    until(3, "they meet", || alive(&first_node).len() == 2 && alive(&second_node).len() == 2).await;
}

#[tokio::test]
async fn a_node_with_a_foreign_key_sees_only_itself() {
    let (keys_of_all, first) = (keys(1), config("a", None, 100));
    let transport = Arc::new(sealed(&keys_of_all));
    let second = config("b", Some(first.advertise), 100);
    let foreign = config("x", Some(first.advertise), 100);
    let nodes = [
        start_with(&first, transport.clone()).await,
        start(&second, sealed(&keys_of_all)).await,
        start(&foreign, sealed(&keys(2))).await,
    ];
    until(LONG, "two meet", || alive(&nodes[0]).len() == 2 && alive(&nodes[1]).len() == 2).await;
    until(LONG, "the third is refused", || transport.counts().bad_key_or_cluster >= 10).await;
    let known = |node: &Membership| -> Vec<String> {
        let members = node.members().borrow().clone();
        members.0.iter().map(|member| member.id.to_string()).collect()
    };
    assert_eq!(nodes.each_ref().map(known), [vec!["a", "b"], vec!["a", "b"], vec!["x"]]);
}

#[tokio::test]
async fn keys_are_rotated_without_a_refused_datagram() {
    let rings = [keys(1), keys(1)];
    let transports = rings.each_ref().map(|ring| Arc::new(sealed(ring)));
    let first = config("a", None, 100);
    let second = config("b", Some(first.advertise), 100);
    let nodes = [start_with(&first, transports[0].clone()).await, start_with(&second, transports[1].clone()).await];
    until(LONG, "all alive", || nodes.iter().all(|node| alive(node).len() == 2)).await;
    for step in [&[1, 2][..], &[2, 1], &[2]] {
        for ring in &rings {
            let text: Vec<_> = step.iter().map(|key| hex::encode([*key; 32])).collect();
            ring.store(Arc::new(KeyRing::parse(text.join("\n").as_bytes(), "keys".as_ref()).unwrap()));
            // As many as arrive while a node that is silent comes to count as dead.
            let before = transports.each_ref().map(|transport| transport.counts().opened);
            let more = || transports.iter().zip(before).all(|(it, before)| it.counts().opened > before + 20);
            until(LONG, "gossip goes on", more).await;
            let refused = transports.each_ref().map(|transport| transport.counts().bad_key_or_cluster);
            assert_eq!(refused, [0, 0], "{step:?}");
        }
    }
    until(LONG, "all alive", || nodes.iter().all(|node| alive(node).len() == 2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_node_of_the_same_name_must_stop_and_the_first_need_not() {
    let (network, first) = (memory(), config("a", None, 100));
    let old = start(&first, network.clone()).await;
    let other = start(&config("b", Some(first.advertise), 100), network.clone()).await;
    let young = start(&config("a", Some(first.advertise), 100), network).await;
    until(10, "the conflict", || young.conflict().borrow().is_some()).await;
    let expected = Conflict::DuplicateId { id: "a".into(), other: first.advertise, newcomer: true };
    assert_eq!(*young.conflict().borrow(), Some(expected));
    assert_eq!(*old.conflict().borrow(), None);
    drop(young);
    let back =
        || other.members().borrow().get(&"a".into()).is_some_and(|a| a.alive && a.incarnation == first.me.incarnation);
    until(5, "the first is the one that counts again", back).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_at_another_address_is_no_conflict() {
    let (network, seed) = (memory(), config("b", None, 100));
    let other = start(&seed, network.clone()).await;
    let before = start(&config("a", Some(seed.advertise), 100), network.clone()).await;
    until(5, "both alive", || alive(&other).len() == 2).await;
    drop(before);
    let again = config("a", Some(seed.advertise), 100);
    let after = start(&again, network).await;
    let end = Instant::now() + Duration::from_secs(6);
    while Instant::now() < end {
        assert_eq!(*after.conflict().borrow(), None);
        sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(other.members().borrow().get(&"a".into()).unwrap().incarnation, again.me.incarnation);
}

#[tokio::test]
async fn after_a_pause_of_the_process_no_node_is_marked_down() {
    let keys = keys(1);
    let first = config("a", None, 100);
    let mut nodes = vec![start(&first, sealed(&keys)).await];
    for id in ["b", "c", "d"] {
        nodes.push(start(&config(id, Some(first.advertise), 100), sealed(&keys)).await);
    }
    until(LONG, "all alive", || nodes.iter().all(|node| alive(node).len() == 4)).await;
    // This thread runs all of them.
    std::thread::sleep(Duration::from_secs(2));
    let end = Instant::now() + Duration::from_secs(1);
    while Instant::now() < end {
        assert!(nodes.iter().all(|node| alive(node).len() == 4));
        sleep(Duration::from_millis(5)).await;
    }
    assert!(nodes.iter().all(|node| node.status().pauses >= 1));
}

/// A transport whose sockets break on demand.
struct Fragile<T> {
    transport: T,
    broken: Arc<AtomicBool>,
}

struct FragileSocket {
    socket: Box<dyn Socket>,
    broken: Arc<AtomicBool>,
}

#[async_trait]
impl<T: Transport> Transport for Fragile<T> {
    async fn open(&self, listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.transport.open(listen).await?;
        Ok(Box::new(FragileSocket { socket, broken: self.broken.clone() }))
    }
}

#[async_trait]
impl Socket for FragileSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.socket.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        self.socket.send(to, envelope).await
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        let broken = async {
            while !self.broken.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            () = broken => anyhow::bail!("the socket broke"),
            received = self.socket.recv() => received,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failing_gossip_is_restarted_and_never_given_up() {
    let (network, first) = (memory(), config("a", None, 100));
    let broken = Arc::new(AtomicBool::new(false));
    let fragile = start(&first, Fragile { transport: network.clone(), broken: broken.clone() }).await;
    let other = start(&config("b", Some(first.advertise), 100), network).await;
    until(5, "both meet", || alive(&fragile).len() == 2 && alive(&other).len() == 2).await;

    broken.store(true, Ordering::Relaxed);
    until(5, "the failure is noticed", || fragile.status().gossip_restarts == 1).await;
    broken.store(false, Ordering::Relaxed);
    // While there is no gossip.
    let held = (0..7).map(Partition).collect::<PartitionSet>();
    fragile.set_held(held.clone());
    let a = NodeId::from("a");
    until(5, "the other node hears of it", || {
        assert_eq!(alive(&fragile), ["a", "b"], "no node is forgotten in between");
        other.members().borrow().get(&a).is_some_and(|a| a.alive && a.held == held)
    })
    .await;
    assert_eq!(other.members().borrow().get(&a).unwrap().incarnation, first.me.incarnation);
    assert_eq!(*fragile.conflict().borrow(), None);

    broken.store(true, Ordering::Relaxed);
    until(10, "it is reported", || fragile.conflict().borrow().is_some()).await;
    let conflict = fragile.conflict().borrow().clone().unwrap();
    assert_eq!(conflict, Conflict::Gossip { restarts: 5 });
    assert!(!conflict.must_stop() && !conflict.is_outvoted(), "announces do not need gossip");
    assert_eq!(alive(&fragile), ["a", "b"], "the members stay as they were");
    broken.store(false, Ordering::Relaxed);
    until(15, "gossip works again", || {
        fragile.conflict().borrow().is_none() && alive(&fragile).len() == 2 && alive(&other).len() == 2
    })
    .await;
}

/// A clock that is wrong by some milliseconds.
struct Wrong(SystemClock, AtomicI64);

impl Clock for Wrong {
    fn now(&self) -> Now {
        let now = self.0.now();
        Now { wall_millis: now.wall_millis.saturating_add_signed(self.1.load(Ordering::Relaxed)), ..now }
    }
}

#[tokio::test]
async fn a_node_two_minutes_ahead_is_out_until_its_clock_is_set() {
    let keys = keys(1);
    let mut nodes = Vec::new();
    let (mut clocks, mut seed) = (Vec::new(), None);
    for id in ["a", "b", "c"] {
        let clock = Arc::new(Wrong(SystemClock::start(), AtomicI64::new(if id == "c" { 120_000 } else { 0 })));
        let transport = Arc::new(SealedTransport::new("test", id.into(), Some(keys.clone()), clock.clone()));
        let config = MembershipConfig { clocks: transport.clocks().clone(), ..config(id, seed, 100) };
        seed = Some(config.advertise);
        nodes.push(Membership::start(config, transport, clock.clone()).await.unwrap());
        clocks.push(clock);
    }
    let outvoted = |node: &Membership| node.conflict().borrow().as_ref().is_some_and(Conflict::is_outvoted);
    let skew = |from: usize, to: &str| {
        let readings = nodes[from].clocks().readings(clocks[from].now().uptime);
        readings
            .iter()
            .find(|reading| reading.node == to.into())
            .map(|reading| (reading.millis as f64 / 1000.0).round() as i64)
    };
    // c gossips with b, its seed; a does not know of it.
    until(LONG, "c is out", || {
        assert!(!outvoted(&nodes[0]) && !alive(&nodes[0]).contains(&"c".to_owned()));
        outvoted(&nodes[2])
            && alive(&nodes[0]) == ["a", "b"]
            && alive(&nodes[1]) == ["a", "b"]
            && (skew(1, "c"), skew(2, "b")) == (Some(120), Some(-120))
    })
    .await;
    assert!(!outvoted(&nodes[1]));
    assert_eq!(nodes[1].conflict().borrow().as_ref().map(Conflict::must_stop), Some(false));
    clocks[2].1.store(0, Ordering::Relaxed);
    until(LONG, "c is back", || nodes.iter().all(|node| alive(node).len() == 3 && !outvoted(node))).await;
    // The clock of a member goes wrong.
    clocks[2].1.store(-86_400_000, Ordering::Relaxed);
    until(LONG, "c is out again and knows it", || {
        outvoted(&nodes[2])
            && alive(&nodes[0]) == ["a", "b"]
            && alive(&nodes[1]) == ["a", "b"]
            && (skew(0, "c"), skew(2, "a")) == (Some(-86_400), Some(86_400))
    })
    .await;
    assert_eq!(alive(&nodes[2]), [""; 0], "it takes no part");
}

#[tokio::test]
async fn an_address_in_use_is_reported() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut config = config("a", None, 100);
    config.listen = taken.local_addr().unwrap();
    let started = Membership::start(config, Arc::new(sealed(&keys(1))), Arc::new(SystemClock::start())).await;
    let error = started.err().unwrap().to_string();
    assert!(error.starts_with("cannot listen for gossip on 127.0.0.1:"), "{error}");
}
