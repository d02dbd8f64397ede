//! A region is cut off from the other nodes under load.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::wait::wait_until;

use super::cluster::{Cluster, NODES};
use super::engine;
use super::load::{self, LoadSpec, Loads};

/// While they are cut off, these nodes cannot even reach each other.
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
    change_firewalls(cluster, "--append");
    let disconnected = Instant::now();
    wait_until("the other nodes see the region down", || is_down(cluster));
    sleep(Duration::from_secs(seconds).saturating_sub(disconnected.elapsed()));
    if !is_full_scale() {
        // Before the repair, so that later announces cannot make up for what it misses.
        loads.end();
    }
    change_firewalls(cluster, "--delete");
    let healed = Instant::now();
    let all = || NODES.map(|node| cluster.totals(node));
    println!("totals after reconnecting: {:?}", all());
    let are_equal = |all: &[Option<[f64; 3]>]| all.iter().all(|totals| totals.is_some() && *totals == all[0]);
    wait_until("all copies are equal", || are_equal(&all()));
    let elapsed = healed.elapsed();
    let mut figures = Figures::default();
    load::check(&mut figures, &format!("{seconds} s cut off"), &loads.finish(), 0, None);
    figures.within("convergence after reconnecting", elapsed, MAX_CONVERGENCE_TIME);
    cluster.wait_ready();
    figures.assert_passed();
}

/// Adds or deletes the rules that drop the gossip and the RPCs of the isolated nodes, but not their clients' requests.
fn change_firewalls(cluster: &Cluster, change: &str) {
    for node in ISOLATED {
        let pid = cluster.inspect(node, "{{.State.Pid}}");
        for chain in ["INPUT", "OUTPUT"] {
            for protocol in ["udp", "tcp"] {
                let rule = format!("{change} {chain} -p {protocol} -m multiport --ports 7071,7072 -j DROP");
                let mut iptables = engine::command(60, "nsenter");
                engine::output(iptables.args(["--target", &pid, "--net", "iptables"]).args(rule.split(' ')));
            }
        }
    }
}

/// Returns whether us-1 has detected the failure of both isolated nodes.
fn is_down(cluster: &Cluster) -> bool {
    let status = cluster.status("us-1").expect("us-1 is unreachable");
    let members = status["members"].as_array().unwrap();
    ISOLATED.iter().all(|node| members.iter().any(|member| member["id"] == *node && member["state"] != "up"))
}
