//! Plans for the small clusters that most operators run, whose nodes are stopped and started on purpose.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tidings_common::clock::Uptime;

use super::{Event, NodeSpec, Plan, Profile, STEP, Seeds, Tracker, WARMUP_END, secs};
use crate::sim::sickness::{Scope, Sickness};

const MAX_NODES: usize = 5;

impl Plan {
    /// Generates a plan with graceful restarts. One in four is a rolling restart.
    pub fn with_restarts(seed: u64) -> Self {
        Self::of(seed, if seed.is_multiple_of(4) { Profile::Rolling } else { Profile::Restarts })
    }

    /// Generates a plan that an operator fills in as it runs. Three in five are of a private tracker.
    pub fn with_operator(seed: u64) -> Self {
        Self::of(seed, if seed % 5 < 3 { Profile::Years } else { Profile::Operations })
    }

    pub(super) fn operated(mut self, random: &mut SmallRng) -> Self {
        self.disks = (0..3).collect();
        self.hint_bytes = 64 << 10;
        self.local_latency = STEP;
        if self.profile == Profile::Years {
            let nodes = vec![NodeSpec { region: 0, clock: 0 }; 3];
            return Self {
                tracker: Tracker::Private,
                regions: 1,
                nodes,
                gossip_loss: 0.0,
                faults_end: Uptime::MAX,
                ..self
            };
        }
        if self.profile == Profile::Counts {
            let regions = random.random_range(1..4);
            let nodes = (0..3).map(|node| NodeSpec { region: node % regions, clock: 0 }).collect();
            return Self {
                tracker: Tracker::Closed,
                regions,
                nodes,
                webtorrent: false,
                chitchat: false,
                faults_end: Uptime::MAX,
                ..self
            };
        }
        self.regions = random.random_range(2..4);
        self.nodes = (0..self.regions).map(|region| NodeSpec { region, clock: 0 }).collect();
        self.tracker = if random.random_bool(0.5) { Tracker::Open } else { Tracker::Closed };
        self.seeds = if random.random_bool(0.5) { Seeds::FirstOnly } else { Seeds::FirstThree };
        // An ordinary import takes up to a second to reach another node.
        self.wan.bandwidth = Some(24_000);
        // Download counts are settled only minutes after the TTL.
        let faults_end = if random.random_bool(0.15) { 700 } else { 280 };
        Self { clients: 2, faults_end: Uptime::from_secs(faults_end), end: Uptime::from_secs(faults_end + 50), ..self }
    }

    pub(super) fn rolling_restart(&mut self, random: &mut SmallRng) {
        self.small_cluster(random, 2);
        let mut order: Vec<usize> = (0..self.nodes.len()).chain(0..self.nodes.len()).collect();
        order.shuffle(random);
        for node in order {
            let down = Duration::from_millis(random.random_range(0..1_500));
            self.events.push((WARMUP_END, Event::Stop { node, down }));
        }
    }

    pub(super) fn restarts(&mut self, random: &mut SmallRng) {
        self.small_cluster(random, 1);
        let mut total = self.nodes.len();
        let mut at = WARMUP_END;
        while at < self.faults_end.saturating_sub(secs(5)) {
            let node = random.random_range(0..total);
            match random.random_range(0..10) {
                0 if total < MAX_NODES => {
                    total += 1;
                    self.events.push((at, Event::Join { region: random.random_range(0..self.regions), clock: 0 }));
                }
                // The first node stays, because it is the seed of all others.
                1 if node > 0 => self.events.push((at, Event::Leave { node })),
                // All nodes stop, at once or one after another.
                2 => {
                    let gap = Duration::from_millis(random.random_range(0..1_500));
                    for turn in 0..total {
                        let event = Event::Stop { node: (node + turn) % total, down: downtime(random) };
                        self.events.push(((at + gap * turn as u32).min(self.faults_end), event));
                    }
                }
                _ => self.events.push((at, Event::Stop { node, down: downtime(random) })),
            }
            at += Duration::from_millis(random.random_range(0..9_000));
        }
        if random.random_bool(0.5) {
            for _ in 0..random.random_range(1..5) {
                self.add_fault(random);
            }
        }
    }

    /// Draws at least `fewest` nodes in up to three regions, and decides which have disks and seeds.
    fn small_cluster(&mut self, random: &mut SmallRng, fewest: usize) {
        let count = [1, 2, 2, 2, 3, 3, 3, 3, 4, MAX_NODES][random.random_range(0..10)].max(fewest);
        self.regions = random.random_range(1..=count.min(3));
        let region = |node| if node < self.regions { node } else { random.random_range(0..self.regions) };
        self.nodes = (0..count).map(region).map(|region| NodeSpec { region, clock: 0 }).collect();
        let share_with_disk = [0.0, 0.5, 1.0][random.random_range(0..3)];
        self.disks = (0..MAX_NODES).filter(|_| random.random_bool(share_with_disk)).collect();
        self.seeds = if random.random_bool(0.4) { Seeds::FirstOnly } else { Seeds::FirstThree };
        // The first announces are still alive at the end.
        self.faults_end = Uptime::from_secs(45);
        self.end = Uptime::from_secs(90);
    }

    fn add_fault(&mut self, random: &mut SmallRng) {
        let at = Uptime::ZERO + random.random_range(WARMUP_END.since_start()..self.faults_end.since_start() - secs(3));
        let time = Duration::from_millis(random.random_range(500..12_000));
        let node = random.random_range(0..self.nodes.len());
        match random.random_range(0..6) {
            0 => self.events.push((at, Event::Crash { node, down: time, silent: random.random_bool(0.5) })),
            1 => self.events.push((at, Event::Sick { sickness: Sickness::random(Scope::Node(node), random), time })),
            2 => self.starve(random, at),
            3 | 4 if self.nodes.len() > 1 => self.events.push((at, self.network_event(random, node, time))),
            _ => self.events.push((at, Event::Stall { node, time })),
        }
    }

    /// Pauses all nodes again and again for three seconds, each at its own times.
    fn starve(&mut self, random: &mut SmallRng, from: Uptime) {
        for node in 0..self.nodes.len() {
            for second in 0..3 {
                let at = from + secs(second) + Duration::from_millis(random.random_range(0..300));
                self.events
                    .push((at, Event::Stall { node, time: Duration::from_millis(random.random_range(100..700)) }));
            }
        }
    }
}

/// Draws the time for which a node stays stopped. It may exceed the rebalance delay.
fn downtime(random: &mut SmallRng) -> Duration {
    let longest = if random.random_bool(0.5) { 2_000 } else { 20_000 };
    Duration::from_millis(random.random_range(0..longest))
}
