//! Changes of membership and placement are always traced.

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_for;

use super::receiver::{Receiver, text};
use super::{FAST_EXPORT, tree};

#[test]
fn cluster_operations_are_always_traced() {
    let receiver = Receiver::start();
    let endpoint = receiver.setting();
    let mut cluster = Cluster::new(Network::loopback(), &[&endpoint, "telemetry.sample_ratio=0"]);
    cluster.environment = FAST_EXPORT.to_vec();
    // One after the other, because nodes that start together have nothing to hand off.
    for node in ["eu-1", "eu-2"] {
        cluster.start_node(node);
        cluster.wait_ready();
    }
    let has =
        |node: &str, name: &str| receiver.spans().into_iter().any(|seen| seen.node == node && seen.span.name == name);
    wait_for("a handoff", || (has("eu-1", "partition.handoff") || has("eu-2", "partition.handoff")).then_some(()));
    let log_before = cluster.log("eu-1");
    cluster.signal("eu-2", Signal::KILL);
    let failover =
        wait_for("the failover", || receiver.spans().into_iter().find(|seen| seen.span.name == "cluster.failover"));
    assert_eq!((failover.node.as_str(), failover.attribute("tidings.node").unwrap()), ("eu-1", "eu-2".into()));
    assert!(failover.attribute("tidings.partitions").unwrap().parse::<u32>().unwrap() > 0);
    let resource = &failover.resource.attributes;
    assert_eq!(text(resource, "service.name").unwrap(), "tidings");
    assert_eq!(text(resource, "service.version").unwrap(), env!("CARGO_PKG_VERSION"));
    assert_eq!(text(resource, "tidings.region").unwrap(), "eu");
    receiver.spans().iter().for_each(tree::check_private);
    // The log contains no spans.
    for name in ["cluster.membership", "partition.handoff", "cluster.placement"] {
        assert!(!log_before.contains(name), "{log_before}");
    }
}
