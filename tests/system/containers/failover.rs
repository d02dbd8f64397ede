//! Failover from a killed or paused container under load.

use std::thread::sleep;
use std::time::Duration;

use tidings_common::faults;
use tidings_testkit::clock::now_millis;
use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::load_report::{MAX_LOAD_SECS, excused_losses};
use tidings_testkit::wait::wait_until;

use super::cluster::{Cluster, NODES};
use super::engine::{Compose, docker};
use super::load::{self, LoadSpec, Loads, all_but};

#[test]
#[ignore = "acceptance"]
fn killed_node_loses_no_peers() {
    kill(&Cluster::start());
}

#[test]
#[ignore = "acceptance"]
#[should_panic(expected = "acknowledged peers missing")]
fn detects_injected_peer_loss() {
    kill(&Cluster::start_with(Compose::any().unwrap(), &[(faults::LOSE_PEERS_VAR, "1")]));
}

#[test]
#[ignore = "acceptance"]
fn paused_node_loses_no_peers() {
    let cluster = Cluster::start();
    let mut figures = Figures::default();
    for node in choose(&NODES[2..3], &NODES[..]) {
        fail(&cluster, &mut figures, "pause", node, || {
            sleep(Duration::from_secs(choose(4, 8)));
            docker(&["unpause", &cluster.container(node)]);
        });
        cluster.wait_ready();
    }
    figures.assert_passed();
}

fn kill(cluster: &Cluster) {
    let mut figures = Figures::default();
    for node in choose(&NODES[..1], &NODES[..]) {
        // The load continues until gossip has detected the failure.
        fail(cluster, &mut figures, "kill", node, || wait_until_down(cluster, node));
        docker(&["start", &cluster.container(node)]);
        cluster.wait_ready();
    }
    figures.assert_passed();
}

fn wait_until_down(cluster: &Cluster, node: &str) {
    let observer = all_but(node)[0];
    wait_until(&format!("{observer} sees {node} down"), || {
        let status = cluster.status(observer).expect("the observer is unreachable");
        status["members"].as_array().unwrap().iter().any(|member| member["id"] == node && member["state"] == "down")
    });
}

/// Runs `docker COMMAND` on a node while clients announce to all other nodes.
fn fail(cluster: &Cluster, figures: &mut Figures, command: &str, node: &str, then: impl FnOnce()) {
    let others = all_but(node);
    // One surviving node per region.
    let verify_at: Vec<_> =
        others.iter().copied().filter(|other| other.ends_with(&node[2..]) || other[..2] == node[..2]).collect();
    let spec = LoadSpec {
        seconds: choose(MAX_LOAD_SECS, 20),
        at: &others,
        verify_at: &verify_at,
        verify_after: choose(10, 2),
        failover: false,
    };
    let mut loads = Loads::start(cluster, &spec);
    sleep(Duration::from_secs(choose(3, 5)));
    // A paused node keeps its unreplicated records. Each node stores a sixth of the load.
    let max_lost = if command == "pause" { 0 } else { excused_losses(load::rate() as u64 / 6) };
    let failed_at = now_millis();
    docker(&[command, &cluster.container(node)]);
    then();
    if !is_full_scale() {
        loads.end();
    }
    load::check(figures, &format!("{command} {node}"), &loads.finish(), max_lost, Some(failed_at));
}
