//! Availability: a running node responds to every request within 600 ms, even while other nodes fail, and a client
//! that tries all nodes of its region gets a response if any of them is running.
//!
//! Only while the node forwards to another region, or over slowed links, may each of its two attempts take longer, by
//! the allowance of the link. It may reject the requests that meet the restart of one of its own owner actors.
//!
//! A node of an open tracker is running in this sense from 20 s after its start, whatever its history. Only a first
//! transfer of lists that still makes progress extends that time.

use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::sim::World;
use crate::sim::clients::CLIENT_TIMEOUT;
use crate::sim::plan::{Profile, Tracker, name};

pub const NAME: &str = "availability";
/// The longest time from the start of a node to its first answer.
pub const MAX_STARTUP: Duration = Duration::from_secs(20);
/// Time for a node to notice that its lists are complete.
const REACTION_TIME: Duration = Duration::from_millis(250);
/// Twice `cluster.request_timeout`, plus local processing and two simulation steps.
const MAX_LATENCY: Duration = Duration::from_millis(600 + 40);
/// Time for an owner actor to restart, plus rounding to simulation steps.
const RESTART_WINDOW: Duration = Duration::from_millis(20 + 40);

/// Time for which a slowdown affects the measured round trip: the last delayed pong, then the next ping.
const REMEASURE_PERIOD: Duration = Duration::from_secs(2);

/// Returns the earliest time at which a slowdown may still determine the round trip to `node`. A link is remeasured
/// only while the node responds, so a fault that follows a slowdown preserves the slow measurement.
fn measured_since(world: &World, node: usize, region: usize) -> Uptime {
    let faults = world.faults.lock();
    let last_crash = faults.crashes.iter().rfind(|crash| crash.node == node);
    let is_down = world.nodes.lock()[&node].running.is_none();
    let last_seen = last_crash.filter(|_| is_down).map_or(world.now(), |crash| crash.at);
    let in_region = faults.net.iter().rev().filter(|fault| fault.regions[region]);
    in_region.fold(last_seen.saturating_sub(REMEASURE_PERIOD), |since, fault| match fault.until {
        Some(until) if until < since => since,
        _ => since.min(fault.from.saturating_sub(REMEASURE_PERIOD)),
    })
}

/// Records that a node is forwarding a request.
pub fn record_forward(world: &World, from: usize, to: usize) {
    let region = world.nodes.lock()[&to].region;
    let now = world.now();
    let since = measured_since(world, to, region);
    // A link that is opened during a sickness takes its neighbour for distant.
    let is_slowed = world.plan.has_slowdown(since, now) || world.faults.lock().spells(since, now).next().is_some();
    let mut nodes = world.nodes.lock();
    if nodes[&from].region == region && !is_slowed {
        return;
    }
    let node = nodes.get_mut(&from).expect("registered");
    if let Some((link, _)) = node.running.as_ref().and_then(|running| running.remote(&name(to))) {
        node.distant_forwards.push((now, link.timeout(Duration::ZERO)));
    }
}

/// Returns the time that a node may take for a request whose attempts begin between two times. The allowance of one
/// attempt lets the next begin that much later.
fn max_latency(world: &World, node: usize, from: Uptime, to: Uptime) -> Duration {
    let nodes = world.nodes.lock();
    let mut greatest = Duration::ZERO;
    for &(at, allowance) in &nodes[&node].distant_forwards {
        if (from..=to + greatest).contains(&at) {
            greatest = greatest.max(allowance);
        }
    }
    MAX_LATENCY + 2 * greatest
}

/// Checks a node's response. `shed` is set if the node shed load while it handled the request.
pub fn check_response(world: &World, node: usize, start_time: Uptime, ok: bool, shed: bool) {
    world.checked(NAME);
    let took = world.now().duration_since(start_time);
    // Only bursts can legitimately exceed `limits.max_in_flight`.
    let may_reject = shed && !world.plan.bursts.is_empty();
    let may_be_lost = world.plan.has_owner_failure(node, start_time.saturating_sub(RESTART_WINDOW), world.now());
    if !ok && !may_reject && !may_be_lost {
        world.violated(NAME, format!("{} rejected a request", name(node)));
    } else if took > max_latency(world, node, start_time, start_time + MAX_LATENCY) {
        world.violated(NAME, format!("{} took {took:?} to respond", name(node)));
    }
}

/// Checks an announce that failed on every node. `timeouts` has the node and send time of each attempt that timed out.
///
/// A timeout is acceptable only if that node was down, stalled or waiting for a distant holder during the attempt.
pub fn check_timeouts(world: &World, region: usize, timeouts: &[(usize, Uptime)]) {
    for &(node, sent) in timeouts {
        let serving = world.nodes.lock()[&node].serving.is_some_and(|since| since <= sent);
        let stalled = world.faults.lock().stalled(node, sent, sent + CLIENT_TIMEOUT);
        if serving && !stalled && max_latency(world, node, sent, sent + CLIENT_TIMEOUT) < CLIENT_TIMEOUT {
            world.violated(NAME, format!("no node of region {region} responded, although {} is up", name(node)));
        }
    }
}

/// Checks that every node has begun to listen in time, and that those of an open tracker also answer.
pub fn check_startups(world: &World) {
    let now = world.now();
    for (node, state) in world.nodes.lock().iter_mut().filter(|(_, state)| now > state.started + MAX_STARTUP) {
        let Some(running) = &state.running else { continue };
        if running.view().tables.moved_bytes() >= 64 << 10 {
            state.copied_at = Some(now);
        }
        let listens = running.member.lifecycle.borrow().status().listens;
        let refuses = world.plan.tracker == Tracker::Open && running.member.access.lists().refuses_clients();
        let is_late = !listens || (refuses && state.copied_at.is_none_or(|at| now > at + REACTION_TIME));
        if is_late && !world.faults.lock().stalled(*node, state.started, now) {
            world.violated(NAME, format!("{} does not answer its clients yet", name(*node)));
        }
    }
}

/// Checks that the final reads completed.
pub fn check_final(world: &World) {
    if world.plan.profile != Profile::Steady && world.oracle.lock().final_reads_done < world.plan.regions {
        world.violated(NAME, "the final reads did not complete");
    }
}
