//! A region is disconnected from the backbone under load.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::wait::wait_until;

use super::cluster::{Cluster, NODES};
use super::engine::docker;
use super::load::{self, LoadSpec, Loads};

/// Without the backbone, these nodes cannot even reach each other.
const ISOLATED: [&str; 2] = ["eu-1", "eu-2"];
const MAX_CONVERGENCE_TIME: Duration = Duration::from_secs(30);

#[test]
#[ignore = "acceptance"]
fn isolated_region_serves_and_catches_up() {
    let cluster = &Cluster::start();
    let seconds = choose(10, 60);
    let spec = LoadSpec {
        seconds: choose(MAX_LOAD_SECS, seconds + 2),
        at: &NODES,
        verify_at: &NODES,
        // After the repair, because verification also expects the peers from across the partition.
        verify_after: choose(60, MAX_CONVERGENCE_TIME.as_secs() + 2),
        failover: false,
    };
    let mut loads = Loads::start(cluster, &spec);
    cluster.wait_for_peers(ISOLATED[0], choose(1000, 10_000));
    for node in ISOLATED {
        docker(&["network", "disconnect", &cluster.network("backbone"), &cluster.keepalived(node)]);
    }
    let disconnected = Instant::now();
    wait_until("the other nodes see the region down", || is_down(cluster));
    sleep(Duration::from_secs(seconds).saturating_sub(disconnected.elapsed()));
    if !is_full_scale() {
        // Before the repair, so that later announces cannot make up for what it misses.
        loads.end();
    }
    for node in ISOLATED {
        let ip = cluster.backbone(node).to_string();
        let container = cluster.keepalived(node);
        docker(&["network", "connect", "--ip", &ip, &cluster.network("backbone"), &container]);
    }
    let healed = Instant::now();
    let all = || NODES.map(|node| cluster.totals(node));
    println!("totals after reconnecting: {:?}", all());
    let are_equal = |all: &[Option<[f64; 3]>]| all.iter().all(|totals| totals.is_some() && *totals == all[0]);
    wait_until("all copies are equal", || are_equal(&all()));
    let elapsed = healed.elapsed();
    let mut figures = Figures::default();
    load::check(&mut figures, &format!("{seconds} s without the backbone"), &loads.finish(), 0, None);
    figures.within("convergence after reconnecting", elapsed, MAX_CONVERGENCE_TIME);
    cluster.wait_ready();
    figures.assert_passed();
}

/// Returns whether us-1 has detected the failure of both isolated nodes.
fn is_down(cluster: &Cluster) -> bool {
    let status = cluster.status("us-1").expect("us-1 is unreachable");
    let members = status["members"].as_array().unwrap();
    ISOLATED.iter().all(|node| members.iter().any(|member| member["id"] == *node && member["state"] != "up"))
}
