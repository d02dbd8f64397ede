//! Nodes that are paused, distant, starved, cut off, dead or gone.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_api::{Condition, NodesReport, Severity};
use tidings_testkit::cluster::{Cluster, Cycle, NO_HEDGING, SIX_NODES};
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{choose, is_full_scale};
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::{http, traffic};

use super::observer::{self, Seen};
use super::{Fault, assert_line, logs, populate, public, run, wait_for_line, wait_until_healthy, waterfall};
use crate::private::info_hash;

#[test]
#[ignore = "slow"]
fn paused_node() {
    // A hedge would answer before the timeout that the trace must show.
    let mut cluster = public(Network::loopback(), &["eu-1", "eu-2", "eu-3"], &[NO_HEDGING]);
    let mut fault = Fault::planted("paused node");
    let client = Client::new(cluster.announce("eu-1"));
    // A burst, so that some announce is waiting for eu-2 before replication opens the circuit breaker.
    cluster.signal("eu-2", Signal::STOP);
    client.announce_all(20, (0..20).map(|number| Announce { info_hash: info_hash(number), ..leecher(2) }));
    assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 40), [Seen::Served; 40]);

    fault.is_named(&cluster, "eu-1", "status", &["error", "(eu-2)", "sends nothing"]);
    let trace = waterfall(&cluster, "eu-1", "trace --failed", &["Announces", "eu-2", "timeout"]);
    assert_line(&trace, &["tidings.Rpc/Announces", "failed: timeout", "server.address=eu-2"]);
    assert_line(&trace, &["The owner, eu-2, was bypassed: the request to it failed"]);
    fault.blames_only(&cluster, "eu-3", &["eu-2"]);
    cluster.resume("eu-2");
    wait_until_healthy(&cluster, "eu-1");
}

#[test]
#[ignore = "slow"]
fn resumed_node_is_not_called_down_again() {
    let mut cluster = public(Network::loopback(), &["eu-1", "eu-2", "eu-3"], &[]);
    cluster.signal("eu-2", Signal::STOP);
    std::thread::sleep(Duration::from_secs(10));
    cluster.resume("eu-2");
    std::thread::sleep(Duration::from_secs(10));
    for node in ["eu-1", "eu-3"] {
        assert_eq!(["member_down", "member_recovered"].map(|event| cluster.count_log_lines(node, event)), [1, 1]);
    }
}

#[test]
#[ignore = "slow"]
fn new_cluster_has_no_failed_traces() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.launch("eu-1", &[]);
    let tracker = cluster.announce("eu-1");
    let client = move || {
        if let Some(client) = Client::over(Route::to(tracker)) {
            client.is_served(&leecher(6881));
        }
    };
    traffic::beside(Duration::from_millis(20), [client], || {
        // Each new member makes the others wait a little longer before they claim their partitions.
        for node in &SIX_NODES[1..] {
            std::thread::sleep(Duration::from_millis(400));
            cluster.launch(node, &[]);
        }
        cluster.wait_ready();
    });
    let (_, text) = run(&cluster, "eu-1", "trace --failed");
    assert!(!text.contains("no_holder"), "{text}");
}

#[test]
#[ignore = "needs root, ip"]
fn distant_node() {
    let mut cluster = Cluster::new(Network::wan(&[("eu", "us", Wan::round_trip_millis(1))]), &["node.region=eu"]);
    cluster.launch_nodes(&["eu-1", "eu-2", "us-1"]);
    wait_until_healthy(&cluster, "eu-1");
    cluster.network.namespaces().set_wan("eu", "us", Wan::round_trip_millis(300));
    let mut fault = Fault::planted("node 300 ms away");
    assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 60), [Seen::Served; 60]);

    fault.is_named(&cluster, "eu-1", "status", &["slow_link (us-1)"]);
    let trace = waterfall(&cluster, "eu-1", "trace --slow --failed", &["Announces", "us-1"]);
    assert_line(&trace, &["tidings.Rpc/Announces", "server.address=us-1"]);
    wait_for_line(&cluster, "us-1", "status", &["slow_link (us-1)"]);
    sleep(Duration::from_secs(2));
    let (_, status) = run(&cluster, "eu-2", "status");
    assert_eq!(status.matches("slow_link (").count(), 1, "{status}");
    fault.blames_only(&cluster, "eu-2", &["us-1"]);
}

#[test]
#[ignore = "slow"]
fn starved_node() {
    let cluster = public(Network::loopback(), &["eu-1", "eu-2", "eu-3"], &[]);
    let stall =
        cluster.stall("eu-2", Cycle { stopped: Duration::from_millis(1500), period: Duration::from_millis(1520) });
    let mut fault = Fault::planted("starved node");
    assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 60), [Seen::Served; 60]);
    fault.is_named(&cluster, "eu-1", "status", &["cpu_starved (eu-2)"]);
    for _ in 0..choose(3, 30) {
        let (_, status) = run(&cluster, "eu-3", "status");
        assert!(!status.contains("clock"), "{status}");
        sleep(Duration::from_secs(2));
    }
    fault.blames_only(&cluster, "eu-3", &["eu-2"]);
    drop(stall);
    wait_until_healthy(&cluster, "eu-1");
    let logs = logs(&cluster);
    assert!(!logs.contains("NTP") && !logs.contains("clock_skew"), "{logs}");
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn one_way_cut() {
    let cluster = public(Network::Namespaces(Namespaces::new(&["eu", "us", "ap"])), &["eu-1", "us-1", "ap-1"], &[]);
    cluster.network.namespaces().iptables("eu", &["-A", "INPUT", "-s", "10.77.2.0/24", "-j", "DROP"]);
    let mut fault = Fault::planted("one-way cut");
    assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 20), [Seen::Served; 20]);
    for node in ["ap-1", "eu-1", "us-1"] {
        fault.is_named(&cluster, node, "status", &["network_fault (eu-1/us-1)"]);
    }
    fault.blames_only(&cluster, "ap-1", &["eu-1/us-1"]);
}

#[test]
#[ignore = "slow"]
fn dead_node_is_missed_until_it_is_removed() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    // As after `cluster init` and `cluster join`.
    let first = ["cluster.seeds=[]".to_owned()];
    cluster.launch("eu-1", &first);
    cluster.launch("eu-2", &[]);
    wait_until_healthy(&cluster, "eu-1");
    assert_eq!(run(&cluster, "eu-1", "cluster remove eu-2").0, 2, "it is running");
    // Time to register.
    sleep(Duration::from_secs(2));
    cluster.signal("eu-2", Signal::KILL);
    let mut fault = Fault::planted("dead node");
    fault.is_named(&cluster, "eu-1", "status", &["node_down (eu-2)", "refuses connections"]);
    let status = wait_for_line(&cluster, "eu-1", "status", &["eu-2 ", " down "]);
    let row = status.lines().find(|line| line.starts_with("eu-2 ")).unwrap();
    assert_eq!(row.split_whitespace().collect::<Vec<_>>()[3..5], ["0", "0"], "it owns and holds nothing");
    assert_eq!(observer::over_udp(&mut fault, &cluster, "eu-1", 20), [Seen::Served; 20]);

    // Gossip forgets a node after 15 minutes, or at a restart.
    if is_full_scale() {
        sleep(Duration::from_mins(17));
    } else {
        cluster.signal("eu-1", Signal::KILL);
        cluster.launch("eu-1", &first);
    }
    let status = wait_for_line(&cluster, "eu-1", "status", &["error: single_copy", "256 partitions, on eu-1"]);
    assert_line(&status, &["error: node_down (eu-2)", "hears nothing"]);
    assert_eq!(cluster.metric("eu-1", "tidings_cluster_members", &["down"]), 1.0);
    assert_eq!(cluster.metric("eu-1", "tidings_condition", &["node_down", "eu-2"]), 1.0);
    fault.blames_only(&cluster, "eu-1", &["eu-2"]);

    assert_eq!(run(&cluster, "eu-1", "cluster remove eu-7").0, 2, "it is unknown");
    assert_eq!(run(&cluster, "eu-1", "cluster remove eu-2").0, 0);
    let status = wait_for_line(&cluster, "eu-1", "status", &["No health condition is raised"]);
    assert_line(&status, &["eu-1 is the only node that holds data"]);
}

/// Restarts the nodes in turn, and asserts that none of them reports an error meanwhile.
fn restart_without_errors(cluster: &mut Cluster, nodes: &[&str]) {
    let admins: Vec<_> = nodes.iter().map(|node| cluster.admin(node)).collect();
    let mut reports = Vec::new();
    let observe = || {
        let replies = admins.iter().filter_map(|admin| http::try_get(*admin, "/api/v1/nodes").ok());
        reports.extend(replies.filter_map(|reply| serde_json::from_str::<NodesReport>(&reply.text()).ok()));
    };
    traffic::beside(Duration::from_millis(100), [observe], || {
        for node in nodes {
            cluster.relaunch(node, &[]);
            cluster.wait_ready();
        }
    });
    assert!(!reports.is_empty());
    // Other tests may starve the machine.
    let is_noise = |cause: &Condition| cause.name == "cpu_starved" && !is_full_scale();
    let causes = reports.iter().flat_map(|report| &report.conditions).filter(|it| it.caused_by.is_none());
    let errors: Vec<_> = causes.filter(|it| it.severity == Severity::Error && !is_noise(it)).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

#[test]
#[ignore = "slow"]
fn rolling_restart_of_a_private_cluster_raises_no_error() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::private(Network::loopback(), &nodes, &[]);
    populate(&cluster, "eu-1", 3);
    for node in nodes {
        wait_until_healthy(&cluster, node);
    }
    restart_without_errors(&mut cluster, &nodes);
    wait_until_healthy(&cluster, "eu-1");
}

#[test]
#[ignore = "slow"]
fn health_checks_are_no_clients_and_restarts_are_no_crashes() {
    let nodes = ["eu-1", "us-1"];
    let mut cluster = public(Network::loopback(), &nodes, &[]);
    restart_without_errors(&mut cluster, &["us-1"; 3]);
    for node in nodes {
        cluster.wait_for_readyz(node);
        assert_eq!(cluster.metric(node, "tidings_announce_duration_seconds_count", &[]), 0.0);
        assert_eq!(cluster.count_log_lines(node, "WARN tidings_cluster::link"), 0, "{}", cluster.log(node));
    }
    // Restarts are counted every two seconds.
    sleep(Duration::from_secs(3));
    let (_, status) = run(&cluster, "eu-1", "status");
    assert!(!status.contains("crash_loop") && !status.contains("stale_replies"), "{status}");
}

#[test]
#[ignore = "slow"]
fn routine_maintenance_raises_nothing() {
    let nodes = ["eu-1", "eu-2", "eu-3", "us-1"];
    let mut cluster = public(Network::loopback(), &nodes, &[]);
    let began = Instant::now();
    let mut routine = Fault::planted("no fault");
    restart_without_errors(&mut cluster, &nodes);
    assert_eq!(run(&cluster, "eu-3", "cluster leave").0, 0);
    assert!(cluster.wait_for_exit("eu-3").success());
    wait_until_healthy(&cluster, "eu-1");
    loop {
        let seen = observer::over_udp(&mut routine, &cluster, "eu-1", choose(50, 3000));
        assert!(seen.iter().all(|it| *it == Seen::Served));
        if began.elapsed() >= choose(Duration::ZERO, Duration::from_mins(10)) {
            break;
        }
    }
    for node in ["eu-1", "eu-2", "us-1"] {
        wait_until_healthy(&cluster, node);
        assert_eq!(run(&cluster, node, "status").0, 0);
    }
    // A node that has left is not missed after a restart either.
    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &[]);
    wait_until_healthy(&cluster, "eu-1");
    let logs = logs(&cluster);
    let is_noise = |line: &str| !is_full_scale() && (line.contains("starved") || line.contains("often late"));
    let raised = logs.lines().filter(|line| line.contains("condition_raised") && !is_noise(line));
    assert_eq!(raised.collect::<Vec<_>>(), [""; 0]);
    routine.blames_only(&cluster, "eu-1", &[]);
}
