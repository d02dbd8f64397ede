//! An announce that a stand-in has confirmed outlives its owner.

use std::net::SocketAddr;
use std::ops::Range;

use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{HEALTHY, NODES, SICK};
use crate::private::info_hash;

/// Enough for each pair of nodes to hold some.
const SWARMS: u32 = 30;
/// The ports of the peers in each swarm.
const PORTS: Range<u16> = 1001..1011;
const OBSERVER: u16 = 9;

const KILLED: &str = HEALTHY[0];
const STAND_IN: &str = HEALTHY[1];

fn has_given_up_on_sick_node(cluster: &Cluster, node: &str) -> bool {
    elements(&cluster.status(node)["members"]).any(|member| member["id"] == SICK && member["state"] != "up")
}

/// Counts the replies that the promise does not cover.
fn unconfirmed_replies(cluster: &Cluster) -> u64 {
    HEALTHY.iter().map(|node| cluster.unreplicated(node) + cluster.replies_from(node, "stale") as u64).sum()
}

/// Announces peers to every swarm while a node is paused. Returns those that were confirmed in all swarms, if any were.
fn announce_during_pause() -> Option<(Cluster, Vec<SocketAddr>)> {
    let mut cluster = Cluster::start(&NODES, &["cluster.ack=replica", "cluster.rebalance_delay=5m"]);
    cluster.signal(SICK, Signal::STOP);
    // An idle link would notice the pause no sooner than gossip.
    for node in HEALTHY {
        let client = Client::new(cluster.announce(node));
        for swarm in 0..SWARMS {
            client.announce(&Announce { info_hash: info_hash(swarm), ..leecher(OBSERVER) });
        }
    }
    // Until then, deltas reach the paused node's socket buffers, and would survive without any hint.
    wait_until("nothing is sent to the paused node", || {
        HEALTHY.iter().all(|node| has_given_up_on_sick_node(&cluster, node))
    });

    let mut confirmed = Vec::new();
    let mut before = unconfirmed_replies(&cluster);
    for (port, node) in PORTS.zip(HEALTHY.into_iter().cycle()) {
        let client = Client::new(cluster.announce(node));
        for swarm in 0..SWARMS {
            client.announce(&Announce { info_hash: info_hash(swarm), ..leecher(port) });
        }
        let after = unconfirmed_replies(&cluster);
        if after == before {
            // The client binds to the node's address.
            confirmed.push(SocketAddr::new(cluster.announce(node).ip(), port));
        }
        before = after;
    }
    (!confirmed.is_empty()).then_some((cluster, confirmed))
}

/// Returns the swarms in which a node does not return all of `peers`.
fn incomplete_swarms(cluster: &Cluster, node: &str, peers: &[SocketAddr]) -> Vec<u32> {
    let client = Client::new(cluster.announce(node));
    let is_incomplete = |swarm: &u32| {
        let reply = client.announce(&Announce { info_hash: info_hash(*swarm), ..leecher(OBSERVER) });
        !peers.iter().all(|peer| reply.peers.contains(peer))
    };
    (0..SWARMS).filter(is_incomplete).collect()
}

#[test]
#[ignore = "slow"]
fn confirmed_peers_survive_their_owner_while_the_replica_is_paused() {
    // Hints end when gossip declares the node dead. On a busy machine, that may be before the first announce.
    let (mut cluster, confirmed) = (0..5).find_map(|_| announce_during_pause()).expect("no stand-in confirmed a peer");
    let swarms = cluster.metric(STAND_IN, "tidings_swarms", &[]) as u32;
    assert!(swarms < SWARMS, "the stand-in holds every swarm itself");

    cluster.signal(KILLED, Signal::KILL);
    cluster.resume(SICK);
    for node in [SICK, STAND_IN] {
        assert_converges(&format!("the swarms that lack peers at {node}"), Vec::new(), || {
            incomplete_swarms(&cluster, node, &confirmed)
        });
    }
}
