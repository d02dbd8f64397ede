//! Connections that other nodes open.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::api::{PeerTarget, Service};
use super::connection::{Connection, End, Traffic};
use super::handshake::{self, HandshakeError, Mismatch, Opened};
use super::handshakes::{Handshake, Handshakes};
use super::limits::Class;
use super::net::{Listener, Stream};
use super::reply_sender::ReplySender;
use super::server_side::ServerSide;
use super::shared::Shared;
use super::status::InboundStatus;
use crate::NodeId;
use crate::rpc::{Hello, Opening};

/// The pause after a connection could not be accepted, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The connections that others have opened.
pub(super) struct Inbound {
    shared: Arc<Shared>,
    service: Arc<dyn Service>,
    /// Connections in their handshake.
    handshakes: Arc<Handshakes>,
    /// Connections after their handshake: a node has one of each class.
    known: Mutex<HashMap<(NodeId, Class), PeerConnection>>,
    /// The nodes that this one wants links to.
    members: ArcSwap<HashSet<NodeId>>,
    connections: AtomicUsize,
    too_many: AtomicU64,
    refused: AtomicU64,
    cut_off: Arc<AtomicU64>,
    broken: AtomicU64,
    traffic: Traffic,
}

struct PeerConnection {
    incarnation: u64,
    task: AbortHandle,
}

impl Inbound {
    pub(super) fn new(shared: Arc<Shared>, service: Arc<dyn Service>) -> Self {
        let handshakes = Arc::new(Handshakes::new(shared.limits.strangers, shared.limits.unauthenticated));
        Self {
            shared,
            service,
            handshakes,
            known: Mutex::default(),
            members: ArcSwap::default(),
            connections: AtomicUsize::new(0),
            too_many: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            cut_off: Arc::default(),
            broken: AtomicU64::new(0),
            traffic: Traffic::default(),
        }
    }

    /// Sets which nodes are members. These get in whatever strangers do.
    pub(super) fn set_members(&self, members: &[PeerTarget]) {
        self.handshakes.set_members(members.iter().map(|member| member.addr.ip()));
        self.members.store(Arc::new(members.iter().map(|member| member.id.clone()).collect()));
    }

    pub(super) fn status(&self) -> InboundStatus {
        InboundStatus {
            connections: self.connections.load(Relaxed),
            too_many: self.too_many.load(Relaxed),
            refused: self.refused.load(Relaxed),
            cut_off: self.cut_off.load(Relaxed),
            broken: self.broken.load(Relaxed),
            bytes_in: self.traffic.bytes_in.load(Relaxed),
            bytes_out: self.traffic.bytes_out.load(Relaxed),
        }
    }

    /// The worker that accepts, until it is aborted; its connections end with it.
    pub(super) async fn accept(self: Arc<Self>, mut listener: Box<dyn Listener>) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let (handshake, one_went) = self.handshakes.begin(peer.ip());
                    self.too_many.fetch_add(one_went.into(), Relaxed);
                    let Some(handshake) = handshake else { continue };
                    let number = handshake.number;
                    let counted = CountedConnection::new(self.clone());
                    let (sender, own) = oneshot::channel();
                    let inbound = self.clone();
                    let task = tasks.spawn(async move {
                        let _counted = counted;
                        if let Ok(task) = own.await {
                            inbound.serve(stream, peer.ip(), handshake, task).await;
                        }
                    });
                    self.handshakes.set_task(number, task.clone());
                    let _ = sender.send(task);
                }
                Err(error) => {
                    tracing::debug!(worker = "link-accept", "cannot accept a connection: {error}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(&self, stream: Box<dyn Stream>, address: IpAddr, handshake: Handshake, task: AbortHandle) {
        let done = timeout(self.shared.limits.handshake, self.accept_handshake(stream, task)).await;
        let (opened, known) = match done.unwrap_or(Err(HandshakeError::Slow)) {
            Ok(registered) => registered,
            Err(error) => return self.note_refusal(&error, address),
        };
        drop(handshake);
        let (from, class) = &known.key;
        tracing::debug!(event = "peer_admitted", peer = %from, ?class, "inbound connection accepted");
        let end = self.run_connection(opened, from, *class).await;
        if matches!(end, End::Frame(_)) {
            self.broken.fetch_add(1, Relaxed);
        }
        // This side shuts a connection that is still wanted only if the peer does not read.
        if matches!(end, End::Frame(_) | End::Shut | End::Unproven | End::Revoked)
            && self.shared.log_limiter.allows(format!("of {from}"))
        {
            let why = if matches!(end, End::Shut) { "it does not read the answers".into() } else { end.to_string() };
            tracing::warn!(worker = "link", peer = %from, ?class, "a connection of that node was closed: {why}");
        }
        tracing::debug!(event = "peer_disconnected", peer = %from, ?class, "inbound connection closed: {end}");
    }

    async fn accept_handshake(
        &self,
        stream: Box<dyn Stream>,
        task: AbortHandle,
    ) -> Result<(Opened, Registration<'_>), HandshakeError> {
        let security = self.shared.security.borrow().clone();
        let called = handshake::hear(&self.shared.hello, &security, stream).await?;
        match self.register(&called.opening, task) {
            Ok(registration) => Ok((called.welcome(&self.shared.hello).await?, registration)),
            Err(mismatch) => {
                called.refuse(&mismatch).await;
                Err(mismatch.into())
            }
        }
    }

    /// Registers a new connection. It replaces the one that the node had, which may have died unnoticed, unless the new one is
    /// of an earlier incarnation. When there are too many, a member's connection replaces one of a node that is not a member.
    fn register(&self, opening: &Opening, task: AbortHandle) -> Result<Registration<'_>, Mismatch> {
        let Hello { node, incarnation, .. } = &opening.hello;
        let key = (NodeId::from(node.as_str()), if opening.bulk { Class::Bulk } else { Class::Request });
        let mut known = self.known.lock();
        if let Some(before) = known.get(&key) {
            if before.incarnation > *incarnation {
                return Err(Mismatch::Superseded(node.clone()));
            }
            before.task.abort();
        } else if known.len() >= self.shared.limits.inbound {
            let members = self.members.load();
            let stranger = || known.keys().find(|(id, _)| !members.contains(id)).cloned();
            let Some(stranger) = members.contains(&key.0).then(stranger).flatten() else {
                self.too_many.fetch_add(1, Relaxed);
                return Err(Mismatch::TooMany);
            };
            if let Some(stranger) = known.remove(&stranger) {
                stranger.task.abort();
            }
        }
        known.insert(key.clone(), PeerConnection { incarnation: *incarnation, task: task.clone() });
        Ok(Registration { inbound: self, key, task })
    }

    async fn run_connection(&self, opened: Opened, from: &NodeId, class: Class) -> End {
        let Opened { stream, input, version, certificate } = opened;
        let limits = &self.shared.limits;
        let frame = limits.frame(class);
        let connection = Arc::new(ReplySender::new(limits.queue(class), version, frame, self.cut_off.clone()));
        let _closing = Closing(connection.clone());
        let revoked = AtomicBool::new(false);
        let role = ServerSide {
            connection: connection.clone(),
            from,
            service: &*self.service,
            incarnation: self.shared.hello.incarnation,
            revoked: &revoked,
            outstanding: limits.outstanding,
            silence: limits.inbound_silence,
            silence_check_at: Instant::now() + limits.inbound_silence,
            received_since_check: false,
        };
        let (outgoing, traffic) = (&connection.outgoing, &self.traffic);
        let connection = Connection { stream, input, limit: frame, outgoing, traffic, role };
        tokio::select! {
            biased;
            end = connection.run() => end,
            end = self.shared.unproven(certificate.as_ref(), from, || revoked.store(true, Relaxed)) => end,
        }
    }

    fn note_refusal(&self, error: &HandshakeError, address: IpAddr) {
        self.refused.fetch_add(1, Relaxed);
        if error.is_refusal() && self.shared.stranger_limiter.allows(address.to_string()) {
            tracing::warn!(worker = "link", %address, "a link from there was refused: {error}");
        }
    }
}

/// A connection that is counted until this is dropped.
struct CountedConnection(Arc<Inbound>);

impl CountedConnection {
    fn new(inbound: Arc<Inbound>) -> Self {
        inbound.connections.fetch_add(1, Relaxed);
        Self(inbound)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

/// The registration of a connection as that of its node; it ends with the connection.
struct Registration<'a> {
    inbound: &'a Inbound,
    key: (NodeId, Class),
    task: AbortHandle,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut known = self.inbound.known.lock();
        // Another connection may have replaced this one.
        if known.get(&self.key).is_some_and(|known| known.task.id() == self.task.id()) {
            known.remove(&self.key);
        }
    }
}

/// Closes the queue when dropped, so that later replies are discarded.
struct Closing(Arc<ReplySender>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.outgoing.close();
    }
}
