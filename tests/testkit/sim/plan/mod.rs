//! Derives all events of a run from a seed.

mod restarts;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use tidings_common::clock::Uptime;
use tidings_protocol::{InfoHash, PeerAddr};
use tidings_swarm::MAX_SKEW;

use super::faults::REPAIR_PERIOD;
use super::node::OWNERS;
use super::run::STEP;
use super::sickness::{Scope, Sickness};
use super::wan::Path;

/// Peer TTL in seconds.
pub const TTL: u16 = 120;
/// The peer TTL to which an operator may raise it. Copies of a record still differ by no more than the invariants allow.
pub const LONGEST_TTL: u16 = 124;
/// The end of the fault-free period at the start of a run.
pub const WARMUP_END: Uptime = Uptime::from_secs(14);
/// Usual period without client traffic before the final checks.
const QUIET_PERIOD: Duration = Duration::from_secs(8);
/// Size of the delta queues in the plans in which faults overflow them.
const SMALL_HINT_BYTES: usize = 600;

/// Time without lateness after which a suspected node begins to take ownership back. It doubles with each relapse.
pub const PROBATION: Duration = Duration::from_secs(30);
/// Time from the end of [`PROBATION`] to the end of a run: four steps of 5 s, and slack for lateness to fade.
pub const RETURN_PERIOD: Duration = Duration::from_secs(48);

/// The fault mix and workload of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Profile {
    /// Sequential crashes, restarts, joins and leaves on a healthy network. Invariants hold throughout.
    Nodes,
    /// Sequential cuts, splits, stalls and slow links, with occasional crashes.
    Network,
    /// Overlapping node and network faults.
    Storm,
    /// Clocks that jump by up to five minutes.
    Clocks,
    /// Sub-second stalls with tiny delta queues. Repair must finish well before the next regular comparison.
    Overflow,
    /// No faults, and a single swarm that new peers keep joining. Nothing needs repair.
    Steady,
    /// Whole regions pause, clocks differ by up to a minute, and a node with a larger skew tries to join.
    Regions,
    /// Thousands of peers join at once. Repair must finish well before the next regular comparison.
    Bursts,
    /// No faults, but bursts that saturate a long, lossy and narrow path between regions for seconds.
    Wan,
    /// Slow, stalling and lossy nodes, links and regions, with clients that send their events in quick succession.
    Sick,
    /// [`Profile::Storm`], with the sicknesses and the clients of [`Profile::Sick`] on top.
    SickStorm,
    /// No faults. Two to five nodes are restarted one after another, each as soon as the previous one is ready.
    Rolling,
    /// One to five nodes stop, start, join and leave in any order. Half of the runs add crashes, cuts, freezes and
    /// starvation.
    Restarts,
    /// An [operator](super::operator) founds, fills, restarts and replaces the hosts of an open or closed tracker.
    Operations,
    /// An [operator](super::operator) runs a private tracker for years, with failing disks and wrong clocks.
    Years,
    /// An [operator](super::operator) counts downloads, while clients share addresses, clocks are wrong and disks fail.
    Counts,
}

/// Whom the cluster serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Tracker {
    #[default]
    Open,
    Closed,
    /// The nodes also run the ledger, with clients of its own.
    Private,
}

/// What the firewall of one host drops. Established connections pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Firewall {
    All,
    Gossip,
    Tcp,
    InboundTcp,
}

impl Firewall {
    pub(super) const ALL: [Self; 4] = [Self::All, Self::Gossip, Self::Tcp, Self::InboundTcp];

    pub(super) fn blocks_gossip(self) -> bool {
        matches!(self, Self::All | Self::Gossip)
    }
}

impl Profile {
    /// Whether nodes are stopped and started gracefully.
    pub fn has_restarts(self) -> bool {
        self == Self::Rolling || self.may_stop_all()
    }

    /// Whether all nodes that have a record, or all seeds, may be stopped at once.
    pub fn may_stop_all(self) -> bool {
        matches!(self, Self::Restarts | Self::Operations | Self::Counts)
    }
}

/// The nodes that each node is configured to contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Seeds {
    /// The first three nodes.
    FirstThree,
    /// The first node, which has no seeds itself.
    FirstOnly,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct NodeSpec {
    pub region: usize,
    /// Wall clock offset in milliseconds.
    pub clock: i64,
}

/// Many peers that join a dedicated swarm at once.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Burst {
    pub at: Uptime,
    pub region: usize,
    pub peers: u32,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub enum Event {
    /// A node crashes and restarts. If `silent`, its host fails too, so its connections are not closed.
    Crash { node: usize, down: Duration, silent: bool },
    /// An owner actor panics, and restarts without its swarms.
    FailOwner { node: usize, owner: usize },
    /// All messages to and from a node are delayed until the stall ends.
    Stall { node: usize, time: Duration },
    /// All messages from one node to another are lost.
    Cut { from: usize, to: usize, time: Duration },
    /// A region is cut off from all others.
    Split { region: usize, time: Duration },
    /// One node is cut off from all others, but not from its clients.
    Isolate { node: usize, time: Duration },
    /// A host drops one protocol or one direction.
    Firewall { node: usize, firewall: Firewall, time: Duration },
    /// All links between nodes have at least this latency.
    Slow { latency: Duration, time: Duration },
    /// A node, link or region is slow, stalling or lossy.
    Sick { sickness: Sickness, time: Duration },
    /// A node's wall clock is temporarily offset by `millis`.
    Clock { node: usize, millis: i64, time: Duration },
    /// A node joins with a wall clock offset of `clock` milliseconds.
    Join { region: usize, clock: i64 },
    /// A node leaves gracefully.
    Leave { node: usize },
    /// A node stops gracefully, and starts again once it has been down for this long.
    Stop { node: usize, down: Duration },
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Plan {
    pub seed: u64,
    pub profile: Profile,
    pub chitchat: bool,
    pub tracker: Tracker,
    /// Whether the nodes also serve WebTorrent, with clients of its own.
    pub webtorrent: bool,
    /// Protocol version range that nodes switch to when they restart.
    pub upgrade: Option<[u16; 2]>,
    pub regions: usize,
    pub nodes: Vec<NodeSpec>,
    pub seeds: Seeds,
    /// The nodes that save their records when they stop.
    pub disks: BTreeSet<usize>,
    pub partitions: u16,
    pub replicas: u8,
    pub hint_bytes: usize,
    /// Probability that any gossip datagram is lost, in addition to the loss between regions.
    pub gossip_loss: f64,
    pub local_latency: Duration,
    pub wan: Path,
    pub swarms: u32,
    pub clients: u32,
    pub bursts: Vec<Burst>,
    pub events: Vec<(Uptime, Event)>,
    /// Time at which all faults end.
    pub faults_end: Uptime,
    /// Deadline for convergence.
    pub end: Uptime,
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

impl Plan {
    /// Generates a plan with scripted gossip. The seed also selects the profile, and whether WebTorrent is on.
    pub fn new(seed: u64) -> Self {
        let profile = match seed % 20 {
            2 | 10 | 11 | 14 => Profile::Sick,
            _ if matches!(seed % 40, 7 | 36) => Profile::SickStorm,
            12 => Profile::Wan,
            13 => Profile::Regions,
            17 => Profile::Bursts,
            9 => Profile::Overflow,
            19 => Profile::Steady,
            other => match other % 10 {
                0..4 => Profile::Nodes,
                4..6 => Profile::Network,
                6..8 => Profile::Storm,
                _ => Profile::Clocks,
            },
        };
        let plan = Self::of(seed, profile);
        if matches!(seed % 11, 3 | 6 | 9) { plan.with_webtorrent() } else { plan }
    }

    /// Turns WebTorrent on. The profiles with crashes of several nodes also get failures of owner actors.
    pub fn with_webtorrent(mut self) -> Self {
        if self.webtorrent {
            return self;
        }
        self.webtorrent = true;
        if matches!(self.profile, Profile::Nodes | Profile::Network | Profile::Storm | Profile::SickStorm) {
            // A generator of its own leaves the other events as they are.
            let mut random = SmallRng::seed_from_u64(self.seed ^ 0xfa11);
            for _ in 0..random.random_range(1..4) {
                let at = Uptime::ZERO + random.random_range(WARMUP_END.since_start()..self.faults_end.since_start());
                let node = random.random_range(0..self.nodes.len());
                self.events.push((at, Event::FailOwner { node, owner: random.random_range(0..OWNERS) }));
            }
            self.events.sort_by_key(|(at, _)| *at);
        }
        self
    }

    /// Generates a plan with the given profile.
    pub fn of(seed: u64, profile: Profile) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let minimal = matches!(profile, Profile::Overflow | Profile::Steady);
        let regions = match profile {
            _ if minimal => 1,
            Profile::Regions | Profile::Wan => random.random_range(2..4),
            _ => [1, 1, 1, 2, 2, 3][random.random_range(0..6)],
        };
        let per_region = match (minimal, regions) {
            (true, _) => 3..4,
            (_, 1) => 3..6,
            (_, 2) => 2..4,
            _ => 1..4,
        };
        let mut nodes = Vec::new();
        for region in 0..regions {
            let count = random.random_range(per_region.clone());
            nodes.extend((0..count).map(|_| NodeSpec { region, clock: 0 }));
        }
        while nodes.len() < 3 {
            nodes.push(NodeSpec { region: 0, clock: 0 });
        }
        let replicas = if random.random_bool(0.2) { 3 } else { 2 };
        let mut plan = Self {
            seed,
            profile,
            chitchat: false,
            tracker: Tracker::Open,
            webtorrent: false,
            upgrade: None,
            regions,
            nodes,
            seeds: Seeds::FirstThree,
            disks: BTreeSet::new(),
            partitions: 16,
            replicas,
            hint_bytes: if random.random_bool(0.2) { SMALL_HINT_BYTES } else { 64 << 10 },
            gossip_loss: if random.random_bool(0.5) { 0.0 } else { 0.1 },
            local_latency: Duration::from_millis(random.random_range(2..40)),
            wan: Path::ideal(Duration::from_millis([60, 80, 140, 200][random.random_range(0..4_u64) as usize])),
            swarms: random.random_range(4..10),
            clients: random.random_range(8..16),
            bursts: Vec::new(),
            events: Vec::new(),
            faults_end: Uptime::from_secs(60),
            end: Uptime::from_secs(60 + 78),
        };
        match profile {
            Profile::Nodes => plan.sequential_faults(&mut random, false),
            Profile::Network => plan.sequential_faults(&mut random, true),
            Profile::Storm => plan.storm(&mut random),
            Profile::Sick => plan.sick(&mut random),
            Profile::SickStorm => plan.sick_storm(&mut random),
            Profile::Clocks => plan.clocks(&mut random),
            Profile::Overflow => {
                plan.hint_bytes = 100;
                plan.clients = 25;
                let mut at = WARMUP_END;
                while at < Uptime::from_secs(29) {
                    let time = Duration::from_millis(random.random_range(600..800));
                    plan.events.push((at, Event::Stall { node: random.random_range(0..plan.nodes.len()), time }));
                    at += time + Duration::from_millis(900);
                }
                (plan.faults_end, plan.end) = (Uptime::from_secs(30), Uptime::from_secs(30 + 14));
            }
            Profile::Steady => {
                plan.swarms = 1;
                plan.clients = 120;
                plan.local_latency = Duration::from_millis(60);
                (plan.faults_end, plan.end) = (Uptime::from_secs(60), Uptime::from_secs(60 + 20));
            }
            Profile::Rolling => plan.rolling_restart(&mut random),
            Profile::Restarts => plan.restarts(&mut random),
            Profile::Operations | Profile::Years | Profile::Counts => return plan.operated(&mut random),
            Profile::Regions => plan.paused_regions(&mut random),
            Profile::Bursts => plan.bursts(&mut random),
            Profile::Wan => {
                plan.bursts(&mut random);
                plan.events.clear();
            }
        }
        // Bandwidths are scaled to the simulated load: a burst saturates the first two.
        let choices = match profile {
            Profile::Wan => 0..2,
            // Only the sickness may make a node late.
            Profile::Sick => 3..4,
            // Replies are checked throughout, and allow no time for retransmissions.
            Profile::Rolling => 2..4,
            _ => 0..4,
        };
        plan.wan.loss = [0.01, 0.001, 0.0, 0.0][random.random_range(choices.clone())];
        plan.wan.bandwidth = [Some(24_000), Some(64_000), Some(1_000_000), None][random.random_range(choices)];
        plan.events.sort_by_key(|(at, _)| *at);
        plan
    }

    fn sequential_faults(&mut self, random: &mut SmallRng, network: bool) {
        let mut at = WARMUP_END;
        let mut total = self.nodes.len();
        let mut left = Vec::new();
        while at < self.faults_end.saturating_sub(secs(8)) {
            let time = Duration::from_millis(random.random_range(500..9_000));
            let node = random.random_range(0..self.nodes.len());
            if left.contains(&node) {
                continue;
            }
            let event = if network && random.random_bool(0.8) {
                self.network_event(random, node, time)
            } else {
                match random.random_range(0..8) {
                    0 if total < 9 => {
                        total += 1;
                        Event::Join { region: random.random_range(0..self.regions), clock: 0 }
                    }
                    1 if self.can_leave(node, &left) => {
                        left.push(node);
                        Event::Leave { node }
                    }
                    2 => self.skew(random, node, 50_000, time),
                    _ => Event::Crash { node, down: time, silent: random.random_bool(0.4) },
                }
            };
            self.events.push((at, event));
            at += time + secs(random.random_range(3..16));
        }
    }

    /// Pauses one whole region at a time, with occasional crashes in between. All clocks are within [`MAX_SKEW`] of
    /// each other, except for one node that tries to join.
    fn paused_regions(&mut self, random: &mut SmallRng) {
        let max_offset = MAX_SKEW.as_millis() as i64 / 2 - 1_000;
        for node in self.nodes.iter_mut() {
            node.clock = random.random_range(-max_offset..max_offset);
        }
        let clock = random.random_range(95_000..600_000);
        let region = random.random_range(0..self.regions);
        let clock = if random.random_bool(0.7) { clock } else { -clock };
        self.events.push((Uptime::from_secs(9), Event::Join { region, clock }));
        let mut at = WARMUP_END;
        while at < self.faults_end.saturating_sub(secs(10)) {
            let time = Duration::from_millis(random.random_range(1_000..9_000));
            let region = random.random_range(0..self.regions);
            let nodes = (0..self.nodes.len()).filter(|node| self.nodes[*node].region == region);
            self.events.extend(nodes.map(|node| (at, Event::Stall { node, time })));
            at += time + secs(random.random_range(2..10));
            if random.random_bool(0.3) {
                let node = random.random_range(0..self.nodes.len());
                self.events.push((at, Event::Crash { node, down: secs(3), silent: random.random_bool(0.4) }));
                at += secs(12);
            }
        }
    }

    fn bursts(&mut self, random: &mut SmallRng) {
        self.hint_bytes = 1 << 20;
        for _ in 0..random.random_range(2..5) {
            let at = WARMUP_END + Duration::from_millis(random.random_range(0..10_000));
            let region = random.random_range(0..self.regions);
            let peers = random.random_range(500..2_500);
            self.bursts.push(Burst { at, region, peers });
            let node = random.random_range(0..self.nodes.len());
            let time = random.random_range(300..800);
            self.events.push((at, Event::Stall { node, time: Duration::from_millis(time) }));
        }
        (self.faults_end, self.end) = (Uptime::from_secs(30), Uptime::from_secs(30 + 14));
    }

    fn storm(&mut self, random: &mut SmallRng) {
        for _ in 0..random.random_range(5..14) {
            let at = WARMUP_END + Duration::from_millis(random.random_range(0..34_000));
            let time = Duration::from_millis(random.random_range(200..11_000));
            let node = random.random_range(0..self.nodes.len());
            let event = match random.random_range(0..10) {
                0..3 => Event::Crash { node, down: time, silent: random.random_bool(0.5) },
                3 => self.skew(random, node, 50_000, time),
                4 => Event::Join { region: random.random_range(0..self.regions), clock: 0 },
                _ => self.network_event(random, node, time),
            };
            let joins = self.events.iter().filter(|(_, event)| matches!(event, Event::Join { .. })).count();
            if !matches!(event, Event::Join { .. }) || joins + self.nodes.len() < 9 {
                self.events.push((at, event));
            }
        }
    }

    /// Draws one sickness, alone or with one other fault. Most runs end before any record expires.
    fn sick(&mut self, random: &mut SmallRng) {
        self.local_latency = self.local_latency.min(STEP);
        self.hint_bytes = 64 << 10;
        self.swarms = random.random_range(8..13);
        self.clients = 20;
        // A slow node stands out only among three.
        while self.region_size(0) < 3 {
            self.nodes.push(NodeSpec { region: 0, clock: 0 });
        }
        let at = WARMUP_END + Duration::from_millis(random.random_range(0..2_000));
        let home: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].region == 0).collect();
        let position = random.random_range(0..home.len());
        let neighbour = home[(position + random.random_range(1..home.len())) % home.len()];
        let mut sickness = Sickness::random(Scope::Node(home[position]), random);
        let shortest = if random.random_bool(0.8) { sickness.symptom.detection_period() } else { secs(1) };
        let time = shortest + Duration::from_millis(random.random_range(0..8_000));
        let during = at + time.mul_f64(random.random_range(0.0..0.9));
        let rest = (at + time).duration_since(during);
        let mut probation = PROBATION;
        self.faults_end = at + time;
        match random.random_range(0..12) {
            0 => {
                let second = Sickness::random(Scope::Node(neighbour), random);
                self.events.push((during, Event::Sick { sickness: second, time: rest }));
            }
            1 | 2 => {
                let down = Duration::from_millis(random.random_range(500..5_000));
                self.events.push((during, Event::Crash { node: neighbour, down, silent: random.random_bool(0.4) }));
            }
            3 => {
                let node = random.random_range(0..self.nodes.len());
                self.events.push((during, self.skew(random, node, 50_000, rest)));
            }
            4 => {
                // The node relapses while ownership returns to it.
                let again = at + time + PROBATION + Duration::from_millis(random.random_range(0..20_000));
                self.events.push((again, Event::Sick { sickness, time }));
                self.faults_end = again + time;
                probation *= 2;
            }
            5 => sickness.scope = Scope::Link(home[position], neighbour),
            6..9 => sickness.scope = self.random_scope(random),
            _ => {}
        }
        self.events.push((at, Event::Sick { sickness, time }));
        self.end = self.faults_end + probation + RETURN_PERIOD;
    }

    fn sick_storm(&mut self, random: &mut SmallRng) {
        self.storm(random);
        for _ in 0..random.random_range(1..4) {
            let at = WARMUP_END + Duration::from_millis(random.random_range(0..34_000));
            let time = Duration::from_millis(random.random_range(1_000..24_000));
            let sickness = Sickness::random(self.random_scope(random), random);
            self.events.push((at, Event::Sick { sickness, time }));
        }
    }

    fn random_scope(&self, random: &mut SmallRng) -> Scope {
        let node = random.random_range(0..self.nodes.len());
        match random.random_range(0..4) {
            0 => Scope::Link(node, (node + random.random_range(1..self.nodes.len())) % self.nodes.len()),
            1 | 2 if self.regions > 1 => Scope::Region(self.nodes[node].region),
            _ => Scope::Node(node),
        }
    }

    fn clocks(&mut self, random: &mut SmallRng) {
        for _ in 0..random.random_range(2..6) {
            let at = WARMUP_END + Duration::from_millis(random.random_range(0..34_000));
            let node = random.random_range(0..self.nodes.len());
            let time = Duration::from_millis(random.random_range(200..11_000));
            let event = match random.random_range(0..4) {
                0 => Event::Crash { node, down: time, silent: false },
                _ => self.skew(random, node, 300_000, time),
            };
            self.events.push((at, event));
        }
        // A logical clock never goes back: others reject its stamps until they are less than a minute ahead.
        let future = self.events.iter().filter_map(|(at, event)| match event {
            Event::Clock { millis: millis @ 1.., time, .. } => {
                Some(*at + *time + Duration::from_millis(millis.unsigned_abs()))
            }
            _ => None,
        });
        let stamps_accepted = future.max().unwrap_or_default().saturating_sub(MAX_SKEW);
        // The comparisons after a cut may run before then. Allow five regular rounds of 45 s: two copies in the region,
        // two other regions, and one more to propagate the result within the region.
        self.end = self.faults_end.max(stamps_accepted) + secs(5 * 45);
    }

    fn skew(&self, random: &mut SmallRng, node: usize, max_offset: i64, time: Duration) -> Event {
        Event::Clock { node, millis: random.random_range(-max_offset..max_offset), time }
    }

    fn network_event(&self, random: &mut SmallRng, node: usize, time: Duration) -> Event {
        let other = (node + random.random_range(1..self.nodes.len())) % self.nodes.len();
        match random.random_range(0..6) {
            0 => Event::Stall { node, time },
            1 | 2 => Event::Cut { from: node, to: other, time },
            3 if self.regions > 1 => Event::Split { region: random.random_range(0..self.regions), time },
            4 => Event::Slow { latency: Duration::from_millis(random.random_range(50..500)), time },
            _ => Event::Isolate { node, time },
        }
    }

    fn can_leave(&self, node: usize, left: &[usize]) -> bool {
        let region = self.nodes[node].region;
        let stay = (0..self.nodes.len()).filter(|at| self.nodes[*at].region == region && !left.contains(at)).count();
        stay > 2
    }

    /// Returns the seeds of a node.
    pub fn seeds_of(&self, node: usize) -> Range<usize> {
        match self.seeds {
            Seeds::FirstThree => 0..self.nodes.len().min(3),
            Seeds::FirstOnly => 0..node.min(1),
        }
    }

    /// Returns the initial number of nodes in a region.
    pub fn region_size(&self, region: usize) -> usize {
        self.nodes.iter().filter(|node| node.region == region).count()
    }

    /// Returns the longest round trip within a healthy region.
    pub fn local_round_trip(&self) -> Duration {
        2 * STEP * self.local_latency.as_millis().div_ceil(STEP.as_millis()) as u32
    }

    /// Returns every sickness with its duration.
    pub fn sicknesses(&self) -> impl Iterator<Item = (Sickness, Duration)> {
        self.events.iter().filter_map(|&(_, event)| match event {
            Event::Sick { sickness, time } => Some((sickness, time)),
            _ => None,
        })
    }

    /// Returns what is sick, if nothing else ever fails.
    pub fn sole_patient(&self) -> Option<Scope> {
        let (first, _) = self.sicknesses().next()?;
        let spells = self.sicknesses().filter(|(sickness, _)| sickness.scope == first.scope).count();
        (spells == self.events.len()).then_some(first.scope)
    }

    /// Whether an [`Event::Slow`] is in effect at any point between two times.
    pub fn has_slowdown(&self, from: Uptime, to: Uptime) -> bool {
        self.events
            .iter()
            .any(|&(at, event)| matches!(event, Event::Slow { time, .. } if at <= to && at + time >= from))
    }

    /// Whether an owner actor of a node fails between two times.
    pub fn has_owner_failure(&self, node: usize, from: Uptime, to: Uptime) -> bool {
        self.events.iter().any(|&(at, event)| {
            matches!(event, Event::FailOwner { node: other, .. } if other == node) && (from..=to).contains(&at)
        })
    }

    /// Returns when the clients fall silent before the final checks.
    pub fn traffic_end(&self) -> Uptime {
        // Hurried clients overflow such a queue until they stop, and a repair across regions takes several comparisons.
        let keeps_overflowing = self.profile == Profile::SickStorm && self.hint_bytes <= SMALL_HINT_BYTES;
        self.end.saturating_sub(if keeps_overflowing { REPAIR_PERIOD } else { QUIET_PERIOD })
    }

    /// Whether clock skew can affect stamps issued between two times.
    pub fn has_skew(&self, from: Uptime, to: Uptime) -> bool {
        self.nodes.iter().any(|node| node.clock != 0)
            || self.events.iter().any(|&(at, event)| {
                let Event::Clock { millis, time, .. } = event else { return false };
                // Logical clocks stay ahead until true time catches up. One more second covers step rounding.
                let catch_up = Duration::from_millis(millis.max(0).unsigned_abs()) + secs(1);
                at <= to && at + time + catch_up >= from
            })
    }

    /// Whether two clocks, each within [`MAX_SKEW`] of true time, are further apart than that between two times.
    pub fn has_opposed_clocks(&self, from: Uptime, to: Uptime) -> bool {
        let offsets = self.events.iter().filter_map(|&(at, event)| match event {
            Event::Clock { node, millis, time } if at <= to && at + time >= from => Some((node, millis)),
            _ => None,
        });
        let is_opposed = |(a, b): (i64, i64)| Duration::from_millis(a.abs_diff(b)) + secs(1) > MAX_SKEW;
        offsets.clone().any(|(node, a)| offsets.clone().any(|(other, b)| node != other && is_opposed((a, b))))
    }

    /// Whether skew beyond [`MAX_SKEW`] can affect records between two times. Such records remain for up to a TTL.
    pub fn has_excess_skew(&self, from: Uptime, to: Uptime) -> bool {
        self.profile == Profile::Clocks && self.has_skew(from.saturating_sub(secs(TTL.into())), to)
    }
}

pub fn name(node: usize) -> String {
    format!("n{node}")
}

pub fn region_name(region: usize) -> String {
    ["eu", "us", "ap"][region].to_owned()
}

/// Returns the info hash of a swarm.
pub fn info_hash(swarm: u32) -> InfoHash {
    let mut bytes = [0x5a; 20];
    bytes[..4].copy_from_slice(&swarm.wrapping_mul(0x9e37_79b9).to_be_bytes());
    bytes[4..8].copy_from_slice(&swarm.to_be_bytes());
    InfoHash(bytes)
}

/// Returns the address of a peer. Odd-numbered swarms use IPv6.
pub fn peer(swarm: u32, number: u32) -> PeerAddr {
    let [_, b, c, d] = number.to_be_bytes();
    let ip: IpAddr = match swarm % 2 {
        0 => Ipv4Addr::new(10, b, c, d).into(),
        _ => Ipv6Addr::from(0x2001_0db8_u128 << 96 | u128::from(number)).into(),
    };
    PeerAddr::new(ip, 6881)
}
