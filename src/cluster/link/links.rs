//! All links of a node.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::api::{PeerTarget, Service};
use super::inbound::Inbound;
use super::limits::{Class, LinkLimits};
use super::link::Link;
use super::net::Net;
use super::security::Security;
use super::shared::{LogLimiter, Shared};
use super::status::{InboundStatus, LinkStatus};
use crate::NodeId;
use crate::rpc::Hello;
use tidings_common::clock::Clock;

/// What links need to know.
#[derive(Clone, Debug)]
pub struct LinkConfig {
    /// What this node says about itself; its versions are usually [`VERSIONS`](super::VERSIONS).
    pub hello: Hello,
    /// How connections are secured.
    pub security: Security,
    /// Bounds.
    pub limits: LinkLimits,
}

/// All links of a node, and the connections that others have opened to it.
pub struct Links {
    local_addr: SocketAddr,
    shared: Arc<Shared>,
    inbound: Arc<Inbound>,
    links: ArcSwap<HashMap<NodeId, Arc<Link>>>,
    /// What keeps the links up. Locked for changes of `links` too.
    workers: Mutex<Workers>,
    runtime: Handle,
}

/// All workers. They end when this is dropped.
#[derive(Default)]
struct Workers {
    accept: JoinSet<()>,
    links: BTreeMap<NodeId, Starts>,
    /// Where these lead.
    targets: Vec<PeerTarget>,
    stopped: bool,
}

/// The links to the starts of one node.
struct Starts {
    /// The one that is wanted.
    wanted: Running,
    /// The last one that has proven its identity, until the wanted one has: anyone with the gossip key can invent a restart.
    proven: Option<Running>,
}

/// A link and its workers.
struct Running {
    link: Arc<Link>,
    workers: JoinSet<()>,
}

impl Starts {
    /// The link to use.
    fn best(&self) -> &Arc<Link> {
        let proven = self.proven.as_ref().filter(|it| it.link.is_connected(Class::Request) || it.link.is_revoked());
        &proven.unwrap_or(&self.wanted).link
    }

    fn all(self) -> impl Iterator<Item = Running> {
        self.proven.into_iter().chain([self.wanted])
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").field("local_addr", &self.local_addr).finish_non_exhaustive()
    }
}

impl Links {
    /// Accepts links at `listen`; [`set_peers`](Self::set_peers) sets the nodes to which it opens its own. All work is
    /// done on the runtime of this call.
    ///
    /// # Errors
    /// When it cannot listen there.
    pub async fn start(
        listen: SocketAddr,
        config: LinkConfig,
        net: Arc<dyn Net>,
        clock: Arc<dyn Clock>,
        service: Arc<dyn Service>,
    ) -> io::Result<Arc<Self>> {
        let listener = net.listen(listen).await?;
        let local_addr = listener.local_addr()?;
        let LinkConfig { hello, security, limits } = config;
        let security = watch::Sender::new(security);
        let (log_limiter, stranger_limiter) = (LogLimiter::new(clock.clone()), LogLimiter::new(clock));
        let shared = Arc::new(Shared { hello, security, limits, net, log_limiter, stranger_limiter });
        let inbound = Arc::new(Inbound::new(shared.clone(), service));
        let mut accept = JoinSet::new();
        accept.spawn(inbound.clone().accept(listener));
        Ok(Arc::new(Self {
            local_addr,
            shared,
            inbound,
            links: ArcSwap::default(),
            workers: Mutex::new(Workers { accept, ..Workers::default() }),
            runtime: Handle::current(),
        }))
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Sets the nodes to which links are wanted. Existing links stay, and links to nodes that are not in `peers` are closed:
    /// their requests fail as [`Broken`](super::LinkError::Broken). A node with another incarnation or address gets a new
    /// link, but a connection to its last proven start is used until the new one is proven, too, and this is called again. This
    /// node itself is skipped.
    pub fn set_peers(&self, peers: &[PeerTarget]) {
        let mut workers = self.workers.lock();
        if workers.stopped {
            return;
        }
        let mut before = std::mem::take(&mut workers.links);
        for peer in peers.iter().filter(|peer| peer.id.as_str() != self.shared.hello.node) {
            let starts = self.follow(peer, before.remove(&peer.id));
            workers.links.insert(peer.id.clone(), starts);
        }
        let links = workers.links.iter().map(|(id, starts)| (id.clone(), starts.best().clone()));
        self.links.store(Arc::new(links.collect()));

        let running = workers.links.values().flat_map(|starts| starts.proven.iter().chain([&starts.wanted]));
        let targets: Vec<_> = running.map(|it| it.link.target().clone()).collect();
        if targets != workers.targets {
            self.inbound.set_members(&targets);
            workers.targets = targets;
        }
    }

    fn follow(&self, peer: &PeerTarget, before: Option<Starts>) -> Starts {
        // A start keeps its address, and a second connection to it would replace this one.
        let leads_there = |running: &Running| {
            let (link, target) = (&running.link, running.link.target());
            target == peer || target.incarnation == peer.incarnation && link.is_connected(Class::Request)
        };
        let (wanted, proven) = match before {
            None => (self.open(peer), None),
            Some(Starts { wanted, proven }) if leads_there(&wanted) => (wanted, proven),
            Some(Starts { proven: Some(proven), .. }) if leads_there(&proven) => (proven, None),
            Some(Starts { wanted, .. }) if wanted.link.is_proven() => (self.open(peer), Some(wanted)),
            Some(Starts { proven, .. }) => (self.open(peer), proven),
        };
        let proven = proven.filter(|_| !wanted.link.is_proven());
        Starts { wanted, proven }
    }

    fn open(&self, peer: &PeerTarget) -> Running {
        let link = Arc::new(Link::new(peer.clone(), &self.shared.limits));
        let mut workers = JoinSet::new();
        for class in [Class::Request, Class::Bulk] {
            workers.spawn_on(link.clone().run_reconnect_loop(class, self.shared.clone()), &self.runtime);
        }
        Running { link, workers }
    }

    /// The link to a node.
    pub fn link(&self, id: &NodeId) -> Option<Arc<Link>> {
        self.links.load().get(id).cloned()
    }

    /// The links to all nodes.
    pub fn all(&self) -> Vec<Arc<Link>> {
        self.links.load().values().cloned().collect()
    }

    /// The state of the links, in the order of the nodes' names.
    pub fn status(&self) -> Vec<LinkStatus> {
        let mut status: Vec<_> = self.links.load().values().map(|link| link.status()).collect();
        status.sort_by(|a, b| a.target.id.cmp(&b.target.id));
        status
    }

    /// The state of the connections that others have opened.
    pub fn inbound(&self) -> InboundStatus {
        self.inbound.status()
    }

    /// Secures new connections in another way, such as with a new certificate. Open ones stay as they are, unless the
    /// certificate of the other side no longer verifies.
    pub fn set_security(&self, security: Security) {
        self.shared.security.send_replace(security);
    }

    /// Closes the open connections whose certificate no longer verifies.
    pub fn verify_again(&self) {
        self.shared.security.send_modify(|_| {});
    }

    /// Closes everything. Requests that wait fail, here and on the other nodes.
    pub async fn stop(&self) {
        let stopped = Workers { stopped: true, ..Workers::default() };
        let Workers { accept, links, .. } = std::mem::replace(&mut *self.workers.lock(), stopped);
        self.links.store(Arc::default());
        let mut ended: Vec<_> =
            links.into_values().flat_map(Starts::all).map(|it| it.workers).chain([accept]).collect();
        ended.iter_mut().for_each(JoinSet::abort_all);
        for mut workers in ended {
            workers.shutdown().await;
        }
    }
}
