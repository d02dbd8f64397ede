//! In-memory transport between two nodes. A paused clock would run ahead of real sockets.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidings_cluster::link::net::{Listener, Net, Stream};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The only address.
const ADDR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7072);

/// One end of the transport. Every connection leads to the other end.
pub(crate) struct MemoryNet {
    opened: UnboundedSender<DuplexStream>,
    /// Taken by `listen`.
    arriving: Mutex<Option<UnboundedReceiver<DuplexStream>>>,
}

struct MemoryListener(UnboundedReceiver<DuplexStream>);

/// Creates both ends.
pub(crate) fn pair() -> [Arc<MemoryNet>; 2] {
    let (to_one, at_one) = unbounded_channel();
    let (to_two, at_two) = unbounded_channel();
    [(to_two, at_one), (to_one, at_two)]
        .map(|(opened, arriving)| Arc::new(MemoryNet { opened, arriving: Mutex::new(Some(arriving)) }))
}

impl Net for MemoryNet {
    fn connect(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (near, far) = duplex(1 << 20);
        let opened = self.opened.send(far).map_err(|_| io::ErrorKind::ConnectionRefused.into());
        Box::pin(async move { opened.map(|()| Box::new(near) as Box<dyn Stream>) })
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let arriving = self.arriving.lock().take().ok_or_else(|| io::ErrorKind::AddrInUse.into());
        Box::pin(async move { arriving.map(|arriving| Box::new(MemoryListener(arriving)) as Box<dyn Listener>) })
    }
}

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            match self.0.recv().await {
                Some(stream) => Ok((Box::new(stream) as Box<dyn Stream>, ADDR)),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDR)
    }
}
