//! An announce that two holders apply still counts once.

use std::collections::BTreeMap;
use std::fs;
use std::thread::{scope, sleep};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::events::{ENABLED, events_dir, wait_for_export};
use tidings_testkit::network::Network;
use tidings_testkit::traffic;
use tidings_testkit::udp_client::{Announce, COMPLETED, Client, STARTED, STOPPED, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{CPU_QUOTA, HEALTHY, NODES, SICK, hedges};
use crate::private::{info_hash, passkey, target};

/// Enough for the sick node to own many.
const SWARMS: u32 = 60;
/// In this many swarms, the downloader stops after it has completed.
const ABANDONED_SWARMS: u32 = 30;
/// Copies of each peer in the region.
const COPIES: u32 = 2;

// The ports of the peers in each swarm.
const RESIDENT: u16 = 1001;
const DOWNLOADER: u16 = 1002;
const VISITOR: u16 = 1003;
const OBSERVER: u16 = 1004;

/// Connects from the same address to every node, because the address identifies the peers.
fn client(cluster: &Cluster, node: &str) -> Client {
    Client::from_address(cluster.announce(node), cluster.network.ip(HEALTHY[0]))
}

/// Sends an announce to each of the first `swarms` swarms at once. One by one, only the first would be hedged.
fn announce_at_once(client: &Client, swarms: u32, port: u16, event: u32) {
    // A leecher that stops with nothing left has completed too.
    let left = i64::from(event == STARTED || port != DOWNLOADER);
    let announce = |swarm| Announce { info_hash: info_hash(swarm), event, left, ..leecher(port) };
    client.announce_all(swarms as usize, (0..swarms).map(announce));
}

/// Counts the copies of leechers and of seeders on all nodes.
fn stored(cluster: &Cluster) -> [u32; 2] {
    ["leecher", "seeder"]
        .map(|role| NODES.iter().map(|node| cluster.metric(node, "tidings_peers", &[role]) as u32).sum())
}

fn check_events(cluster: &Cluster) {
    let expected = [("started", 3 * SWARMS), ("completed", SWARMS), ("stopped", SWARMS + ABANDONED_SWARMS)];
    wait_for_export(cluster, &NODES, expected.iter().map(|(_, count)| u64::from(*count)).sum());
    let mut written: BTreeMap<String, u32> = BTreeMap::new();
    for file in NODES.iter().flat_map(|node| fs::read_dir(events_dir(cluster, node)).unwrap()) {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "jsonl") {
            continue;
        }
        for line in fs::read_to_string(path).unwrap().lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            *written.entry(event["type"].as_str().unwrap().to_owned()).or_default() += 1;
        }
    }
    assert_eq!(written, BTreeMap::from(expected.map(|(kind, count)| (kind.to_owned(), count))));
}

fn check_swarms(cluster: &Cluster) {
    let expected = [COPIES * SWARMS, COPIES * (SWARMS - ABANDONED_SWARMS)];
    assert_converges("the copies of leechers and seeders", expected, || stored(cluster));
    let clients = NODES.map(|node| client(cluster, node));
    for swarm in 0..SWARMS {
        let info_hash = info_hash(swarm);
        let remaining: &[u16] = if swarm < ABANDONED_SWARMS { &[RESIDENT] } else { &[RESIDENT, DOWNLOADER] };
        let counts = vec![[remaining.len() as u32 - 1, 1, 1]];
        for client in &clients {
            assert_converges("seeders, completed and leechers", counts.clone(), || client.scrape(&[info_hash]));
        }
        for client in &clients {
            let peers = client.announce(&Announce { info_hash, ..leecher(OBSERVER) }).peers;
            let mut ports: Vec<u16> = peers.iter().map(|peer| peer.port()).collect();
            ports.sort_unstable();
            // The seeder is listed before and after the leecher at its address.
            ports.dedup();
            assert_eq!(ports, remaining, "the peers of swarm {swarm}");
        }
    }
}

/// Returns whether some trace has an attempt at the sick node that lost, and one elsewhere that won.
fn has_hedged_trace(cluster: &Cluster) -> bool {
    let list = cluster.report(HEALTHY[0], "/api/v1/traces?limit=1000");
    elements(&list["traces"]).filter(|listed| listed["root"] == "announce").any(|listed| {
        let trace = cluster.report(HEALTHY[0], &format!("/api/v1/traces/{}", listed["id"].as_str().unwrap()));
        let holder = |result: &str| {
            let attempt = elements(&trace["spans"]).find(|span| span["attributes"]["tidings.hedge"] == result)?;
            attempt["attributes"]["server.address"].as_str()
        };
        holder("lost") == Some(SICK) && holder("won").is_some_and(|node| HEALTHY.contains(&node))
    })
}

/// Pauses a node while peers come and go, so that it applies their first announces after their last ones.
///
/// Returns the cluster if announces were hedged.
fn churn_during_pause() -> Option<Cluster> {
    let mut cluster = Cluster::new(Network::loopback(), &[ENABLED]);
    cluster.launch_nodes(&NODES);
    let first = client(&cluster, HEALTHY[0]);
    let second = client(&cluster, HEALTHY[1]);
    announce_at_once(&first, SWARMS, RESIDENT, STARTED);
    announce_at_once(&first, SWARMS, DOWNLOADER, STARTED);
    assert_converges("the copies of leechers and seeders", [COPIES * 2 * SWARMS, 0], || stored(&cluster));

    let hedges_before = hedges(&cluster);
    cluster.signal(SICK, Signal::STOP);
    scope(|threads| {
        threads.spawn(|| announce_at_once(&first, SWARMS, VISITOR, STARTED));
        announce_at_once(&second, SWARMS, DOWNLOADER, COMPLETED);
    });
    announce_at_once(&second, SWARMS, VISITOR, STOPPED);
    announce_at_once(&first, ABANDONED_SWARMS, DOWNLOADER, STOPPED);
    cluster.resume(SICK);
    let has_hedged = hedges(&cluster) > hedges_before;
    cluster.wait_ready();

    check_events(&cluster);
    check_swarms(&cluster);
    has_hedged.then_some(cluster)
}

#[test]
#[ignore = "slow"]
fn hedged_announces_count_once() {
    // On a busy machine, the others may avoid the node before it is paused. They then have nothing to hedge.
    let cluster = (0..3).find_map(|_| churn_during_pause()).expect("no announce was hedged");
    wait_until("a trace shows both attempts", || has_hedged_trace(&cluster));
}

#[test]
#[ignore = "slow"]
fn private_totals_are_exact() {
    const USERS: u32 = 20;
    const REPORTS: u64 = 20;
    const BYTES_PER_REPORT: u64 = 1000;
    /// Not a multiple of the stall's period, so that reports meet all its phases.
    const REPORT_INTERVAL: Duration = Duration::from_millis(230);

    let cluster = Cluster::private(Network::loopback(), &NODES, &[]);
    cluster.populate(HEALTHY[0], USERS, USERS);
    cluster.wait_for_user(USERS, USERS);
    let seed = |user: u32| {
        for (report, node) in (0..=REPORTS).zip(HEALTHY.into_iter().cycle()) {
            let event = if report == 0 { "started" } else { "" };
            let rest = format!("&uploaded={}&event={event}", report * BYTES_PER_REPORT);
            assert_eq!(cluster.failure(node, &target(&passkey(user), user, &rest)), None);
            sleep(REPORT_INTERVAL);
        }
    };
    let stall = cluster.stall(SICK, CPU_QUOTA);
    traffic::concurrently(1..=USERS, seed);
    drop(stall);

    for node in NODES {
        assert_converges(
            &format!("the totals at {node}"),
            vec![Some(REPORTS * BYTES_PER_REPORT); USERS as usize],
            || {
                elements(&cluster.json(node, "private user list"))
                    .map(|user| user["totals"]["uploaded"].as_u64())
                    .collect()
            },
        );
    }
}
