//! Applies the events of a plan to the simulation, and logs the resulting faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_tracker::lifecycle::Departure;
use tidings_tracker::partition::OwnerIndex;
use turmoil::Sim;

use super::faults::{Crash, NetFault, Spell, Stall};
use super::node::{self, Command};
use super::plan::{self, Event, Firewall, NodeSpec, Profile};
use super::run::STEP;
use super::{NodeState, World, custody};

/// Time after a stall for held messages to reach the node's queues. Exceeds the latency of the slowest link.
const DELIVERY_DELAY: Duration = Duration::from_millis(600);

/// Name under which the failures of owner actors are counted among the checks.
pub const OWNER_FAILURES: &str = "owner failures";

/// A fault that is currently in effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ActiveFault {
    Firewall(usize, Firewall),
    Stall(usize),
    Cut(usize, usize),
    Split(usize),
    Isolate(usize),
    Slow(Duration),
    Sick,
    Clock(usize),
    Down(usize, bool),
}

pub struct Chaos {
    world: Arc<World>,
    next: usize,
    /// Active faults, with their end time and index in the network fault log.
    active: Vec<(Uptime, ActiveFault, Option<usize>)>,
    /// The nodes that are stopping, and for how long they will then be down.
    stopping: BTreeMap<usize, Duration>,
}

impl Chaos {
    pub fn new(world: &Arc<World>) -> Self {
        Self { world: world.clone(), next: 0, active: Vec::new(), stopping: BTreeMap::new() }
    }

    /// Ends expired faults and starts due events.
    pub fn step(&mut self, sim: &mut Sim<'_>) {
        let now = *self.world.time.lock();
        let all_over = now >= self.world.plan.faults_end;
        self.reap_stopped_nodes(sim, now);
        self.end_if(sim, |until, _| now >= until || all_over);
        while let Some((at, event)) = self.world.plan.events.get(self.next).copied()
            && now >= at
            && self.may_go_on(now)
        {
            self.next += 1;
            self.begin(sim, event, now);
        }
        let mut imminent = self.world.plan.events[self.next..].iter().take_while(|(at, _)| *at <= now + STEP);
        if imminent.any(|(_, event)| matches!(event, Event::Crash { .. } | Event::FailOwner { .. })) {
            custody::begin_census(&self.world);
        }
    }

    /// Ends the faults that are selected by their planned end and their kind. Returns whether there were any.
    pub(super) fn end_if(&mut self, sim: &mut Sim<'_>, is_over: impl Fn(Uptime, ActiveFault) -> bool) -> bool {
        let over: Vec<_> = self.active.extract_if(.., |(until, active, _)| is_over(*until, *active)).collect();
        for (_, active, fault) in &over {
            self.end(sim, active);
            if let Some(fault) = fault {
                self.world.faults.lock().net[*fault].until = Some(self.world.now());
            }
        }
        if !over.is_empty() {
            self.connect(sim);
        }
        !over.is_empty()
    }

    /// Whether the next event may begin. A rolling restart goes on as soon as all nodes are ready.
    fn may_go_on(&self, now: Uptime) -> bool {
        let plan = &self.world.plan;
        plan.profile != Profile::Rolling
            || now < plan.faults_end && self.world.nodes.lock().values().all(NodeState::is_ready)
    }

    /// Closes the sockets of the nodes that have exited, and schedules their next start.
    fn reap_stopped_nodes(&mut self, sim: &mut Sim<'_>, now: Uptime) {
        let has_exited = |(_, state): &(&usize, &NodeState)| state.running.is_none() && state.departure.is_some();
        let exited: Vec<usize> = self.world.nodes.lock().iter().filter(has_exited).map(|(node, _)| *node).collect();
        for node in exited {
            if let Some(down) = self.stopping.remove(&node) {
                self.active.push((now + down, ActiveFault::Down(node, false), None));
            }
            self.kill(sim, node);
        }
    }

    fn kill(&self, sim: &mut Sim<'_>, node: usize) {
        self.world.node(node, |state| {
            (state.running, state.serving, state.departure) = (None, None, None);
            // The process must write nothing while it is dropped.
            state.disk.keep_power();
            state.disk.mount();
        });
        sim.crash(plan::name(node));
        self.world.stopped.lock().insert(node);
    }

    /// Starts a node that is down, or that has left.
    pub(super) fn start(&mut self, sim: &mut Sim<'_>, node: usize) {
        self.world.node(node, |state| (state.gone, state.has_left) = (false, false));
        if !self.end_if(sim, |_, active| matches!(active, ActiveFault::Down(other, _) if other == node)) {
            self.end(sim, &ActiveFault::Down(node, false));
        }
    }

    /// Tells a node to stop or to leave. Returns false if it is not running, or has been told already.
    fn depart(&self, node: usize, departure: Departure) -> bool {
        let mut nodes = self.world.nodes.lock();
        let Some(NodeState { running: Some(running), departure: told @ None, .. }) = nodes.get_mut(&node) else {
            return false;
        };
        let _ = running.commands.send(Command::Depart(departure));
        *told = Some(departure);
        drop(nodes);
        self.world.trace(format!("{} is told to {departure:?}", plan::name(node)));
        true
    }

    /// Pauses a node's process until this time.
    fn pause(&self, node: usize, until: Uptime) {
        self.world.node(node, |state| state.paused_until = until);
    }

    /// Applies an event immediately.
    pub fn apply(&mut self, sim: &mut Sim<'_>, event: Event) {
        let now = *self.world.time.lock();
        self.begin(sim, event, now);
    }

    fn is_down(&self, node: usize) -> bool {
        let down = |active: &ActiveFault| matches!(active, ActiveFault::Down(other, _) if *other == node);
        self.active.iter().any(|(_, active, _)| down(active))
            || self.world.nodes.lock().get(&node).is_none_or(|node| node.gone)
    }

    fn begin(&mut self, sim: &mut Sim<'_>, event: Event, now: Uptime) {
        let region = |node: usize| {
            let mut regions = [false; 3];
            regions[self.world.plan.nodes[node].region] = true;
            regions
        };
        let (time, active, regions) = match event {
            Event::Stall { node, time } => {
                self.pause(node, now + time + DELIVERY_DELAY);
                self.world.faults.lock().stalls.push(Stall { node, from: now, until: now + time + DELIVERY_DELAY });
                (time, ActiveFault::Stall(node), Some([true; 3]))
            }
            Event::Cut { from, to, time } => {
                let a = region(from);
                let b = region(to);
                (time, ActiveFault::Cut(from, to), Some([0, 1, 2].map(|at| a[at] || b[at])))
            }
            Event::Split { region, time } => (time, ActiveFault::Split(region), Some([true; 3])),
            Event::Isolate { node, time } => (time, ActiveFault::Isolate(node), Some([true; 3])),
            Event::Firewall { node, firewall, time } => (time, ActiveFault::Firewall(node, firewall), Some([true; 3])),
            Event::Slow { latency, time } => {
                (time, ActiveFault::Slow(latency), (latency > Duration::from_millis(100)).then_some([true; 3]))
            }
            Event::Sick { sickness, time } => {
                let plan = &self.world.plan;
                let latency = if plan.regions > 1 { plan.wan.latency } else { plan.local_latency };
                let until = plan.faults_end.min(now + time);
                let max_delay = sickness.symptom.max_delay(latency);
                self.world.faults.lock().spells.push(Spell { sickness, from: now, until, max_delay });
                (time, ActiveFault::Sick, None)
            }
            Event::Clock { node, millis, time } => {
                self.world.nodes.lock()[&node].offset.store(millis, Relaxed);
                (time, ActiveFault::Clock(node), None)
            }
            Event::Crash { node, down, silent } => {
                if self.is_down(node) {
                    return;
                }
                let region = self.world.plan.nodes[node].region;
                self.world.faults.lock().crashes.push(Crash { node, region, at: now });
                (down, ActiveFault::Down(node, silent), None)
            }
            Event::FailOwner { node, owner } => return self.fail_owner(node, owner),
            Event::Join { region, clock } => return self.join(sim, region, clock),
            Event::Leave { node } => {
                self.depart(node, Departure::Leave);
                return;
            }
            Event::Stop { node, down } => {
                if self.depart(node, Departure::Stop) {
                    self.stopping.insert(node, down);
                }
                return;
            }
        };
        self.world.trace(format!("{event:?}"));
        let fault = regions.map(|regions| {
            let mut faults = self.world.faults.lock();
            faults.net.push(NetFault { from: now, until: None, regions });
            faults.net.len() - 1
        });
        self.active.push((now + time, active, fault));
        self.connect(sim);
        if let Event::Crash { node, .. } = event {
            self.stopping.remove(&node);
            custody::excuse_loss(&self.world, node);
            self.kill(sim, node);
        }
    }

    fn end(&self, sim: &mut Sim<'_>, active: &ActiveFault) {
        match active {
            ActiveFault::Clock(node) => {
                let nodes = self.world.nodes.lock();
                nodes[node].offset.store(nodes[node].clock, Relaxed);
                drop(nodes);
                self.world.trace(format!("clock of {} restored", plan::name(*node)));
            }
            ActiveFault::Down(node, _) => {
                self.connect(sim);
                self.world.trace(format!("{} starts", plan::name(*node)));
                self.world.faults.lock().restarts.push(self.world.now());
                self.world.stopped.lock().remove(node);
                sim.bounce(plan::name(*node));
            }
            ActiveFault::Stall(node) => {
                self.pause(*node, self.world.now() + DELIVERY_DELAY);
                self.world.trace(format!("{} resumes", plan::name(*node)));
            }
            ActiveFault::Sick => self.world.trace("sickness ends"),
            _ => self.world.trace("network fault ends"),
        }
    }

    fn fail_owner(&self, node: usize, owner: usize) {
        let Some(running) = self.world.nodes.lock()[&node].running.clone() else { return };
        let _ = running.commands.send(Command::FailOwner(OwnerIndex(owner)));
        // It loses records as a crash does.
        let crash = Crash { node, region: self.world.plan.nodes[node].region, at: self.world.now() };
        self.world.faults.lock().crashes.push(crash);
        self.world.checked(OWNER_FAILURES);
        self.world.trace(format!("owner {owner} of {} fails", plan::name(node)));
    }

    fn join(&self, sim: &mut Sim<'_>, region: usize, clock: i64) {
        let node = self.world.nodes.lock().len();
        self.world.nodes.lock().insert(node, NodeState::new(&self.world.plan, node, NodeSpec { region, clock }));
        self.world.trace(format!("{} joins {}", plan::name(node), plan::region_name(region)));
        add_node(&self.world, sim, node);
        self.connect(sim);
    }

    /// Applies the combined effect of all active faults to every link.
    fn connect(&self, sim: &Sim<'_>) {
        let nodes: Vec<(usize, usize)> = self.world.nodes.lock().iter().map(|(at, node)| (*at, node.region)).collect();
        let slow = self.active.iter().rev().find_map(|(_, active, _)| match active {
            ActiveFault::Slow(latency) => Some(*latency),
            _ => None,
        });
        let any_active = |test: &dyn Fn(&ActiveFault) -> bool| self.active.iter().any(|(_, active, _)| test(active));
        let stalled = |node: usize| any_active(&|it| matches!(it, ActiveFault::Stall(other) if *other == node));
        let silent = |node: usize| {
            any_active(&|it| *it == ActiveFault::Down(node, true)) || self.world.nodes.lock()[&node].has_absurd_clock()
        };
        let firewalls = self.active.iter().filter_map(|(_, active, _)| match active {
            ActiveFault::Firewall(node, firewall) => Some((*node, *firewall)),
            _ => None,
        });
        *self.world.firewalls.lock() = firewalls.collect();
        let mut cuts = self.world.cuts.lock();
        cuts.clear();
        for (at, (a, region_a)) in nodes.iter().enumerate() {
            let a_name = plan::name(*a);
            for (b, region_b) in &nodes[at + 1..] {
                let b_name = plan::name(*b);
                let latency =
                    if region_a == region_b { self.world.plan.local_latency } else { self.world.plan.wan.latency };
                sim.set_link_latency(a_name.as_str(), b_name.as_str(), latency.max(slow.unwrap_or_default()));
                if stalled(*a) || stalled(*b) {
                    sim.hold(a_name.as_str(), b_name.as_str());
                    continue;
                }
                sim.release(a_name.as_str(), b_name.as_str());
                let apart = silent(*a)
                    || silent(*b)
                    || any_active(&|it| match it {
                        ActiveFault::Isolate(node) => node == a || node == b,
                        ActiveFault::Split(region) => (region == region_a) != (region == region_b),
                        _ => false,
                    });
                let cut = |from: usize, to: usize| {
                    apart || any_active(&|it| matches!(it, ActiveFault::Cut(x, y) if *x == from && *y == to))
                };
                if cut(*a, *b) || cut(*b, *a) {
                    cuts.insert([*a, *b]);
                }
                if cut(*a, *b) {
                    sim.partition_oneway(a_name.as_str(), b_name.as_str());
                }
                if cut(*b, *a) {
                    sim.partition_oneway(b_name.as_str(), a_name.as_str());
                }
            }
            let clients = client_name(*region_a);
            if stalled(*a) {
                sim.hold(a_name.as_str(), clients.as_str());
            } else {
                sim.release(a_name.as_str(), clients.as_str());
            }
        }
    }
}

/// Returns the host name of a region's clients.
pub fn client_name(region: usize) -> String {
    format!("clients-{}", plan::region_name(region))
}

/// Adds a node's host, at its distance from the other regions.
pub fn add_node(world: &Arc<World>, sim: &mut Sim<'_>, node: usize) {
    let shared = world.clone();
    sim.host(plan::name(node), move || node::run(shared.clone(), node));
    let ip = sim.lookup(plan::name(node));
    world.addresses.lock().insert(ip, node);
    for other in (0..node).filter(|other| world.crossing(*other, ip).is_some()) {
        sim.set_link_latency(plan::name(other), ip, world.plan.wan.latency);
    }
}
