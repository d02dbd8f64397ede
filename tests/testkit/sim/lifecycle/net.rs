//! Connections between the runtimes of simulated nodes. A cut resets them, and refuses new ones.
//!
//! The cluster simulation's transport needs turmoil, which owns the runtimes of its hosts. Here the driver owns them,
//! so that it can call into a node between steps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidings_cluster::link::net::{Listener, Net, Stream};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;

type Accepted = (Box<dyn Stream>, SocketAddr);

/// Clones refer to the same network.
#[derive(Clone)]
pub(super) struct Network(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    buffer_bytes: usize,
    listeners: BTreeMap<usize, mpsc::UnboundedSender<Accepted>>,
    /// The pairs of nodes of which the first can connect to the second.
    connected: BTreeSet<(usize, usize)>,
}

pub(super) fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], node as u16 + 1))
}

impl Network {
    /// Each connection carries at most `buffer_bytes` in each direction and step.
    pub(super) fn with_buffers(buffer_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(State { buffer_bytes, ..State::default() })))
    }

    pub(super) fn set_connected(&self, connected: BTreeSet<(usize, usize)>) {
        self.0.lock().connected = connected;
    }

    pub(super) fn interface(&self, node: usize) -> Arc<dyn Net> {
        Arc::new(Interface { network: self.clone(), node })
    }

    fn check(&self, pair: (usize, usize)) -> io::Result<()> {
        if self.0.lock().connected.contains(&pair) { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) }
    }
}

struct Interface {
    network: Network,
    node: usize,
}

impl Net for Interface {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let network = self.network.clone();
        let pair = (self.node, usize::from(addr.port()) - 1);
        Box::pin(async move {
            network.check(pair)?;
            let end = |inner| Box::new(Connection { inner, network: network.clone(), pair }) as Box<dyn Stream>;
            let (near, far) = duplex(network.0.lock().buffer_bytes);
            let listener = network.0.lock().listeners.get(&pair.1).cloned();
            let is_accepted = listener.is_some_and(|listener| listener.send((end(far), address(pair.0))).is_ok());
            if is_accepted { Ok(end(near)) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
        })
    }

    fn listen(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (sender, accepted) = mpsc::unbounded_channel();
        self.network.0.lock().listeners.insert(self.node, sender);
        Box::pin(async move { Ok(Box::new(Port { addr, accepted }) as Box<dyn Listener>) })
    }
}

struct Port {
    addr: SocketAddr,
    accepted: mpsc::UnboundedReceiver<Accepted>,
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async { self.accepted.recv().await.ok_or(io::ErrorKind::NotConnected.into()) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}

struct Connection {
    inner: DuplexStream,
    network: Network,
    pair: (usize, usize),
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.network.check(self.pair)?;
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.network.check(self.pair)?;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
