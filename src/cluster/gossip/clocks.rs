//! How far the clocks of other nodes are from this node's, as their sealed datagrams show.
//!
//! A datagram contains the time at which it was sealed. It is opened a little later, so its sender always seems further
//! behind than it is; the fastest datagram of the last seconds gives the best reading.
//!
//! Datagrams that are more than [`MAX_SKEW`] off are measured, but not accepted. Anyone can repeat them, and an old
//! datagram looks like one from a node whose clock is behind. So such a reading counts only if it is newer than all
//! others of its sender, and if no other start of that node is known to be right.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::membership::member::NodeId;
use tidings_common::clock::Now;
use tidings_swarm::MAX_SKEW;

/// A node that was not heard for this long has no reading.
const FRESH: Duration = Duration::from_secs(60);
/// How long the reading of the fastest datagram counts.
const BEST: Duration = Duration::from_secs(3);
/// The most nodes that are remembered.
const MAX_NODES: usize = 1024;

const BOUND: u64 = MAX_SKEW.as_millis() as u64;

/// What an authentic datagram says about its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealHeader {
    /// Random, one for each start of a node.
    pub session: u64,
    /// Greater for later datagrams.
    pub counter: u64,
    /// When it was sealed, in milliseconds since the Unix epoch.
    pub wall: u64,
    pub node: NodeId,
    /// The sender holds partitions.
    pub established: bool,
}

/// The clock of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockReading {
    pub node: NodeId,
    /// How many milliseconds it is ahead of this node's clock; negative if it is behind.
    pub millis: i64,
    /// The node holds partitions.
    pub established: bool,
}

impl ClockReading {
    /// Whether it is too far from this node's clock for both to be in one cluster.
    pub fn is_far(&self) -> bool {
        is_far(self.millis)
    }
}

fn is_far(millis: i64) -> bool {
    millis.unsigned_abs() > BOUND
}

/// The clocks of other nodes, and whether this node holds partitions, which its datagrams also say.
#[derive(Debug, Default)]
pub struct Clocks {
    /// This node holds partitions.
    established: AtomicBool,
    known: Mutex<HashMap<NodeId, KnownClock>>,
}

#[derive(Debug)]
struct KnownClock {
    session: u64,
    counter: u64,
    wall: u64,
    /// The best reading, and the uptime when it was made.
    millis: i64,
    measured: Duration,
    /// The uptime when the node was last heard.
    heard: Duration,
    established: bool,
    warned: Level,
}

/// How far off a clock is, for the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Fine,
    /// More than half of [`MAX_SKEW`].
    Half,
    /// More than [`MAX_SKEW`].
    Far,
}

impl Clocks {
    /// Sets whether this node's datagrams say that it holds partitions.
    pub fn set_established(&self, established: bool) {
        self.established.store(established, Ordering::Relaxed);
    }

    pub(super) fn established(&self) -> bool {
        self.established.load(Ordering::Relaxed)
    }

    /// Measures the clock of an authentic datagram's sender. Logs it when it gets far off.
    pub fn measure(&self, sealed: &SealHeader, now: Now) {
        let millis = difference(sealed.wall, now.wall_millis);
        let mut known = self.known.lock();
        if let Some(known) = known.get_mut(&sealed.node) {
            return known.measure(sealed, millis, now.uptime);
        }
        if known.len() >= MAX_NODES {
            known.retain(|_, known| now.uptime.saturating_sub(known.heard) <= FRESH);
        }
        if known.len() < MAX_NODES {
            let mut fresh = KnownClock::new(sealed, millis, now.uptime);
            fresh.warn(&sealed.node);
            known.insert(sealed.node.clone(), fresh);
        }
    }

    /// The clocks of the nodes that were heard within the last minute, in the order of their names.
    pub fn readings(&self, uptime: Duration) -> Vec<ClockReading> {
        let known = self.known.lock();
        let fresh = known.iter().filter(|(_, known)| uptime.saturating_sub(known.heard) <= FRESH);
        let mut readings: Vec<_> = fresh
            .map(|(node, known)| ClockReading {
                node: node.clone(),
                millis: known.millis,
                established: known.established,
            })
            .collect();
        readings.sort_by(|a, b| a.node.cmp(&b.node));
        readings
    }
}

impl KnownClock {
    fn new(sealed: &SealHeader, millis: i64, uptime: Duration) -> Self {
        Self {
            session: sealed.session,
            counter: sealed.counter,
            wall: sealed.wall,
            millis,
            measured: uptime,
            heard: uptime,
            established: sealed.established,
            warned: Level::Fine,
        }
    }

    fn measure(&mut self, sealed: &SealHeader, millis: i64, uptime: Duration) {
        let warned = self.warned;
        if sealed.session != self.session {
            // One that is far off may be a replay; one that is near has passed the replay check.
            let believed = !is_far(self.millis) && uptime.saturating_sub(self.heard) <= FRESH;
            if is_far(millis) && (believed || sealed.wall <= self.wall) {
                return;
            }
            *self = Self { warned, ..Self::new(sealed, millis, uptime) };
        } else if sealed.counter <= self.counter {
            return;
        } else {
            let measured = if millis >= self.millis || uptime.saturating_sub(self.measured) > BEST {
                (millis, uptime)
            } else {
                (self.millis, self.measured)
            };
            *self = Self { warned, ..Self::new(sealed, measured.0, uptime) };
            self.measured = measured.1;
        }
        self.warn(&sealed.node);
    }

    /// Logs one line beyond half of the bound and one beyond the bound; again only after the clock was well within it.
    fn warn(&mut self, node: &NodeId) {
        let level = match self.millis.unsigned_abs() {
            off if off > BOUND => Level::Far,
            off if off > BOUND / 2 => Level::Half,
            off if off < BOUND / 4 => Level::Fine,
            _ => return,
        };
        if level > self.warned {
            let (seconds, side) = (self.millis.unsigned_abs() as f64 / 1000.0, side(self.millis));
            if level == Level::Far {
                tracing::warn!(
                    event = "clock_refused",
                    %node,
                    "the clock of {node} is {seconds:.1} s {side} this node's, more than {MAX_SKEW:?}: the two take no part \
                     in one cluster until an NTP service has set the wrong one"
                );
            } else {
                tracing::warn!(
                    event = "clock_skewed",
                    %node,
                    "the clock of {node} is {seconds:.1} s {side} this node's; beyond {MAX_SKEW:?} it would be refused: run an \
                     NTP service on both"
                );
            }
        }
        // Near the bound it may go back and forth.
        self.warned = if level == Level::Fine { level } else { level.max(self.warned) };
    }
}

/// "ahead of" or "behind".
pub(crate) fn side(millis: i64) -> &'static str {
    if millis < 0 { "behind" } else { "ahead of" }
}

fn difference(theirs: u64, ours: u64) -> i64 {
    let off = i64::try_from(theirs.abs_diff(ours)).unwrap_or(i64::MAX);
    if theirs < ours { -off } else { off }
}

#[cfg(test)]
mod tests;
