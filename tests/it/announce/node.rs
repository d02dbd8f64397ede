//! An in-process node on ephemeral ports.

use std::net::SocketAddr;
use std::sync::Arc;

use tidings_config::Settings;
use tidings_node::server;
use tidings_testkit::clock::TestClock;
use tidings_testkit::udp_client::Client;
use tokio::runtime::Runtime;

/// A running node, stopped when dropped.
pub struct Node {
    pub clock: Arc<TestClock>,
    pub runtime: Runtime,
    node: Option<server::Node>,
}

/// The defaults, with two threads and free ports of both families.
pub fn settings() -> Settings {
    let mut settings = Settings::default();
    let free: Vec<SocketAddr> = vec!["127.0.0.1:0".parse().unwrap(), "[::1]:0".parse().unwrap()];
    settings.announce.udp_listen = free.clone();
    settings.announce.http_listen = free;
    settings.announce.threads = 2;
    settings.admin.listen = None;
    settings
}

impl Node {
    pub fn start(settings: Settings) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let clock = TestClock::skewed(0);
        let node = runtime.block_on(server::Node::start(settings, clock.clone(), None)).unwrap();
        Self { clock, runtime, node: Some(node) }
    }

    pub fn get(&self) -> &server::Node {
        self.node.as_ref().unwrap()
    }

    /// A client over IPv4.
    pub fn v4(&self) -> Client {
        Client::new(self.get().addrs().udp[0])
    }

    /// A client over IPv6.
    pub fn v6(&self) -> Client {
        Client::new(self.get().addrs().udp[1])
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            self.runtime.block_on(node.stop());
        }
    }
}
