//! A node in the test's own process, for tests that look inside it or control its clock.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use tidings_common::clock::{Clock, SystemClock};
use tidings_config::{DataDir, Settings};
use tidings_node::server::member::Reach;
use tidings_node::server::{self, Launch, StartError};
use tidings_protocol::Announce;
use tidings_telemetry::trace::TraceExport;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::udp_client::Client;

/// Returns the default settings, with `threads` serving threads and free loopback ports: IPv4, then IPv6.
pub fn local_settings(threads: usize) -> Settings {
    let free: Vec<SocketAddr> = vec!["127.0.0.1:0".parse().unwrap(), "[::1]:0".parse().unwrap()];
    let mut settings = Settings::default();
    settings.node.data_dir = DataDir::Off;
    settings.admin.listen = Some(free[0]);
    settings.announce.udp_listen = free.clone();
    settings.announce.http_listen = free;
    settings.announce.threads = threads;
    settings
}

/// A running node with a runtime of its own. Dropping it stops the node gracefully.
pub struct Node {
    node: Option<server::Node>,
    pub runtime: Runtime,
}

impl Node {
    /// Starts a node without optional features.
    pub fn start(settings: Settings) -> Self {
        Self::try_start(settings).unwrap()
    }

    /// Like [`Self::start`], but returns errors.
    pub fn try_start(settings: Settings) -> Result<Self, Box<StartError>> {
        Self::launch(Launch::default(), settings, Arc::new(SystemClock::start()), None)
    }

    /// Like [`Self::start`], with a clock other than the system's.
    pub fn with_clock(settings: Settings, clock: Arc<dyn Clock>) -> Self {
        Self::launch(Launch::default(), settings, clock, None).unwrap()
    }

    /// Starts a node with all the arguments of [`server::Node::launch`].
    pub fn launch(
        launch: Launch,
        settings: Settings,
        clock: Arc<dyn Clock>,
        export: Option<&TraceExport>,
    ) -> Result<Self, Box<StartError>> {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let node = runtime.block_on(server::Node::launch(launch, settings, clock, export))?;
        Ok(Self { node: Some(node), runtime })
    }

    pub fn admin(&self) -> SocketAddr {
        self.addrs().admin.unwrap()
    }

    /// Returns the address of the first HTTP listener.
    pub fn http(&self) -> SocketAddr {
        self.addrs().http[0]
    }

    /// Connects a UDP client over IPv4.
    pub fn v4(&self) -> Client {
        Client::new(self.addrs().udp[0])
    }

    /// Connects a UDP client over IPv6.
    pub fn v6(&self) -> Client {
        Client::new(self.addrs().udp[1])
    }

    /// Hands an announce to the router, bypassing the frontends.
    pub fn announce(&self, announce: Announce) {
        self.runtime.block_on(async { self.router().announce(announce).await.unwrap() });
    }

    /// Stops the node gracefully.
    pub fn stop(self) {
        drop(self);
    }

    /// Stops the node in the background. Afterwards, only [`Self::runtime`] may be used.
    pub fn begin_stop(&mut self) -> JoinHandle<()> {
        self.runtime.spawn(self.node.take().unwrap().depart(Reach::Cluster))
    }

    /// Ends the node without a shutdown, so that it writes no final snapshot.
    pub fn crash(mut self) {
        let _context = self.runtime.enter();
        self.node = None;
    }
}

impl Deref for Node {
    type Target = server::Node;

    fn deref(&self) -> &server::Node {
        self.node.as_ref().expect("the node is stopping")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node of a failed test may be unable to stop.
        if let Some(node) = self.node.take_if(|_| !std::thread::panicking()) {
            self.runtime.block_on(node.depart(Reach::Cluster));
        }
    }
}
