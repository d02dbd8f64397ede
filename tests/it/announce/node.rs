//! An in-process node on ephemeral ports.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_common::clock::{Clock, Now, SystemClock};
use tidings_config::Settings;
use tidings_node::server;
use tidings_testkit::udp_client::Client;
use tokio::runtime::Runtime;

/// A real clock that a test can advance or freeze.
pub struct TestClock {
    system: SystemClock,
    frozen: OnceLock<Now>,
    ahead_millis: AtomicU64,
}

impl TestClock {
    /// Advances the wall clock only, because the node would take a jump in uptime for a process pause.
    pub fn advance(&self, by: Duration) {
        self.ahead_millis.fetch_add(by.as_millis() as u64, Relaxed);
    }

    /// Stops the passage of real time.
    pub fn freeze(&self) {
        self.frozen.get_or_init(|| self.system.now());
    }
}

impl Clock for TestClock {
    fn now(&self) -> Now {
        let Now { uptime, wall_millis } = self.frozen.get().copied().unwrap_or_else(|| self.system.now());
        let ahead = self.ahead_millis.load(Relaxed);
        Now { uptime, wall_millis: wall_millis + ahead }
    }
}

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
        let clock = Arc::new(TestClock {
            system: SystemClock::start(),
            frozen: OnceLock::new(),
            ahead_millis: AtomicU64::new(0),
        });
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
