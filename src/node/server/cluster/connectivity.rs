//! Detects network faults between nodes by comparing gossip, outbound links and inbound links.
//!
//! Time is counted in checks, so that a pause of this process does not look like silence of the others.
//!
//! Deltas travel on connections that their sender opens. A node whose RPC port is blocked can thus still pull
//! partitions, but its copies fall behind at once. If it reaches another holder and receives nothing on inbound links,
//! it therefore forwards all requests and fails its readiness check.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::ActorRef;
use tidings_cluster::link::{IDLE_PING_INTERVAL, Link};
use tidings_cluster::membership::{PHI_THRESHOLD, Seed};
use tidings_cluster::{NodeDescriptor, NodeId};
use tidings_config::Replicate;
use tidings_tracker::lifecycle::{Company, SharedLifecycle};
use tidings_tracker::member::{ClusterView, Connectivity, FaultLayer, ISOLATION_TIMEOUT, NetworkFault};
use tidings_tracker::partition::{ClusterState, KnownMember, Liveness, ManagerMessage};
use tokio::time::sleep;

use super::GOSSIP_INTERVAL;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECKS_PER_DIAGNOSIS: u32 = 4;
/// Time for which a fault must last. Longer than failure detection or a reconnect takes, even between regions.
const FAULT_DELAY: Duration = Duration::from_secs(10);
/// Silence on all inbound links after which this node is unreachable.
const INBOUND_TIMEOUT: Duration = Duration::from_secs(7);
/// Replication lag, in seconds, from which a lack of progress is a fault.
const STALL_LAG: f64 = 10.0;
/// Maximum number of faults reported at a time.
const MAX_FAULTS: usize = 16;

// The order of the failure detectors' timeouts. `Duration` has no constant `<`.
const _: () = {
    let gossip_timeout = GOSSIP_INTERVAL.saturating_mul(PHI_THRESHOLD).as_millis();
    let inbound_timeout = INBOUND_TIMEOUT.as_millis();
    let isolation_timeout = ISOLATION_TIMEOUT.as_millis();
    assert!(IDLE_PING_INTERVAL.as_millis() < inbound_timeout, "an idle link must not look like a blocked port");
    assert!(inbound_timeout < isolation_timeout, "of two nodes, the one whose port is open must stay ready");
    assert!(gossip_timeout < isolation_timeout, "a node must stay ready if all others have merely crashed");
    assert!(gossip_timeout < FAULT_DELAY.as_millis(), "a crash must not be reported as a network fault");
};

/// A network fault. Variants are ordered by importance.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum Fault {
    #[error(
        "no other node connects to this node at TCP {0}, so it receives no replication: open that port, or correct \
         cluster.advertise_host and cluster.advertise_rpc_port"
    )]
    Unreachable(SocketAddr),
    #[error(
        "found no other node through the seeds {0}: check that a seed resolves and is running, that UDP passes in both \
         directions, and that cluster.name and the gossip keys match"
    )]
    NoSeed(String),
    #[error(
        "{node} advertises {addr}, which leads back to this host: correct its cluster.advertise_host and check its \
         /etc/hosts"
    )]
    LoopsBack { node: NodeId, addr: SocketAddr },
    #[error("the link to {node} at TCP {addr} is rejected: {reason}")]
    Rejected { node: NodeId, addr: SocketAddr, reason: String },
    #[error(
        "gossip lists {node} as alive, but it does not respond at TCP {addr}: check firewalls, the path MTU, and its \
         cluster.advertise_host and cluster.advertise_rpc_port"
    )]
    NoOutbound { node: NodeId, addr: SocketAddr },
    #[error("{node} responds to RPCs, but does not connect to this node at TCP {addr}: check firewalls on both sides")]
    NoInbound { node: NodeId, addr: SocketAddr },
    #[error(
        "{0} responds to RPCs, but its gossip is not arriving: unless it is short of CPU, open the UDP port of \
         cluster.gossip_listen, on this node first"
    )]
    NoGossip(NodeId),
    #[error(
        "{0} responds to pings, but replication to it is stalled: check for an MTU black hole, which \
         net.ipv4.tcp_mtu_probing=1 works around, and for a saturated link"
    )]
    Stalled(NodeId),
    #[error(
        "{node} is out of the cluster, but a process runs at its address {addr} and may be serving clients alone: \
         compare its keys and cluster.name with this node's, or stop it. The handshake fails with: {reason}"
    )]
    Outsider { node: NodeId, addr: SocketAddr, reason: String },
}

impl Fault {
    const fn layer(&self) -> FaultLayer {
        match self {
            Self::Outsider { .. } => FaultLayer::Admission,
            _ => FaultLayer::Network,
        }
    }
}

/// Publishes and logs the node's connectivity, and tells the manager when its copies receive no deltas.
pub(super) async fn watch(
    mut me: NodeDescriptor,
    view: Arc<ClusterView>,
    manager: ActorRef<ManagerMessage>,
    lifecycle: SharedLifecycle,
) {
    let mut inbound = InboundMonitor::default();
    let mut faults = LastingFaults::default();
    let mut previous = view.status.now.load_full();
    for check in (0..CHECKS_PER_DIAGNOSIS).cycle() {
        sleep(view.clock.until_tick(CHECK_INTERVAL)).await;
        if let Some(membership) = view.membership.upgrade() {
            [_, me.link] = membership.addrs();
        }
        let status = view.status.now.load_full();
        // A gateway node needs no deltas.
        let unreachable = me.weight > 0 && inbound.is_unreachable(view.links.inbound().bytes_in, holders(&me, &status));
        let changed = unreachable != view.connectivity.load().unreachable.is_some();
        if changed {
            // The manager stops only at node shutdown.
            let _ = manager.cast(ManagerMessage::Unreachable(unreachable));
        }
        if check == 0 {
            let stalled = stalled(&previous, &status).map(|node| (node.clone(), Fault::Stalled(node)));
            let mut found = diagnose(&me, &view, &status, unreachable);
            // Once the seeds have worked, being alone means that the others have left or are down.
            let has_found_others = matches!(lifecycle.borrow().status().company, Company::Since(_));
            found.retain(|_, fault| !(has_found_others && matches!(fault, Fault::NoSeed(_))));
            // Any other fault of a node is the cause of its stall, and replaces it.
            faults.update(stalled.chain(found).collect());
            previous = status;
        }
        if changed || check == 0 {
            let is_lasting = faults.reported.iter().any(|fault| fault.node == me.id);
            let awaits_first_link = unreachable && inbound.bytes_in == 0 && !is_lasting;
            let unreachable = unreachable.then(|| Fault::Unreachable(me.link).to_string());
            let faults = faults.reported.clone();
            view.connectivity.store(Arc::new(Connectivity { unreachable, awaits_first_link, faults }));
        }
    }
}

/// Returns the reachable nodes whose oldest unacknowledged delta has not changed since the previous diagnosis.
fn stalled(previous: &ClusterState, status: &ClusterState) -> impl Iterator<Item = NodeId> {
    // The status is published at the manager's ticks, so the lag grows by slightly more or less than the interval.
    let min_growth = 0.75 * (CHECK_INTERVAL * CHECKS_PER_DIAGNOSIS).as_secs_f64();
    let is_stalled = move |member: &&KnownMember| {
        let before = previous.member(&member.id).and_then(KnownMember::lag_seconds);
        let lags = before.zip(member.lag_seconds()).filter(|_| member.state == Liveness::Up);
        lags.is_some_and(|(before, lag)| lag >= STALL_LAG && lag - before >= min_growth)
    };
    status.members.iter().filter(is_stalled).map(|member| NodeId::from(member.id.as_str()))
}

/// The live nodes that hold partitions.
#[derive(Clone, Copy)]
enum Holders {
    /// Another holder responds to this node's RPCs.
    Reachable,
    OnlyThisNode,
    NoneReachable,
}

fn holders(me: &NodeDescriptor, status: &ClusterState) -> Holders {
    // Requests are never forwarded across a residency boundary.
    let may_serve =
        |it: &KnownMember| it.region == me.region.as_str() || [it.replicate, me.replicate] == [Replicate::Full; 2];
    let others = || status.members.iter().filter(|it| it.held > 0 && it.id != me.id.as_str() && may_serve(it));
    if others().any(|member| member.state == Liveness::Up) {
        Holders::Reachable
    } else if status.held > 0 && others().all(|member| !member.state.is_alive()) {
        Holders::OnlyThisNode
    } else {
        Holders::NoneReachable
    }
}

/// Detects that this node reaches a holder while no node reaches it. Links send pings, so they are never silent.
#[derive(Default)]
struct InboundMonitor {
    bytes_in: u64,
    /// Remaining tolerance for silence. A joining node has none until its first inbound link.
    grace: Duration,
}

impl InboundMonitor {
    /// Records one check. `bytes_in` is the total received on inbound links.
    fn is_unreachable(&mut self, bytes_in: u64, holders: Holders) -> bool {
        let received = std::mem::replace(&mut self.bytes_in, bytes_in) != bytes_in;
        self.grace = match holders {
            _ if received => INBOUND_TIMEOUT,
            Holders::OnlyThisNode => INBOUND_TIMEOUT,
            Holders::Reachable => self.grace.saturating_sub(CHECK_INTERVAL),
            Holders::NoneReachable => return false,
        };
        self.grace.is_zero()
    }
}

/// Returns the current fault of each node, including transient ones.
fn diagnose(
    me: &NodeDescriptor,
    view: &ClusterView,
    status: &ClusterState,
    unreachable: bool,
) -> BTreeMap<NodeId, Fault> {
    let mut faults = BTreeMap::new();
    let Some(membership) = view.membership.upgrade() else { return faults };
    if unreachable {
        faults.insert(me.id.clone(), Fault::Unreachable(me.link));
    } else if status.members.len() <= 1 && view.conflict.borrow().is_none() {
        let seeds: Vec<_> = membership.seeds().iter().map(Seed::to_string).collect();
        if !seeds.is_empty() {
            faults.insert(me.id.clone(), Fault::NoSeed(seeds.join(", ")));
        }
    }

    let members = membership.members().borrow().clone();
    let inbound = view.links.inbound_nodes();
    for link in view.links.all() {
        let node = link.target().id.clone();
        let addr = link.target().addr;
        let loops_back = addr == me.link || addr.ip().is_loopback() && !me.link.ip().is_loopback();
        // Its silence is not the network's fault, and a health condition names the cause.
        if view.clocks.is_starved(&node, view.clock.uptime()) {
            continue;
        }
        let fault = match (members.get(&node).is_some_and(|member| member.alive), link.is_routable()) {
            (true, false) if loops_back => Fault::LoopsBack { node, addr },
            (true, false) => match link.status().refusal {
                Some(reason) => Fault::Rejected { node, addr, reason },
                None => Fault::NoOutbound { node, addr },
            },
            // A starved node drops the gossip that it reads too late.
            (false, true) if view.clocks.starved() => continue,
            (false, true) => Fault::NoGossip(node),
            (true, true) if !unreachable && !inbound.contains(&node) => Fault::NoInbound { node, addr: me.link },
            (true, true) => continue,
            // This node's own exclusion explains the rejections.
            (false, false) if view.is_revoked.load(Relaxed) || view.conflict.borrow().is_some() => continue,
            (false, false) => match outsider(node, addr, current_refusal(&link), &status.members) {
                Some(fault) => fault,
                None => continue,
            },
        };
        faults.insert(link.target().id.clone(), fault);
    }
    faults
}

/// Returns why the latest handshake was rejected, unless the process has gone since or was revoked on purpose.
fn current_refusal(link: &Link) -> Option<String> {
    link.status().refusal.filter(|_| link.connect_failure().is_none() && !link.is_revoked())
}

/// Returns the fault of a member that has left or is down, if its address rejects handshakes.
fn outsider(node: NodeId, addr: SocketAddr, refusal: Option<String>, members: &[KnownMember]) -> Option<Fault> {
    let reason = refusal?;
    let address = addr.to_string();
    let has_successor = members.iter().any(|member| member.state.is_alive() && member.address == address);
    (!has_successor).then_some(Fault::Outsider { node, addr, reason })
}

/// Filters out the transient faults that accompany every join and crash.
#[derive(Default)]
struct LastingFaults {
    /// Time for which each node has had any fault.
    ages: BTreeMap<NodeId, Duration>,
    reported: Vec<NetworkFault>,
}

impl LastingFaults {
    /// Records one diagnosis, and logs what has changed.
    fn update(&mut self, faults: BTreeMap<NodeId, Fault>) {
        self.ages.retain(|node, _| faults.contains_key(node));
        let mut lasting = Vec::new();
        for (node, fault) in faults {
            let age = self.ages.entry(node.clone()).or_default();
            *age += CHECK_INTERVAL * CHECKS_PER_DIAGNOSIS;
            if *age >= FAULT_DELAY {
                lasting.push((fault, node));
            }
        }
        lasting.sort();
        let describe = |(fault, node): (Fault, NodeId)| NetworkFault {
            node,
            layer: fault.layer(),
            description: fault.to_string(),
        };
        let lasting: Vec<_> = lasting.into_iter().take(MAX_FAULTS).map(describe).collect();
        for fault in lasting.iter().filter(|fault| !self.reported.contains(fault)) {
            tracing::warn!(event = "network_fault_detected", "{}", fault.description);
        }
        if lasting.is_empty() && !self.reported.is_empty() {
            tracing::info!(event = "network_faults_cleared", "no network faults remain");
        }
        self.reported = lasting;
    }
}

#[cfg(test)]
mod tests {
    use super::Holders::{NoneReachable, OnlyThisNode, Reachable};
    use super::*;

    #[test]
    fn silence_counts_only_while_a_holder_is_reachable() {
        let mut monitor = InboundMonitor::default();
        let mut unreachable_after = |bytes, holders| {
            let checks = (0..1000).find(|_| monitor.is_unreachable(bytes, holders))?;
            Some(CHECK_INTERVAL * checks)
        };
        let timeout = Duration::from_secs(7);
        assert_eq!(unreachable_after(0, Reachable), Some(Duration::ZERO), "joining");
        assert_eq!(unreachable_after(1, Reachable), Some(timeout), "after the last ping");
        assert_eq!(unreachable_after(1, NoneReachable), None, "there is no node to forward to");
        assert_eq!(unreachable_after(1, Reachable), Some(Duration::ZERO), "a reconnect proves nothing");
        assert_eq!(unreachable_after(1, OnlyThisNode), None, "a lone survivor");
        assert_eq!(
            unreachable_after(1, Reachable),
            Some(timeout - CHECK_INTERVAL),
            "returning nodes get time to connect"
        );
    }

    #[test]
    fn rejection_names_an_outsider_unless_a_member_has_taken_the_address() {
        let addr = SocketAddr::from(([192, 0, 2, 1], 7072));
        let layer = |refusal: Option<&str>, state| {
            let member = KnownMember { state, address: addr.to_string(), ..KnownMember::default() };
            outsider("eu-2".into(), addr, refusal.map(String::from), &[member]).map(|fault| fault.layer())
        };
        assert_eq!(layer(Some("TLS"), Liveness::Left), Some(FaultLayer::Admission));
        assert_eq!(layer(Some("TLS"), Liveness::Up), None);
        assert_eq!(layer(None, Liveness::Left), None);
    }

    #[test]
    fn reports_only_lasting_faults() {
        let mut faults = LastingFaults::default();
        let mut reported_after = |seconds, nodes| {
            let nodes = (0..nodes).map(|number| NodeId::from(format!("eu-{number}").as_str()));
            for _ in 0..seconds {
                faults.update(nodes.clone().map(|node| (node.clone(), Fault::NoGossip(node))).collect());
            }
            faults.reported.len()
        };
        for (seconds, nodes, expected) in [(9, 1, 0), (1, 0, 0), (9, 1, 0), (1, 99, 1), (9, 99, MAX_FAULTS), (1, 0, 0)]
        {
            assert_eq!(reported_after(seconds, nodes), expected);
        }
    }
}
