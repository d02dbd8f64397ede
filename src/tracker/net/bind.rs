//! Creation of listening sockets.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::{fs, io};

use socket2::{Domain, Protocol, Socket, Type};

use super::kernel;

/// Requested UDP receive buffer size, in bytes: half a second of traffic for a saturated core.
pub const UDP_RECEIVE_BUFFER: i32 = 8 << 20;

/// Maximum connections waiting to be accepted.
pub(crate) const TCP_BACKLOG: i32 = 1024;

/// Binds a non-blocking UDP socket. With `reuse_port`, several sockets can share `addr` and the kernel distributes
/// clients among them. IPv6 sockets are IPv6-only, so that address families never mix on one socket.
///
/// # Errors
/// Returns the OS error, such as [`io::ErrorKind::AddrInUse`].
pub fn udp(addr: SocketAddr, reuse_port: bool) -> io::Result<UdpSocket> {
    let socket = bound(addr, Type::DGRAM, Protocol::UDP, reuse_port)?;
    // Best effort: an undersized buffer shows up in the kernel's drop counters.
    let _ = kernel::set_receive_buffer(socket.as_fd(), UDP_RECEIVE_BUFFER);
    // Linux emulations may lack these options, which replies of normal size do not need.
    let _ = kernel::allow_fragments(socket.as_fd(), addr.is_ipv6());
    if addr.ip().is_unspecified() {
        kernel::enable_packet_info(socket.as_fd(), addr.is_ipv6())?;
    }
    Ok(socket.into())
}

/// Binds a non-blocking TCP listener, optionally with `SO_REUSEPORT`. IPv6 listeners are IPv6-only.
///
/// # Errors
/// Returns the OS error, such as [`io::ErrorKind::AddrInUse`].
pub fn tcp(addr: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = bound(addr, Type::STREAM, Protocol::TCP, reuse_port)?;
    socket.listen(TCP_BACKLOG)?;
    Ok(socket.into())
}

/// Binds a Unix listener with mode 0660, replacing a stale socket file.
///
/// # Errors
/// Returns the OS error; [`io::ErrorKind::AddrInUse`] if another process is listening.
pub fn unix(path: &Path) -> io::Result<UnixListener> {
    let is_socket = |found: fs::Metadata| found.file_type().is_socket();
    if fs::symlink_metadata(path).is_ok_and(is_socket) && UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

fn bound(addr: SocketAddr, kind: Type, protocol: Protocol, reuse_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), kind, Some(protocol))?;
    socket.set_nonblocking(true)?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if kind == Type::STREAM {
        // Allows a restart while the previous process's connections are in TIME_WAIT.
        socket.set_reuse_address(true)?;
    }
    socket.set_reuse_port(reuse_port)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}
