//! The cluster under attack.

use std::fs;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use rustix::thread::{CpuSet, sched_setaffinity};
use rustls::client::Resumption;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::cores;
use tidings_testkit::network::Network;
use tidings_testkit::site::Site;

/// The attacked node, and the other one. Each has one serving thread.
pub const NODES: [&str; 2] = ["eu-1", "eu-2"];

/// How clients reach a node.
#[derive(Clone)]
pub struct Target {
    /// The IPv4 and the IPv6 address, for UDP and TCP.
    pub frontends: [SocketAddr; 2],
    tls: Arc<ClientConfig>,
}

impl Target {
    /// Begins a full TLS handshake.
    pub fn tls(&self) -> ClientConnection {
        ClientConnection::new(self.tls.clone(), "localhost".try_into().unwrap()).unwrap()
    }
}

/// Starts [`NODES`] with WebTorrent and TLS.
///
/// At full scale, the attacked node gets one core. The other node and the calling thread share another.
pub fn start(settings: &[&str], environment: &[(&'static str, &'static str)]) -> (Site, [Target; 2]) {
    let mut site = Site::from(Cluster::new(Network::loopback(), settings));
    site.environment = environment.to_vec();
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let [cert_file, key_file] = ["cert.pem", "key.pem"].map(|name| site.dir.path().join(name));
    fs::write(&cert_file, pair.cert.pem()).unwrap();
    fs::write(&key_file, pair.signing_key.serialize_pem()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(pair.cert.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(tidings_common::tls::client_provider());
    let mut tls =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    tls.resumption = Resumption::disabled();
    let tls = Arc::new(tls);

    let targets = NODES.map(|node| Target { frontends: frontends(&site.network, node), tls: tls.clone() });
    for ((node, target), core) in NODES.iter().zip(&targets).zip(cores()) {
        if let Some(core) = core {
            // Child processes and new threads inherit the affinity.
            let mut set = CpuSet::new();
            set.set(core as usize);
            sched_setaffinity(None, &set).unwrap();
        }
        let own = [
            listen("udp", target.frontends),
            listen("http", target.frontends),
            "announce.webtorrent=true".to_owned(),
            format!("tls.cert_file={}", cert_file.display()),
            format!("tls.key_file={}", key_file.display()),
        ];
        site.launch(node, &own);
    }
    site.wait_ready();
    (site, targets)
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
