//! Link transport over turmoil's TCP. Inspects RPC frames for the single-hop and fencing invariants.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidings_cluster::link::net::{Listener, Net, Stream};
use tidings_cluster::rpc::{Frame, Parsed, RejectReason, TrackerRequest, decode, parse};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use super::World;
use super::invariants::{fencing, single_hop};

pub const PORT: u16 = 7072;

/// The transport of one node incarnation.
pub struct SimNet {
    pub world: Arc<World>,
    pub node: usize,
    pub incarnation: u64,
}

impl Net for SimNet {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let inspector = FrameInspector::new(self, false);
        Box::pin(async move {
            let stream = TcpStream::connect(addr).await?;
            Ok(Box::new(InspectedStream { stream, inspector }) as Box<dyn Stream>)
        })
    }

    fn listen(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (world, node, incarnation) = (self.world.clone(), self.node, self.incarnation);
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await?;
            let net = SimNet { world, node, incarnation };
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
            let inspector = FrameInspector::new(&self.net, true);
            Ok((Box::new(InspectedStream { stream, inspector }) as Box<dyn Stream>, peer))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

struct InspectedStream {
    stream: TcpStream,
    inspector: FrameInspector,
}

/// The inspected state of a connection.
struct FrameInspector {
    world: Arc<World>,
    node: usize,
    incarnation: u64,
    /// Whether the remote node opened the connection.
    inbound: bool,
    read: Mutex<Vec<u8>>,
    written: Mutex<Vec<u8>>,
    /// IDs of requests addressed to another incarnation, which must be rejected.
    fenced: Mutex<BTreeSet<u64>>,
}

impl FrameInspector {
    fn new(net: &SimNet, inbound: bool) -> Self {
        let (world, node, incarnation) = (net.world.clone(), net.node, net.incarnation);
        let (read, written, fenced) = Default::default();
        Self { world, node, incarnation, inbound, read, written, fenced }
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
            Frame::Request { body, .. } if !self.inbound => {
                if let Ok(TrackerRequest::Announces(packed)) = decode::<TrackerRequest>(body) {
                    single_hop::check(&self.world, self.node, &packed);
                }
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
