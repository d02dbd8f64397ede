//! Socket inheritance across restarts through systemd's [file descriptor store]. Requests queue in the sockets while
//! the process is down.
//!
//! [file descriptor store]: https://www.freedesktop.org/software/systemd/man/latest/systemd.service.html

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

const FD_NAME: &str = "announce";
/// The kernel's limit is 253.
const MAX_FDS_PER_MESSAGE: usize = 128;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// Sockets inherited from the previous process, keyed by type (`DGRAM` or `STREAM`) and address.
#[derive(Debug, Default)]
pub struct InheritedSockets(Vec<((Type, SocketAddr), Socket)>);

impl InheritedSockets {
    /// Takes the sockets that the service manager has passed to this process. Later calls return none.
    pub fn take() -> Self {
        let mut descriptors = kernel::passed_descriptors();
        // systemd returns them in any order. Inode numbers almost always follow the order of creation.
        descriptors.sort_by_cached_key(|descriptor| rustix::fs::fstat(descriptor).ok().map(|stat| stat.st_ino));
        let sockets = descriptors.into_iter().map(Socket::from);
        let keyed = sockets.filter_map(|socket| {
            let key = (socket.r#type().ok()?, socket.local_addr().ok()?.as_socket()?);
            Some((key, socket))
        });
        Self(keyed.collect())
    }

    /// Keeps up to `per_addr` sockets for every given address and closes the rest, including the service manager's
    /// duplicates. Otherwise their ports would stay in use and the kernel would route clients to unread sockets.
    ///
    /// # Errors
    /// Fails if the service manager cannot be notified or does not respond in time.
    pub async fn close_unused(&mut self, udp: &[SocketAddr], tcp: &[SocketAddr], per_addr: usize) -> io::Result<()> {
        let udp = udp.iter().map(|addr| (Type::DGRAM, *addr));
        let tcp = tcp.iter().map(|addr| (Type::STREAM, *addr));
        let mut wanted = udp.chain(tcp).collect::<Vec<_>>().repeat(per_addr);
        let before = self.0.len();
        self.0.retain(|(key, _)| {
            let at = wanted.iter().position(|wanted| wanted == key);
            at.map(|at| wanted.swap_remove(at)).is_some()
        });
        if self.0.len() == before {
            return Ok(());
        }
        // Removal is by name and drops every socket. Store the remaining ones again immediately, so that the next
        // process inherits them even if this one fails to start.
        sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(FD_NAME)])?;
        store(&self.0.iter().map(|(_, socket)| socket.as_fd()).collect::<Vec<_>>())?;
        barrier().await
    }

    /// Duplicates the sockets, so that a failed startup attempt does not close them.
    ///
    /// # Errors
    /// Fails if file descriptors are exhausted.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sockets = self.0.iter().map(|(key, socket)| Ok((*key, socket.try_clone()?)));
        sockets.collect::<io::Result<_>>().map(Self)
    }

    pub fn contains(&self, kind: Type, addr: SocketAddr) -> bool {
        self.0.iter().any(|(key, _)| *key == (kind, addr))
    }

    /// Removes and returns one socket of this type that is bound to `addr`.
    pub fn take_at(&mut self, kind: Type, addr: SocketAddr) -> Option<Socket> {
        let at = self.0.iter().position(|(key, _)| *key == (kind, addr))?;
        // In order, because steering refers to sockets by the order in which they were bound.
        Some(self.0.remove(at).1)
    }
}

/// Adds the sockets to the service manager's file descriptor store, if there is one.
///
/// # Errors
/// Fails if the service manager cannot be notified.
pub fn store(sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let state = [NotifyState::FdStore, NotifyState::FdName(FD_NAME)];
    for sockets in sockets.chunks(MAX_FDS_PER_MESSAGE) {
        sd_notify::notify_with_fds(&state, sockets)?;
    }
    Ok(())
}

/// Empties the service manager's file descriptor store, if there is one, so that the ports can be bound anew.
///
/// # Errors
/// Fails if the service manager cannot be notified or does not respond in time.
pub async fn clear_store() -> io::Result<()> {
    sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(FD_NAME)])?;
    barrier().await
}

/// Waits until the service manager has processed all earlier messages, which it signals by closing the passed socket.
/// systemd closes sockets in the background, so removed ones may stay open for a moment longer.
async fn barrier() -> io::Result<()> {
    let (mut ours, passed) = UnixStream::pair()?;
    sd_notify::notify_with_fds(&[NotifyState::Custom("BARRIER=1")], &[passed.as_fd()])?;
    drop(passed);
    timeout(BARRIER_TIMEOUT, ours.read(&mut [0])).await??;
    Ok(())
}
