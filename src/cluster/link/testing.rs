//! Links between nodes that run in one process, for tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidings_common::clock::SystemClock;
use tidings_common::frozen::{Format, Schema};
use tidings_common::identity::Label;

use super::net::SystemNet;
use super::{Class, Dispatch, Link, LinkConfig, LinkLimits, Links, RemoteNode, Security, VERSIONS};
use crate::rpc;
use crate::rpc::Hello;

/// Returns the samples of the RPC protocol.
pub fn rpc_format() -> Format {
    Format::new("rpc", VERSIONS[1])
}

pub fn hello(node: &str) -> Hello {
    Hello {
        cluster: "tracker".into(),
        node: node.into(),
        region: "eu".into(),
        incarnation: 1,
        versions: VERSIONS,
        partitions: 256,
        replicas: 2,
        peer_ttl: 2400,
        secret: 1,
        label: Label::default(),
    }
}

/// Returns a configuration with long liveness timeouts, because scripted remote nodes do not send or answer pings.
pub fn config(node: &str) -> LinkConfig {
    let long = Duration::from_secs(60);
    let limits =
        LinkLimits { ping_timeout: long, idle_timeout: long, inbound_idle_timeout: long, ..LinkLimits::default() };
    LinkConfig { hello: hello(node), security: Security::Plain, limits }
}

/// Starts links on an ephemeral loopback port.
pub async fn start(config: LinkConfig, service: Arc<dyn Dispatch>) -> Arc<Links> {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    Links::start(any, config, Arc::new(SystemNet), Arc::new(SystemClock::start()), service).await.unwrap()
}

/// Polls a condition, and panics after 10 seconds.
pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let all = tokio::time::timeout(Duration::from_secs(10), async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    all.await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Links `from` to exactly the nodes in `to`, and waits until all links are up.
pub async fn connect(from: &Links, to: &[(&str, &Links)]) {
    let target =
        |(id, links): &(&str, &Links)| RemoteNode { id: (*id).into(), incarnation: 1, addr: links.local_addr() };
    from.set_remote_nodes(&to.iter().map(target).collect::<Vec<_>>());
    until("the links are up", || from.all().iter().all(|link| is_up(link))).await;
}

/// Whether all classes accept requests.
pub fn is_up(link: &Link) -> bool {
    link.is_routable() && link.is_connected(Class::Bulk) && link.is_connected(Class::Deltas)
}

/// Asserts that `T` has its frozen schema and encoding, and decodes the examples of all versions.
pub fn freeze<T: Serialize + DeserializeOwned>(name: &str) {
    let format = rpc_format();
    let schema = Schema::<T>::trace();
    format.assert_unchanged(&format!("{name}.schema"), schema.text);
    let file = format!("{name}.msgpack");
    format.assert_unchanged(&file, rmp_serde::to_vec_named(&schema.examples).unwrap());
    for sample in format.samples(&file) {
        assert!(rpc::decode::<Vec<T>>(&sample.bytes).is_ok(), "cannot read {file} of version {}", sample.version);
    }
}
