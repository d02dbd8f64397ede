//! Deterministic replacement for chitchat, which chooses its partners with system randomness.
//!
//! Each node sends its full state to three partners every 500 ms, marks nodes without new heartbeats as dead, and feeds
//! the result to the production membership [`View`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tidings_cluster::gossip_transport::clocks::{Clocks, SealHeader};
use tidings_cluster::membership::advertised::Advertised;
use tidings_cluster::membership::pause_guard::PauseGuard;
use tidings_cluster::membership::view::{GossipId, ObservedNode, View};
use tidings_cluster::membership::{Gossip, Seed, Sightings};
use tidings_cluster::{Members, NodeDescriptor, PartitionSet};
use tidings_common::clock::{Clock, Now, Uptime};
use tidings_common::faults;
use tidings_swarm::MAX_SKEW;
use tokio::sync::{Notify, watch};
use tokio::time::interval;

use super::World;
use super::tickets::{Payload, bind};

pub const PORT: u16 = 7071;
const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);
/// A node without a new heartbeat for this long is dead.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(2_600);
/// Partners per round.
const FANOUT: usize = 3;

/// The state of all nodes known to the sender.
pub type GossipMessage = Vec<(GossipId, GossipState)>;

/// The gossiped state of one node.
#[derive(Clone, Debug)]
pub struct GossipState {
    heartbeat: u64,
    /// The node's wall clock at this heartbeat, as Unix time in milliseconds.
    wall: u64,
    advertised: Advertised,
    has_lists: Option<bool>,
}

struct Known {
    state: GossipState,
    seen: Uptime,
}

pub struct ScriptedGossip {
    has_lists: Mutex<Option<bool>>,
    sightings: Mutex<Sightings>,
    own: Mutex<Advertised>,
    changed: Notify,
    clocks: Clocks,
}

impl Gossip for ScriptedGossip {
    fn set_held(&self, held: PartitionSet) {
        self.own.lock().held = held;
        self.changed.notify_one();
    }

    fn set_has_lists(&self, has_lists: bool) {
        *self.has_lists.lock() = Some(has_lists);
    }

    fn set_terms(&self, terms: tidings_cluster::membership::Terms) {
        self.own.lock().terms = terms;
    }

    fn sightings(&self) -> Sightings {
        self.sightings.lock().clone()
    }

    fn set_leaving(&self, is_leaving: bool) {
        self.own.lock().leaving = is_leaving;
        self.changed.notify_one();
    }

    fn set_stopping(&self) {
        self.own.lock().stopping = true;
        self.changed.notify_one();
    }

    fn clocks(&self) -> &Clocks {
        &self.clocks
    }
}

/// Starts gossip as a task of the current host.
pub async fn start(
    world: &Arc<World>,
    node: usize,
    me: NodeDescriptor,
    seeds: Vec<IpAddr>,
    seed: u64,
    clock: Arc<dyn Clock>,
) -> std::io::Result<(Arc<ScriptedGossip>, watch::Receiver<Arc<Members>>)> {
    let own = Advertised::new(me.clone());
    let (sender, members) = watch::channel(Arc::new(Members(vec![own.member(true)])));
    let scripted = Arc::new(ScriptedGossip {
        has_lists: Mutex::default(),
        sightings: Mutex::new(sightings(&BTreeMap::new(), &members.borrow(), &seeds)),
        own: Mutex::new(own),
        changed: Notify::new(),
        clocks: Clocks::default(),
    });
    let socket = Arc::new(bind(PORT).await?);
    let world = world.clone();
    let script = scripted.clone();
    tokio::spawn(async move {
        let gossip = SocketAddr::new(me.link.ip(), PORT);
        let start = GossipId { id: me.id.as_str().into(), generation: me.incarnation, gossip };
        let mut view = View::new(me, gossip);
        let mut known: BTreeMap<(Arc<str>, u64), (GossipId, Known)> = BTreeMap::new();
        let mut random = SmallRng::seed_from_u64(seed);
        let start_time = world.now();
        let mut guard = PauseGuard::new(GOSSIP_INTERVAL, Uptime::ZERO);
        let mut rounds = interval(GOSSIP_INTERVAL);
        let mut heartbeat = 0;
        let clocks = &script.clocks;
        loop {
            let mut round = false;
            tokio::select! {
                biased;
                observed = world.tickets.recv(&socket) => {
                    let Ok((Payload::GossipMessage(message), _)) = observed else { continue };
                    if measure(clocks, &message, clock.now()) {
                        merge(&mut known, message, &start, world.now());
                    }
                    continue;
                }
                () = script.changed.notified() => {}
                _ = rounds.tick() => round = true,
            }
            let now = world.now();
            let uptime = Uptime::ZERO + now.duration_since(start_time);
            let mut own = script.own.lock().clone();
            own.me.link.set_port(world.link_port(node));
            if round {
                heartbeat += 1;
                let mut message: GossipMessage =
                    known.values().map(|(start, known)| (start.clone(), known.state.clone())).collect();
                let wall = clock.now().wall_millis;
                let has_lists = *script.has_lists.lock();
                message.push((start.clone(), GossipState { heartbeat, wall, advertised: own.clone(), has_lists }));
                let mut partners: Vec<IpAddr> = known.values().map(|(start, _)| start.gossip.ip()).collect();
                partners.extend(&seeds);
                partners.sort();
                partners.dedup();
                partners.retain(|ip| *ip != gossip.ip());
                for _ in 0..FANOUT.min(partners.len()) {
                    let partner = partners.swap_remove(random.random_range(0..partners.len()));
                    let payload = Payload::GossipMessage(message.clone());
                    world.send_gossip(node, &socket, SocketAddr::new(partner, PORT), payload).await;
                }
                guard.wake(uptime);
            }
            let observed: Vec<ObservedNode> = known
                .values()
                .map(|(start, known)| ObservedNode {
                    start: start.clone(),
                    alive: now.duration_since(known.seen) < FAILURE_TIMEOUT,
                    heartbeat: known.state.heartbeat,
                    advertised: Ok(known.state.advertised.clone()),
                })
                .collect();
            if !guard.holds(uptime) {
                view.set_clocks(clocks.readings(clock.uptime()));
            }
            let before = sender.borrow().clone();
            let (members, _) = view.update(&observed, &own, &before, guard.holds(uptime), uptime);
            *script.sightings.lock() = sightings(&known, &members, &seeds);
            if *before != members && sender.send(Arc::new(members)).is_err() {
                return;
            }
        }
    });
    Ok((scripted, members))
}

fn sightings(known: &BTreeMap<(Arc<str>, u64), (GossipId, Known)>, members: &Members, seeds: &[IpAddr]) -> Sightings {
    let latest: BTreeMap<_, _> = known.iter().map(|((id, _), (_, known))| (id, known.state.has_lists)).collect();
    let absent = seeds.iter().filter(|ip| !members.0.iter().any(|member| member.alive && member.link.ip() == **ip));
    Sightings {
        has_heard: !known.is_empty(),
        absent_seeds: absent.map(|ip| Seed::from(SocketAddr::new(*ip, PORT))).collect(),
        without_lists: latest.into_iter().filter(|(_, it)| *it == Some(false)).map(|(id, _)| (**id).into()).collect(),
    }
}

/// Measures the sender's clock, as the real transport does, and returns whether to accept the message. The sender's own
/// state is the last entry.
fn measure(clocks: &Clocks, message: &GossipMessage, now: Now) -> bool {
    let Some((start, GossipState { heartbeat, wall, advertised, .. })) = message.last() else { return false };
    let node = advertised.me.id.clone();
    let established = !advertised.held.is_empty();
    let session = start.generation;
    let counter = *heartbeat;
    let wall = *wall;
    clocks.measure(&SealHeader { session, counter, wall, node, established, starved: false }, now);
    u128::from(wall.abs_diff(now.wall_millis)) <= MAX_SKEW.as_millis() || faults::ADMIT_WRONG_CLOCKS.is_on()
}

fn merge(
    known: &mut BTreeMap<(Arc<str>, u64), (GossipId, Known)>,
    message: GossipMessage,
    own: &GossipId,
    now: Uptime,
) {
    for (start, state) in message {
        if start == *own {
            continue;
        }
        let entry = known.entry((start.id.clone(), start.generation));
        match entry {
            std::collections::btree_map::Entry::Vacant(entry) => {
                // Assumed alive until the failure timeout passes without a heartbeat.
                entry.insert((start, Known { state, seen: now }));
            }
            std::collections::btree_map::Entry::Occupied(mut entry) => {
                let (_, old) = entry.get_mut();
                if state.heartbeat > old.state.heartbeat {
                    *old = Known { state, seen: now };
                }
            }
        }
    }
}
