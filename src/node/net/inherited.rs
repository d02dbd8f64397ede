//! Sockets that a service manager keeps while the process starts again
//! ([FileDescriptorStoreMax](https://www.freedesktop.org/software/systemd/man/latest/systemd.service.html)). What clients send
//! meanwhile waits in them.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use sd_notify::NotifyState;
use socket2::{Socket, Type};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::kernel;

/// The name under which the service manager keeps them.
const NAME: &str = "announce";
/// Descriptors in a message; the kernel allows 253.
const MESSAGE: usize = 128;
/// How long the service manager may take to process messages.
const BARRIER: Duration = Duration::from_secs(5);

/// The sockets that the previous process has left, each with its kind (`DGRAM` or `STREAM`) and address.
#[derive(Debug, Default)]
pub struct InheritedSockets(Vec<((Type, SocketAddr), Socket)>);

impl InheritedSockets {
    /// Takes the sockets that the service manager has passed to this process. Later calls return none.
    pub fn take() -> Self {
        let sockets = kernel::passed_descriptors().into_iter().map(Socket::from);
        let placed = sockets.filter_map(|socket| {
            let place = (socket.r#type().ok()?, socket.local_addr().ok()?.as_socket()?);
            Some((place, socket))
        });
        Self(placed.collect())
    }

    /// Closes all but `each` sockets at each of these addresses. The service manager has its own duplicates: until it closes
    /// them, too, the kernel sends clients to sockets that nothing reads, and their ports stay in use.
    ///
    /// # Errors
    /// Those of messages to the service manager; [`io::ErrorKind::TimedOut`] if it does not process them.
    pub async fn close_others(&mut self, udp: &[SocketAddr], tcp: &[SocketAddr], each: usize) -> io::Result<()> {
        let (udp, tcp) = (udp.iter().map(|addr| (Type::DGRAM, *addr)), tcp.iter().map(|addr| (Type::STREAM, *addr)));
        let mut wanted = udp.chain(tcp).collect::<Vec<_>>().repeat(each);
        let before = self.0.len();
        self.0.retain(|(place, _)| {
            let at = wanted.iter().position(|wanted| wanted == place);
            at.map(|at| wanted.swap_remove(at)).is_some()
        });
        if self.0.len() == before {
            return Ok(());
        }
        // The service manager removes all that have the name. The others are stored again at once, not after the start, so
        // that the next process inherits them even if this one fails.
        sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(NAME)])?;
        keep(&self.0.iter().map(|(_, socket)| socket.as_fd()).collect::<Vec<_>>())?;
        barrier().await
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Duplicates, for an attempt to start that may fail.
    ///
    /// # Errors
    /// When no descriptor is left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sockets = self.0.iter().map(|(place, socket)| Ok((*place, socket.try_clone()?)));
        sockets.collect::<io::Result<_>>().map(Self)
    }

    /// Whether one of them is at this address.
    pub fn have(&self, kind: Type, addr: SocketAddr) -> bool {
        self.0.iter().any(|(place, _)| *place == (kind, addr))
    }

    /// One of those at this address.
    pub fn take_at(&mut self, kind: Type, addr: SocketAddr) -> Option<Socket> {
        let at = self.0.iter().position(|(place, _)| *place == (kind, addr))?;
        Some(self.0.swap_remove(at).1)
    }
}

/// Has the service manager keep these sockets, if it can.
///
/// # Errors
/// Those of sending it a message.
pub fn keep(sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let store = [NotifyState::FdStore, NotifyState::FdName(NAME)];
    sockets.chunks(MESSAGE).try_for_each(|sockets| sd_notify::notify_with_fds(&store, sockets))
}

/// Waits until the service manager has processed the messages so far: it then closes the descriptor that comes with this one.
/// systemd closes sockets in the background, so removed ones may stay open for a moment longer.
async fn barrier() -> io::Result<()> {
    let (mut ours, passed) = UnixStream::pair()?;
    sd_notify::notify_with_fds(&[NotifyState::Custom("BARRIER=1")], &[passed.as_fd()])?;
    drop(passed);
    timeout(BARRIER, ours.read(&mut [0])).await??;
    Ok(())
}
