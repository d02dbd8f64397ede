//! Multi-node membership tests. Failure detection is timing-sensitive, so most use an in-memory transport and a paused
//! clock. Tests of keys, wall clocks and pauses use loopback UDP.

use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{ChannelTransport, RecvOutcome, SendOutcome, Socket, TransportExt};
use tidings_common::clock::{Now, SystemClock};
use tidings_swarm::Partition;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::*;
use crate::gossip_transport::SealedTransport;
use crate::gossip_transport::keyring::KeyRing;
use crate::membership::advertised::NodeDescriptor;
use crate::membership::member::NodeId;

type Keys = Arc<ArcSwap<KeyRing>>;

/// Timeout for tests that run in real time.
const TIMEOUT_SECS: u64 = 60;

fn keys(key: u8) -> Keys {
    Arc::new(ArcSwap::from_pointee(KeyRing::parse(hex::encode([key; 32]).as_bytes(), "".as_ref()).unwrap()))
}

fn sealed(keys: &Keys) -> SealedTransport {
    SealedTransport::new("test", "n".into(), Some(keys.clone()), Arc::new(SystemClock::start()))
}

/// An in-memory network. A paused clock would auto-advance while waiting for real sockets.
fn memory() -> ChannelTransport {
    ChannelTransport::with_mtu(65_507)
}

fn free_addr() -> SocketAddr {
    UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

/// `seed` is another node's gossip address, and `interval` is in milliseconds.
fn config(id: &str, seed: Option<SocketAddr>, interval: u64) -> MembershipConfig {
    static INCARNATION: AtomicU64 = AtomicU64::new(1_700_000_000_000);
    let me = NodeDescriptor::example(id, INCARNATION.fetch_add(1, Ordering::Relaxed));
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
async fn detects_crash_but_tolerates_packet_loss() {
    let network = memory();
    let first = config("n1", None, 500);
    let mut nodes = vec![start(&first, network.clone()).await];
    assert_eq!(alive(&nodes[0]), ["n1"], "the first value is this node");
    for id in ["n2", "n3", "n4", "n5"] {
        nodes.push(start(&config(id, Some(first.advertise), 500), network.clone()).await);
    }
    let lossy_network: Arc<dyn Transport> = Arc::from(network.drop_message(0.2));
    nodes.push(start_with(&config("n6", Some(first.advertise), 500), lossy_network).await);
    until(5, "all alive", || nodes.iter().all(|node| alive(node).len() == 6)).await;

    let held: PartitionSet = [0, 1, 2, 255].into_iter().map(Partition).collect();
    nodes[1].set_held(held.clone());
    nodes[5].set_leaving(true);
    let known = |node: &Membership| {
        let members = node.members().borrow().clone();
        let n2 = members.get(&"n2".into()).unwrap();
        let n6 = members.get(&"n6".into()).unwrap();
        n2.held == held && !n2.leaving && n6.leaving
    };
    until(5, "the state changes propagate", || nodes.iter().all(known)).await;

    drop(nodes.remove(2));
    let crashed: NodeId = "n3".into();
    let lossy: NodeId = "n6".into();
    until(10, "the crash is detected", || {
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
async fn finds_only_live_seed_quickly() {
    let network = memory();
    let first = config("n1", None, 500);
    let first_node = start(&first, network.clone()).await;
    let mut second = config("n2", None, 500);
    // No node has these addresses.
    second.seeds = (1..=40).map(|host| format!("10.0.0.{host}:7071")).collect();
    second.seeds.push(first.advertise.to_string());
    let second_node = start(&second, network).await;
    until(3, "both nodes are alive", || alive(&first_node).len() == 2 && alive(&second_node).len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn separate_groups_merge_through_late_seed() {
    let network = memory();
    let a = config("a", None, 500);
    let c = config("c", None, 500);
    let mut b = config("b", Some(a.advertise), 500);
    b.seeds.extend(["10.0.0.1:7071".into(), c.advertise.to_string()]);
    let mut nodes = vec![start(&a, network.clone()).await, start(&b, network.clone()).await];
    sleep(Duration::from_secs(30)).await;
    nodes.push(start(&config("d", Some(c.advertise), 500), network.clone()).await);
    nodes.push(start(&c, network).await);
    until(5, "all alive", || nodes.iter().all(|node| alive(node).len() == 4)).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_seed_itself_counts_as_reached() {
    let network = memory();
    let seed = config("n1", None, 500);
    let second = config("n2", Some(seed.advertise), 500);
    let node = start(&second, network.clone()).await;
    assert!(!node.sightings().absent_seeds.is_empty());
    let third = start(&config("n3", Some(second.advertise), 500), network.clone()).await;
    until(5, "n3 has reached its seed", || third.sightings().absent_seeds.is_empty() && alive(&node).len() == 2).await;
    assert!(!node.sightings().absent_seeds.is_empty());

    let mut incompatible = seed.clone();
    incompatible.me.secret += 1;
    let incompatible = start(&incompatible, network.clone()).await;
    sleep(Duration::from_secs(5)).await;
    assert!(!node.sightings().absent_seeds.is_empty());
    incompatible.stop().await;

    let mut seed = seed;
    seed.me.incarnation += 1;
    let first = start(&seed, network).await;
    assert!(first.sightings().absent_seeds.is_empty(), "it has no seeds");
    until(5, "n2 has reached its seed", || node.sightings().absent_seeds.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_leave_no_generations_behind() {
    let network = memory();
    let mut configs = [config("n1", None, 500), config("n2", None, 500)];
    configs[0].seeds.push(configs[1].advertise.to_string());
    let mut nodes = vec![start(&configs[0], network.clone()).await, start(&configs[1], network.clone()).await];
    // Each learns the dead generations again from the other.
    for turn in 0..40 {
        nodes.remove(0).stop().await;
        configs[turn % 2].me.incarnation += 1;
        nodes.push(start(&configs[turn % 2], network.clone()).await);
        sleep(Duration::from_secs(5)).await;
    }
    sleep(Duration::from_secs(30)).await;
    for node in &nodes {
        assert_eq!((node.status().live, node.status().observed), (2, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn returning_node_stays_a_member() {
    let network = memory();
    let first = config("n1", None, 500);
    let mut second = config("n2", Some(first.advertise), 500);
    let node = start(&first, network.clone()).await;
    let mut other = start(&second, network.clone()).await;
    until(5, "both are alive", || alive(&node).len() == 2).await;
    for seconds in [10, 25, 45, 75, 180, 600] {
        other.stop().await;
        sleep(Duration::from_secs(seconds)).await;
        second.me.incarnation += 1;
        other = start(&second, network.clone()).await;
        until(5, "it has returned", || {
            assert_eq!(node.members().borrow().0.len(), 2, "it has left after {seconds} s");
            alive(&node).len() == 2
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_node_is_listed_and_contacted_for_the_peer_ttl() {
    let network = memory();
    let first = config("n1", None, 500);
    let mut second = config("n2", Some(first.advertise), 500);
    let ttl = Duration::from_secs(second.me.peer_ttl.into());
    assert!(ttl > Duration::from_mins(20));
    let node = start(&first, network.clone()).await;
    for _ in 0..2 {
        let other = start(&second, network.clone()).await;
        until(5, "both are alive", || alive(&node).len() == 2).await;
        other.stop().await;
        sleep(ttl - Duration::from_mins(1)).await;
        assert_eq!(node.status().dead, 1);
        second.seeds.clear();
        second.me.incarnation += 1;
    }
    sleep(Duration::from_mins(2)).await;
    assert_eq!((node.status().dead, node.status().observed), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn partition_heals_after_any_duration() {
    for seconds in [8, 14, 19, 24, 29, 60, 600] {
        let network = memory();
        let first = config("n1", None, 500);
        let second = config("n2", Some(first.advertise), 500);
        let nodes = [start(&first, network.clone()).await, start(&second, network.clone()).await];
        sleep(Duration::from_secs(10)).await;
        network.remove_link(first.advertise, second.advertise).await;
        sleep(Duration::from_secs(seconds)).await;
        assert!(nodes.iter().all(|node| node.status().dead == 1), "after {seconds} s");
        network.add_link(first.advertise, second.advertise).await;
        until(3, "both are alive", || {
            assert!(nodes.iter().all(|node| node.members().borrow().0.len() == 2), "after {seconds} s");
            nodes.iter().all(|node| alive(node).len() == 2)
        })
        .await;
        assert!(nodes.iter().all(|node| node.status().ignored == 0));
    }
}

/// An in-memory network with a round trip of 400 ms.
#[derive(Clone, Default)]
struct Distant(Arc<Mutex<HashMap<SocketAddr, mpsc::Sender<RecvOutcome>>>>);

struct DistantSocket {
    network: Distant,
    addr: SocketAddr,
    inbox: mpsc::Receiver<RecvOutcome>,
}

#[async_trait]
impl Transport for Distant {
    async fn open(&self, addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (sender, inbox) = mpsc::channel(1024);
        self.0.lock().insert(addr, sender);
        Ok(Box::new(DistantSocket { network: self.clone(), addr, inbox }))
    }
}

#[async_trait]
impl Socket for DistantSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.addr)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let inbox = self.network.0.lock()[&to].clone();
        let from_addr = self.addr;
        tokio::spawn(async move {
            sleep(Duration::from_millis(200)).await;
            let _ = inbox.try_send(RecvOutcome { from_addr, envelope, num_bytes_received: 0 });
        });
        Ok(SendOutcome { num_bytes_sent: 0 })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        Ok(self.inbox.recv().await.unwrap())
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn distant_lossy_nodes_do_not_flap() {
    for size in [2, 3, 6, 12] {
        let network: Arc<dyn Transport> = Arc::from(Distant::default().drop_message(0.01));
        let addr = |number: usize| SocketAddr::from(([10, 0, 0, number as u8], 7071));
        let mut nodes = Vec::new();
        for number in 1..=size {
            let config = config(&format!("n{number}"), Some(addr(1)), 500);
            let config = MembershipConfig { listen: addr(number), advertise: addr(number), ..config };
            nodes.push(start_with(&config, network.clone()).await);
            // Real nodes do not gossip in lockstep.
            sleep(Duration::from_millis(130)).await;
        }
        until(10, "all alive", || nodes.iter().all(|node| alive(node).len() == size)).await;
        let mut views: Vec<_> = nodes.iter().map(Membership::members).collect();
        for view in &mut views {
            view.mark_unchanged();
        }
        sleep(Duration::from_secs(300)).await;
        assert!(views.iter().all(|view| !view.has_changed().unwrap()), "one of {size} nodes flapped");
    }
}

#[tokio::test]
async fn foreign_key_isolates_node() {
    let keys_of_all = keys(1);
    let first = config("a", None, 100);
    let transport = Arc::new(sealed(&keys_of_all));
    let second = config("b", Some(first.advertise), 100);
    let foreign = config("x", Some(first.advertise), 100);
    let nodes = [
        start_with(&first, transport.clone()).await,
        start(&second, sealed(&keys_of_all)).await,
        start(&foreign, sealed(&keys(2))).await,
    ];
    until(TIMEOUT_SECS, "a and b are alive", || alive(&nodes[0]).len() == 2 && alive(&nodes[1]).len() == 2).await;
    until(TIMEOUT_SECS, "x is rejected", || transport.counts().bad_key_or_cluster >= 10).await;
    let known = |node: &Membership| -> Vec<String> {
        let members = node.members().borrow().clone();
        members.0.iter().map(|member| member.id.to_string()).collect()
    };
    assert_eq!(nodes.each_ref().map(known), [vec!["a", "b"], vec!["a", "b"], vec!["x"]]);
}

#[tokio::test]
async fn key_rotation_rejects_no_datagram() {
    let rings = [keys(1), keys(1)];
    let transports = rings.each_ref().map(|ring| Arc::new(sealed(ring)));
    let first = config("a", None, 100);
    let second = config("b", Some(first.advertise), 100);
    let nodes = [start_with(&first, transports[0].clone()).await, start_with(&second, transports[1].clone()).await];
    until(TIMEOUT_SECS, "all alive", || nodes.iter().all(|node| alive(node).len() == 2)).await;
    for step in [&[1, 2][..], &[2, 1], &[2]] {
        for ring in &rings {
            let text: Vec<_> = step.iter().map(|key| hex::encode([*key; 32])).collect();
            ring.store(Arc::new(KeyRing::parse(text.join("\n").as_bytes(), "keys".as_ref()).unwrap()));
            // Enough datagrams to span the failure detection time.
            let before = transports.each_ref().map(|transport| transport.counts().opened);
            let more = || transports.iter().zip(before).all(|(it, before)| it.counts().opened > before + 20);
            until(TIMEOUT_SECS, "gossip continues", more).await;
            let refused = transports.each_ref().map(|transport| transport.counts().bad_key_or_cluster);
            assert_eq!(refused, [0, 0], "{step:?}");
        }
    }
    until(TIMEOUT_SECS, "all alive", || nodes.iter().all(|node| alive(node).len() == 2)).await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_id_stops_only_newcomer() {
    let network = memory();
    let first = config("a", None, 100);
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
    until(5, "the original node is listed again", back).await;
}

#[tokio::test(start_paused = true)]
async fn address_change_is_not_a_conflict() {
    let network = memory();
    let seed = config("b", None, 100);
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
async fn local_pause_marks_no_node_down() {
    let keys = keys(1);
    let first = config("a", None, 100);
    let mut nodes = vec![start(&first, sealed(&keys)).await];
    for id in ["b", "c", "d"] {
        nodes.push(start(&config(id, Some(first.advertise), 100), sealed(&keys)).await);
    }
    until(TIMEOUT_SECS, "all alive", || nodes.iter().all(|node| alive(node).len() == 4)).await;
    // Blocking the runtime's only thread pauses all nodes.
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
async fn restarts_failed_gossip_indefinitely() {
    let network = memory();
    let first = config("a", None, 100);
    let broken = Arc::new(AtomicBool::new(false));
    let fragile = start(&first, Fragile { transport: network.clone(), broken: broken.clone() }).await;
    let other = start(&config("b", Some(first.advertise), 100), network).await;
    until(5, "both nodes are alive", || alive(&fragile).len() == 2 && alive(&other).len() == 2).await;

    broken.store(true, Ordering::Relaxed);
    until(5, "the failure is detected", || fragile.status().gossip_restarts == 1).await;
    broken.store(false, Ordering::Relaxed);
    // Update the state while gossip is down.
    let held = (0..7).map(Partition).collect::<PartitionSet>();
    fragile.set_held(held.clone());
    let a = NodeId::from("a");
    until(5, "the update propagates", || {
        assert_eq!(alive(&fragile), ["a", "b"], "no node is forgotten in between");
        other.members().borrow().get(&a).is_some_and(|a| a.alive && a.held == held)
    })
    .await;
    assert_eq!(other.members().borrow().get(&a).unwrap().incarnation, first.me.incarnation);
    assert_eq!(*fragile.conflict().borrow(), None);

    broken.store(true, Ordering::Relaxed);
    until(10, "the conflict is reported", || fragile.conflict().borrow().is_some()).await;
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

/// A clock with an adjustable offset in milliseconds.
struct SkewedClock(SystemClock, AtomicI64);

impl Clock for SkewedClock {
    fn now(&self) -> Now {
        let now = self.0.now();
        Now { wall_millis: now.wall_millis.saturating_add_signed(self.1.load(Ordering::Relaxed)), ..now }
    }
}

#[tokio::test]
async fn skewed_node_is_excluded_until_corrected() {
    let keys = keys(1);
    let mut nodes = Vec::new();
    let mut clocks = Vec::new();
    let mut seed = None;
    for id in ["a", "b", "c"] {
        let clock = Arc::new(SkewedClock(SystemClock::start(), AtomicI64::new(if id == "c" { 120_000 } else { 0 })));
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
    until(TIMEOUT_SECS, "c is excluded", || {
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
    until(TIMEOUT_SECS, "c is readmitted", || nodes.iter().all(|node| alive(node).len() == 3 && !outvoted(node))).await;
    // Now the clock of an established member jumps.
    clocks[2].1.store(-86_400_000, Ordering::Relaxed);
    until(TIMEOUT_SECS, "c is excluded again", || {
        outvoted(&nodes[2])
            && alive(&nodes[0]) == ["a", "b"]
            && alive(&nodes[1]) == ["a", "b"]
            && (skew(0, "c"), skew(2, "a")) == (Some(-86_400), Some(86_400))
    })
    .await;
    assert_eq!(alive(&nodes[2]), [""; 0], "the node is excluded");
}

#[tokio::test]
async fn reports_address_in_use() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut config = config("a", None, 100);
    config.listen = taken.local_addr().unwrap();
    let started = Membership::start(config, Arc::new(sealed(&keys(1))), Arc::new(SystemClock::start())).await;
    let error = started.err().unwrap().to_string();
    assert!(error.starts_with("cannot listen for gossip on 127.0.0.1:"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn modified_local_state_restarts_gossip() {
    let network = memory();
    let first = config("a", None, 100);
    let a = start(&first, network.clone()).await;
    let b = start(&config("b", Some(first.advertise), 100), network.clone()).await;
    until(5, "both nodes are alive", || alive(&a).len() == 2 && alive(&b).len() == 2).await;

    // A second instance with a's identity advertises the same state plus one ordinary key.
    let forger = MembershipConfig { listen: free_addr(), ..first.clone() };
    let mut state = a.shared.own.lock().to_keys();
    state.push(("note".into(), "hello".into()));
    let forger = gossiper::start(&forger, first.me.incarnation, &[], state, &network).await.unwrap();
    forger.handle.gossip(first.advertise).unwrap();
    until(5, "a restarts gossip", || a.status().gossip_restarts == 1).await;

    // Update the state while gossip is down.
    let held: PartitionSet = [3, 5].into_iter().map(Partition).collect();
    a.set_held(held.clone());
    a.set_leaving(true);
    until(5, "b sees the genuine state of a", || {
        assert_eq!(alive(&a), ["a", "b"]);
        let members = b.members().borrow().clone();
        members.get(&"a".into()).is_some_and(|a| a.alive && a.leaving && a.held == held)
    })
    .await;
    assert_eq!((a.status().gossip_restarts, a.conflict().borrow().clone()), (1, None));
}

#[test]
fn node_is_not_dead_within_four_gossip_intervals_of_a_heartbeat() {
    let start = crate::membership::view::GossipId { id: "n2".into(), generation: 1, gossip: free_addr() };
    let advertised = Ok(Advertised::new(config("n2", None, 500).me));
    let mut heartbeats = super::gossiper::Heartbeats::default();
    let mut is_alive_at = |millis, alive, heartbeat| {
        let node = crate::membership::view::ObservedNode {
            start: start.clone(),
            alive,
            heartbeat,
            advertised: advertised.clone(),
        };
        let mut observed = [node];
        heartbeats.update(
            &mut observed,
            Duration::from_millis(500),
            tidings_common::clock::Uptime::from_millis(millis),
        );
        observed[0].alive
    };
    assert!(is_alive_at(0, true, 20));
    // After the burst of a resumed node, chitchat gives up before the next heartbeat is due.
    assert!(is_alive_at(400, false, 20));
    assert!(is_alive_at(500, false, 21));
    assert!(is_alive_at(2499, false, 21));
    assert!(!is_alive_at(2500, false, 21));
}
