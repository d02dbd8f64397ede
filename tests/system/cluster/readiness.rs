//! Readiness of in-process nodes that are excluded or isolated from their cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidings_cluster::link::VERSIONS;
use tidings_cluster::membership::Gossip;
use tidings_cluster::{Membership, MembershipConfig, NodeDescriptor, PartitionSet, SealedTransport};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::identity::{ClusterId, Label, Mode};
use tidings_config::Settings;
use tidings_node::server::Secret;
use tidings_swarm::PartitionCount;
use tidings_testkit::clock::TestClock;
use tidings_testkit::node::{Node, local_settings};
use tidings_testkit::route::{free_tcp_addr, free_udp_addr};
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, traffic};

pub(super) fn settings(dir: &Path, id: &str, seeds: &[SocketAddr]) -> Settings {
    let mut settings = local_settings(1);
    settings.node.id = id.into();
    let cluster = &mut settings.cluster;
    (cluster.gossip_listen, cluster.rpc_listen) = (Some(free_udp_addr()), Some(free_tcp_addr()));
    cluster.partitions = 8;
    cluster.seeds = seeds.iter().map(SocketAddr::to_string).collect();
    cluster.secret_file = Some(dir.join("secret"));
    cluster.leave_timeout = Duration::ZERO;
    std::fs::write(dir.join("secret"), "42".repeat(32)).unwrap();
    settings
}

fn get(node: &Node, path: &str) -> (u16, Value, String) {
    let reply = http::get(node.admin(), path);
    let text = reply.text();
    (reply.status, serde_json::from_str(&text).unwrap_or_default(), text)
}

/// Returns whether a node is ready, and the cause of the first condition that keeps it from being ready, if any.
fn readiness(node: &Node) -> (bool, String) {
    let (status, report, text) = get(node, "/readyz");
    let checks = report["checks"].as_array().unwrap_or_else(|| panic!("{text}"));
    let condition = checks.iter().find(|check| report["conditions"].as_array().unwrap().contains(&check["target"]));
    (status == 200, condition.map_or("", |check| check["error"].as_str().unwrap()).to_owned())
}

fn members_up(node: &Node) -> Vec<String> {
    let (_, status, _) = get(node, "/api/v1/cluster");
    let members = status["members"].as_array().unwrap().iter().filter(|member| member["state"] == "up");
    members.map(|member| member["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "slow"]
fn clock_skew_fails_readiness_until_corrected() {
    let dir = TempDir::new().unwrap();
    let a = settings(dir.path(), "a", &[]);
    let seeds = [a.cluster.gossip_listen.unwrap()];
    let b = settings(dir.path(), "b", &seeds);
    let c = settings(dir.path(), "c", &seeds);
    let clocks = [0, 0, -86_400].map(TestClock::skewed);
    let nodes = traffic::concurrently([(a, 0), (b, 1), (c, 2)], |(it, at)| Node::with_clock(it, clocks[at].clone()));
    let [a, b, c] = &nodes[..] else { unreachable!() };

    wait_until("c is not ready", || {
        let (ready, error) = readiness(c);
        !ready
            && error.starts_with("c reports: the clock of node a is 86400.")
            && error.contains("ahead of this node's")
    });
    for node in [a, b] {
        wait_until("a and b form a ready cluster", || members_up(node) == ["a", "b"] && readiness(node).0);
    }
    wait_until("the skew is in the status", || {
        let (_, status, _) = get(a, "/api/v1/cluster");
        let clocks = status["clocks"].as_array().unwrap();
        clocks.iter().any(|clock| {
            clock["node"] == "c" && clock["rejected"] == true && clock["skew_seconds"].as_f64().unwrap() < -86_399.0
        }) && status["conditions"].to_string().contains("the clock of node c")
    });
    let (_, status, _) = get(a, "/api/v1/cluster");
    let conflict = status["conditions"].as_array().unwrap().iter().find(|condition| condition["name"] == "conflict");
    assert_eq!(conflict.unwrap()["subject"], "c", "{status}");
    let (_, _, metrics) = get(a, "/metrics");
    assert!(metrics.contains("tidings_cluster_clock_skew_seconds{node=\"c\"} -86"), "{metrics}");
    let reply = http::announce(c.addrs().http[0], &[7; 20], 1, "");
    assert!(reply.contains(b"13:tracker stale"), "{} {}", reply.text(), get(c, "/api/v1/cluster").2);

    clocks[2].advance(Duration::from_secs(86_400));
    for node in [a, b, c] {
        wait_until("all nodes form a ready cluster", || {
            members_up(node) == ["a", "b", "c"] && readiness(node) == (true, String::new())
        });
    }
}

#[test]
#[ignore = "slow"]
fn gossip_without_rpc_fails_readiness() {
    let dir = TempDir::new().unwrap();
    let settings = settings(dir.path(), "a", &[]);
    let secret = Secret::load(&settings).unwrap().fingerprint();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
    let addr = free_udp_addr();
    let config = MembershipConfig {
        cluster: settings.cluster.name.clone(),
        me: NodeDescriptor {
            id: "b".into(),
            region: settings.node.region.as_str().into(),
            incarnation: clock.now().wall_millis,
            // Nothing listens there.
            link: free_tcp_addr(),
            weight: 1,
            replicate: Default::default(),
            partitions: 8,
            replicas: 2,
            peer_ttl: settings.without_stored().announce.peer_ttl_secs(),
            secret,
            label: Label { id: ClusterId(secret), mode: Mode::Public },
            versions: VERSIONS,
        },
        listen: addr,
        advertise: addr,
        seeds: vec![settings.cluster.gossip_listen.unwrap().to_string()],
        gossip_interval: Duration::from_millis(100),
        clocks: Arc::default(),
    };
    let transport = SealedTransport::new(&config.cluster, "b".into(), None, clock.clone());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let other = runtime.block_on(Membership::start(config, Arc::new(transport), clock.clone())).unwrap();
    other.set_has_lists(false);
    let node = Node::with_clock(settings, clock);
    other.set_held(PartitionSet::all(PartitionCount::new(8)));
    wait_until("a is not ready", || {
        let (ready, error) = readiness(&node);
        !ready && error.starts_with("gossip works, but no other node responds to RPCs")
    });
    runtime.block_on(other.stop());
}

#[test]
#[ignore = "slow"]
fn last_node_stays_ready() {
    let dir = TempDir::new().unwrap();
    let a = settings(dir.path(), "a", &[]);
    let b = settings(dir.path(), "b", &[a.cluster.gossip_listen.unwrap()]);
    let [a, b] = [a, b].map(Node::start);
    wait_until("both nodes are ready and a holds all partitions", || {
        readiness(&a).0 && readiness(&b).0 && members_up(&a) == ["a", "b"] && get(&a, "/api/v1/cluster").1["held"] == 8
    });
    b.stop();
    // The links close immediately, but gossip takes seconds to detect the failure.
    wait_until("a reports b as gone", || {
        assert_eq!(readiness(&a).1, "", "the last node must stay ready");
        let (_, status, _) = get(&a, "/api/v1/cluster");
        status["members"].as_array().unwrap().iter().any(|member| member["state"] == "down")
    });
}
