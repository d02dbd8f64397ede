//! The cluster under attack.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use rustix::thread::{CpuSet, sched_setaffinity};
use rustls::client::Resumption;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::cores;
use tidings_testkit::hostile::Target;
use tidings_testkit::network::Network;
use tidings_testkit::tls;

/// The attacked node, and the other one. Each has one serving thread.
pub const NODES: [&str; 2] = ["eu-1", "eu-2"];

/// Starts [`NODES`] with WebTorrent and TLS.
///
/// At full scale, the attacked node gets one core. The other node and the calling thread share another.
pub fn start(settings: &[&str], environment: &[(&'static str, &'static str)]) -> (Cluster, [Target; 2]) {
    let mut cluster = Cluster::new(Network::loopback(), settings);
    cluster.environment = environment.to_vec();
    tls::self_signed(cluster.dir.path(), "localhost");
    let mut tls = tls::trusting(&cluster.dir.path().join("cert.pem"));
    tls.resumption = Resumption::disabled();
    let tls = Arc::new(tls);

    let targets = NODES.map(|node| Target { frontends: frontends(&cluster.network, node), tls: tls.clone() });
    for ((node, target), core) in NODES.iter().zip(&targets).zip(cores()) {
        if let Some(core) = core {
            // Child processes and new threads inherit the affinity.
            let mut set = CpuSet::new();
            set.set(core as usize);
            sched_setaffinity(None, &set).unwrap();
        }
        let own =
            [listen("udp", target.frontends), listen("http", target.frontends), "announce.webtorrent=true".to_owned()];
        cluster.launch(node, &[&own[..], &tls::settings(cluster.dir.path())].concat());
    }
    cluster.wait_ready();
    (cluster, targets)
}

/// Returns an IPv4 and an IPv6 address for a node.
pub fn frontends(network: &Network, node: &str) -> [SocketAddr; 2] {
    let ip = network.ip(node);
    [(ip, 6969).into(), (Ipv6Addr::LOCALHOST, 6000 + u16::from(ip.octets()[3])).into()]
}

/// Returns the setting with which a transport listens on `frontends`.
pub fn listen(transport: &str, frontends: [SocketAddr; 2]) -> String {
    format!("announce.{transport}_listen={:?}", frontends.map(|addr| addr.to_string()))
}
