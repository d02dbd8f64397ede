//! Nodes, links and regions that work, but slowly.
//!
//! A sickness delays streams and gossip between nodes. Clients still reach a sick node, to which all others seem late.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use tidings_common::clock::Uptime;
use tokio::io::{AsyncWrite, DuplexStream};

use super::World;
use super::wan::{self, Timing};

/// Time for several nodes to suspect another, and for gossip to spread that.
const DETECTION_PERIOD: Duration = Duration::from_secs(14);
/// Six long stalls raise a suspicion. The first may be cut short, and so may the last.
const STALLS_TO_SUSPICION: u32 = 8;

/// What is sick, and how.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Sickness {
    pub scope: Scope,
    pub flow: Flow,
    pub symptom: Symptom,
}

/// The paths that a sickness affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Scope {
    /// Between a node and all others.
    Node(usize),
    /// Between two nodes. [`Flow`] is relative to the first.
    Link(usize, usize),
    /// Between a region and all others.
    Region(usize),
}

/// The directions that a sickness affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Flow {
    Inbound,
    Outbound,
    Both,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub enum Symptom {
    /// Every packet is delayed by this much.
    Slow(Duration),
    /// Packets are held during the first part of every period.
    Stalling { stall: Duration, period: Duration },
    /// Packets are lost with this probability.
    Lossy(f64),
}

/// One end of a path.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    pub node: usize,
    pub region: usize,
}

impl Sickness {
    pub(super) fn random(scope: Scope, random: &mut SmallRng) -> Self {
        let millis = Duration::from_millis;
        let flow = [Flow::Inbound, Flow::Outbound, Flow::Both, Flow::Both][random.random_range(0..4)];
        let symptom = match random.random_range(0..8) {
            0..3 => Symptom::Slow(millis(20 * random.random_range(3..16))),
            3 => Symptom::Stalling { stall: millis(80), period: millis(100) },
            4 => Symptom::Stalling { stall: millis(200), period: millis(1_000) },
            5 => Symptom::Stalling { stall: millis(2_000), period: millis(4_000) },
            _ => Symptom::Lossy(random.random_range(0.1..0.3)),
        };
        Self { scope, flow, symptom }
    }

    /// Whether packets from one node to another are affected.
    pub fn affects(&self, from: Endpoint, to: Endpoint) -> bool {
        let leaves = |inside: Endpoint, outside: Endpoint| match self.scope {
            Scope::Node(node) => inside.node == node,
            Scope::Link(node, other) => inside.node == node && outside.node == other,
            Scope::Region(region) => inside.region == region && outside.region != region,
        };
        match self.flow {
            Flow::Inbound => leaves(to, from),
            Flow::Outbound => leaves(from, to),
            Flow::Both => leaves(from, to) || leaves(to, from),
        }
    }

    /// Whether round trips between two nodes are affected.
    pub fn is_between(&self, one: Endpoint, other: Endpoint) -> bool {
        self.affects(one, other) || self.affects(other, one)
    }
}

impl Symptom {
    /// Returns the time for which a packet that is sent at `now` is held, unless it is lost.
    pub fn delay(&self, now: Uptime) -> Duration {
        match *self {
            Self::Slow(delay) => delay,
            Self::Stalling { stall, period } => {
                stall.saturating_sub(Duration::from_millis((now.since_start().as_millis() % period.as_millis()) as u64))
            }
            Self::Lossy(_) => Duration::ZERO,
        }
    }

    /// Returns the longest delay of a segment on a path with the given one-way latency.
    pub fn max_delay(&self, latency: Duration) -> Duration {
        match *self {
            Self::Slow(delay) => delay,
            Self::Stalling { stall, .. } => stall,
            Self::Lossy(_) => wan::retransmission_delay(latency, || true),
        }
    }

    /// Returns the time within which a node with a severe form of this symptom must be suspected.
    pub fn detection_period(&self) -> Duration {
        match *self {
            // A single pause raises no suspicion, so stalls that are seconds apart take longer.
            Self::Stalling { period, .. } => DETECTION_PERIOD.max(period * STALLS_TO_SUSPICION),
            Self::Slow(_) | Self::Lossy(_) => DETECTION_PERIOD,
        }
    }

    /// Decides whether the next packet is lost.
    fn loses_packet(&self, world: &World) -> bool {
        matches!(*self, Self::Lossy(loss) if world.sick_random.lock().random_bool(loss))
    }
}

/// Returns the current symptoms of the path from one node to another.
fn symptoms(world: &World, from: Endpoint, to: Endpoint) -> Vec<Symptom> {
    let now = world.now();
    let faults = world.faults.lock();
    faults.spells(now, now).filter(|spell| spell.sickness.affects(from, to)).map(|it| it.sickness.symptom).collect()
}

/// Decides how long a datagram is delayed; `None` if it is lost.
pub(super) fn datagram_delay(world: &World, from: Endpoint, to: Endpoint) -> Option<Duration> {
    let mut delay = Duration::ZERO;
    for symptom in symptoms(world, from, to) {
        if symptom.loses_packet(world) {
            return None;
        }
        delay += symptom.delay(world.now());
    }
    Some(delay)
}

/// Returns a send buffer whose contents reach `socket` as late as the sicknesses of the path make them.
pub fn shape(
    world: Arc<World>,
    from: Endpoint,
    to: Endpoint,
    socket: impl AsyncWrite + Unpin + Send + 'static,
) -> DuplexStream {
    let latency = if from.region == to.region { world.plan.local_latency } else { world.plan.wan.latency };
    wan::send_buffer(world.clone(), socket, move |now, _| {
        let mut due = now;
        for symptom in symptoms(&world, from, to) {
            due += symptom.delay(now) + wan::retransmission_delay(latency, || symptom.loses_packet(&world));
        }
        Timing { due, next_send: now }
    })
}
