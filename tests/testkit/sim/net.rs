//! Link transport over turmoil's TCP. Inspects RPC frames for the invariants.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidings_cluster::link::net::{Listener, Net, Stream};
use tidings_cluster::rpc::{
    Frame, Opening, Parsed, RejectReason, ReplicationRequest, Request, TrackerRequest, decode, parse,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use turmoil::net::{TcpListener, TcpStream};

use super::invariants::{availability, fencing, no_spurious_repair, single_hop};
use super::{World, sickness, wan};

pub const PORT: u16 = 7072;
/// TCP repeats an unanswered SYN after this time, and then doubles it (RFC 6298).
const SYN_TIMEOUT: Duration = Duration::from_secs(1);

/// The transport of one node incarnation.
#[derive(Clone)]
pub struct SimNet {
    pub world: Arc<World>,
    pub node: usize,
    pub incarnation: u64,
}

impl SimNet {
    /// Adds inspection to a connection, and the effects of its path if that leaves the region or will be sick.
    fn wrap(&self, stream: TcpStream, remote: SocketAddr, inbound: bool) -> Box<dyn Stream> {
        let world = &self.world;
        let mut stream: Box<dyn Stream> = match world.crossing(self.node, remote.ip()) {
            Some(direction) if !world.plan.wan.is_ideal() => {
                let local = stream.local_addr().expect("the stream is connected");
                let (reader, writer) = stream.into_split();
                Box::new(tokio::io::join(reader, wan::shape(world.clone(), direction, (local, remote), writer)))
            }
            _ => Box::new(stream),
        };
        let remote = world.node_at(remote.ip()).expect("only nodes have links");
        let from = world.endpoint(self.node);
        let to = world.endpoint(remote);
        if world.plan.sicknesses().any(|(sickness, _)| sickness.affects(from, to)) {
            let (reader, writer) = tokio::io::split(stream);
            stream = Box::new(tokio::io::join(reader, sickness::shape(world.clone(), from, to, writer)));
        }
        Box::new(InspectedStream { stream, inspector: FrameInspector::new(self, remote, inbound) })
    }
}

impl Net for SimNet {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let net = self.clone();
        Box::pin(async move {
            // turmoil has these two the wrong way round: it refuses across a cut, and a crashed host gives no answer.
            if let Some(remote) = net.world.node_at(addr.ip()) {
                let mut delay = SYN_TIMEOUT;
                while net.world.drops_syn(net.node, remote) {
                    sleep(delay).await;
                    delay *= 2;
                }
                if net.world.stopped.lock().contains(&remote) || net.world.link_port(remote) != addr.port() {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
            }
            let stream = TcpStream::connect((addr.ip(), PORT)).await?;
            Ok(net.wrap(stream, addr, false))
        })
    }

    fn listen(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let net = self.clone();
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await?;
            Ok(Box::new(SimListener { listener, net }) as Box<dyn Listener>)
        })
    }
}

struct SimListener {
    listener: TcpListener,
    net: SimNet,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let (stream, peer) = self.listener.accept().await?;
            Ok((self.net.wrap(stream, peer, true), peer))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

struct InspectedStream {
    stream: Box<dyn Stream>,
    inspector: FrameInspector,
}

impl Drop for InspectedStream {
    fn drop(&mut self) {
        let FrameInspector { world, node, remote, permanent, .. } = &self.inspector;
        if permanent.get()
            && let Some(node) = world.nodes.lock().get_mut(node)
        {
            *node.disconnects.entry(*remote).or_default() += 1;
        }
    }
}

/// The inspected state of a connection.
struct FrameInspector {
    world: Arc<World>,
    node: usize,
    incarnation: u64,
    remote: usize,
    /// Whether this node opened the connection and means to keep it.
    permanent: Cell<bool>,
    /// Whether the remote node opened the connection.
    inbound: bool,
    read: Mutex<Vec<u8>>,
    written: Mutex<Vec<u8>>,
    /// IDs of requests addressed to another incarnation, which must be rejected.
    fenced: Mutex<BTreeSet<u64>>,
}

impl FrameInspector {
    fn new(net: &SimNet, remote: usize, inbound: bool) -> Self {
        let world = net.world.clone();
        let node = net.node;
        let incarnation = net.incarnation;
        let (permanent, read, written, fenced) = Default::default();
        Self { world, node, incarnation, remote, permanent, inbound, read, written, fenced }
    }

    fn feed(&self, bytes: &mut Vec<u8>, more: &[u8]) {
        bytes.extend_from_slice(more);
        let mut start = 0;
        while let Ok(Parsed::Frame(frame, used)) = parse(&bytes[start..], 8 << 20) {
            self.frame(&frame);
            start += used;
        }
        bytes.drain(..start);
    }

    fn frame(&self, frame: &Frame<'_>) {
        match *frame {
            Frame::Request { id, incarnation, .. } if self.inbound && incarnation != self.incarnation => {
                self.fenced.lock().insert(id);
            }
            Frame::Reply { id, body, .. } | Frame::Reject { id, body } if self.inbound => {
                let refused = matches!(frame, Frame::Reject { .. }) && decode(body) == Ok(RejectReason::Incarnation);
                fencing::check(&self.world, self.node, self.fenced.lock().contains(&id), refused);
            }
            Frame::Hello(body) if !self.inbound => {
                self.permanent.set(decode::<Opening>(body).is_ok_and(|opening| opening.index == 0));
            }
            Frame::Request { service, body, .. } if !self.inbound && service == TrackerRequest::SERVICE => {
                availability::record_forward(&self.world, self.node, self.remote);
                if let Ok(TrackerRequest::Announces(packed)) = decode::<TrackerRequest>(body) {
                    single_hop::check(&self.world, self.node, &packed);
                }
            }
            Frame::Request { service, body, .. } if !self.inbound && service == ReplicationRequest::SERVICE => {
                no_spurious_repair::check_request(&self.world, self.node, body);
            }
            _ => {}
        }
    }
}

impl AsyncRead for InspectedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.inspector.inbound && buf.filled().len() > before {
            self.inspector.feed(&mut self.inspector.read.lock(), &buf.filled()[before..]);
        }
        polled
    }
}

impl AsyncWrite for InspectedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        if let Poll::Ready(Ok(written)) = polled {
            self.inspector.feed(&mut self.inspector.written.lock(), &buf[..written]);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
