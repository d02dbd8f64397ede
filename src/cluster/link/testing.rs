//! Links between nodes that run in one process, for tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::net::SystemNet;
use super::{Class, LinkConfig, LinkLimits, Links, PeerTarget, Security, Service, VERSIONS};
use crate::rpc::Hello;
use tidings_common::clock::SystemClock;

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
    }
}

/// The configuration of a node that is patient with others: on a busy machine they may answer late.
pub fn config(node: &str) -> LinkConfig {
    let long = Duration::from_secs(60);
    let limits = LinkLimits { ping_overdue: long, silence: long, inbound_silence: long, ..LinkLimits::default() };
    LinkConfig { hello: hello(node), security: Security::Plain, limits }
}

/// The links of a node, whose requests from others `service` answers.
pub async fn start(config: LinkConfig, service: Arc<dyn Service>) -> Arc<Links> {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    Links::start(any, config, Arc::new(SystemNet), Arc::new(SystemClock::start()), service).await.unwrap()
}

/// Waits until something holds.
pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let all = tokio::time::timeout(Duration::from_secs(10), async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    all.await.unwrap_or_else(|_| panic!("waited for too long until {what}"));
}

/// Links a node to these others, and to no more.
pub async fn connect(from: &Links, to: &[(&str, &Links)]) {
    let target =
        |(id, links): &(&str, &Links)| PeerTarget { id: (*id).into(), incarnation: 1, addr: links.local_addr() };
    from.set_peers(&to.iter().map(target).collect::<Vec<_>>());
    until("the links are up", || from.all().iter().all(|link| link.is_routable() && link.is_connected(Class::Bulk)))
        .await;
}
