//! Log of injected faults. Invariants use it to exempt the operations that a fault can affect.

use std::time::Duration;

use tidings_common::clock::Uptime;

use super::sickness::Sickness;

/// A stall, cut, split or slowdown of the network.
#[derive(Clone, Copy, Debug)]
pub struct NetFault {
    pub from: Uptime,
    /// `None` while the fault is active.
    pub until: Option<Uptime>,
    /// The affected regions.
    pub regions: [bool; 3],
}

#[derive(Clone, Copy, Debug)]
pub struct Crash {
    pub node: usize,
    pub region: usize,
    pub at: Uptime,
}

/// An interval during which a node is paused and its messages are held.
#[derive(Clone, Copy, Debug)]
pub struct Stall {
    pub node: usize,
    pub from: Uptime,
    pub until: Uptime,
}

/// An interval of sickness. Unlike a [`NetFault`], it only delays replication, and excuses no loss.
#[derive(Clone, Copy, Debug)]
pub struct Spell {
    pub sickness: Sickness,
    pub from: Uptime,
    pub until: Uptime,
    /// The longest delay of a segment.
    pub max_delay: Duration,
}

#[derive(Debug, Default)]
pub struct FaultLog {
    pub net: Vec<NetFault>,
    pub crashes: Vec<Crash>,
    /// When nodes have started again.
    pub restarts: Vec<Uptime>,
    /// Sorted by start time.
    pub stalls: Vec<Stall>,
    pub spells: Vec<Spell>,
}

/// Time allowed after a network fault for links to reconnect and anti-entropy to finish.
pub const REPAIR_PERIOD: Duration = Duration::from_secs(25);

/// Time in which a change reaches all replicas on a healthy network.
const REPLICATION_LAG: Duration = Duration::from_millis(600);

impl FaultLog {
    /// Returns the spells that are active at any point between two times.
    pub fn spells(&self, from: Uptime, to: Uptime) -> impl Iterator<Item = &Spell> {
        self.spells.iter().filter(move |spell| spell.from <= to && spell.until > from)
    }

    /// Returns how long sickness may hold up a change that was made at `at`: for the round trip that reopens its link
    /// or frees its window, or for the two hops of a relay. It is zero without sickness.
    pub fn sick_delay(&self, at: Uptime) -> Duration {
        let delays = self.spells.iter().map(|spell| (spell, 2 * spell.max_delay));
        let affecting = delays.filter(|(spell, delay)| spell.from <= at + REPLICATION_LAG && at < spell.until + *delay);
        affecting.map(|(_, delay)| delay).sum()
    }

    /// Whether a network fault affected a region between two times, including the time for its repair.
    pub fn net(&self, region: usize, from: Uptime, to: Uptime) -> bool {
        let touches = |fault: &&NetFault| fault.regions[region] && fault.from <= to;
        self.net.iter().filter(touches).any(|fault| fault.until.is_none_or(|until| until + REPAIR_PERIOD >= from))
    }

    /// Whether `node` was stalled at any point between two times.
    pub fn stalled(&self, node: usize, from: Uptime, to: Uptime) -> bool {
        self.stalls.iter().any(|stall| stall.node == node && stall.from <= to && stall.until >= from)
    }

    /// The total time between `from` and `to` during which at least one node was stalled.
    pub fn stall_time(&self, mut from: Uptime, to: Uptime) -> Duration {
        let mut total = Duration::ZERO;
        for stall in &self.stalls {
            total += stall.until.min(to).duration_since(stall.from.max(from));
            from = from.max(stall.until);
        }
        total
    }

    /// The time by which the last replica in the region has a change that was made at `at`.
    pub fn replicated(&self, region: usize, at: Uptime) -> Uptime {
        let lag = REPLICATION_LAG + self.sick_delay(at);
        let touches = |fault: &&NetFault| fault.regions[region] && fault.from <= at + lag;
        let late = self.net.iter().filter(touches).filter_map(|fault| {
            let until = fault.until.unwrap_or(Uptime::ZERO + Duration::MAX / 2) + Duration::from_secs(8);
            (until >= at).then_some(until)
        });
        late.max().unwrap_or_default().max(at + lag)
    }

    /// The number of distinct nodes of a region that crashed between two times.
    pub fn crashed(&self, region: usize, from: Uptime, to: Uptime) -> usize {
        let in_time = |crash: &&Crash| crash.region == region && (from..=to).contains(&crash.at);
        let mut nodes: Vec<_> = self.crashes.iter().filter(in_time).map(|crash| crash.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.len()
    }
}
