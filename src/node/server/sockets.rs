//! The announce sockets: for each thread one at every address.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use socket2::Type;

use crate::frontend::http::Listening;
use crate::net::inherited::InheritedSockets;
use crate::net::{bind, families};
use crate::ops::Addrs;
use tidings_common::config;

/// Why the node cannot listen on an address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {transport} {addr}: {}", reason(error, key))]
pub struct BindError {
    /// `UDP` or `TCP`.
    pub transport: &'static str,
    pub addr: SocketAddr,
    /// The settings key that names it.
    pub key: &'static str,
    pub error: io::Error,
}

fn reason(error: &io::Error, key: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!("the port is in use; stop the other program or choose another port in {key}")
        }
        io::ErrorKind::AddrNotAvailable => format!("this host has no such address; change {key}"),
        _ if families::is_missing(error) => format!("this host lacks its address family; change {key}"),
        io::ErrorKind::PermissionDenied => format!("ports below 1024 need privileges; choose another port in {key}"),
        _ => format!("{error}; change {key}"),
    }
}

/// The sockets of all threads.
pub struct Sockets {
    pub addrs: Addrs,
    /// Requests may have waited in them since the previous process.
    pub inherited: bool,
    /// Default addresses of a family that this host does not have.
    left_out: Vec<SocketAddr>,
    /// Those of each thread, in the order of `addrs`.
    pub of_threads: Vec<ThreadSockets>,
}

#[derive(Default)]
pub struct ThreadSockets {
    pub udp: Vec<UdpSocket>,
    /// For proxies that name the client of each datagram.
    pub proxied: Vec<UdpSocket>,
    pub http: Vec<Listening>,
}

impl ThreadSockets {
    fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let http = self.http.iter().filter_map(|listener| match listener {
            Listening::Tcp(listener) => Some(listener.as_fd()),
            Listening::Unix(_) => None,
        });
        self.udp.iter().chain(&self.proxied).map(AsFd::as_fd).chain(http)
    }
}

/// Why the node cannot listen at a Unix socket.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen at {}: {error}; change announce.http_socket", path.display())]
pub struct UnixBindError {
    pub path: PathBuf,
    pub error: io::Error,
}

/// How sockets are bound: replaced in tests.
struct Binder {
    udp: fn(SocketAddr, bool) -> io::Result<UdpSocket>,
    tcp: fn(SocketAddr, bool) -> io::Result<TcpListener>,
}

const SYSTEM: Binder = Binder { udp: bind::udp, tcp: bind::tcp };

impl Sockets {
    /// Binds all addresses for this many threads, or takes over sockets that are bound to them already. Default
    /// addresses are left out if the host lacks their family.
    ///
    /// # Errors
    /// See [`BindError`].
    pub fn bind(settings: &config::Announce, threads: usize, inherited: InheritedSockets) -> Result<Self, BindError> {
        Self::bind_by(&SYSTEM, settings, threads, inherited)
    }

    fn bind_by(
        binder: &Binder,
        settings: &config::Announce,
        threads: usize,
        mut inherited: InheritedSockets,
    ) -> Result<Self, BindError> {
        let of_threads = (0..threads).map(|_| ThreadSockets::default()).collect();
        let inherits = !inherited.is_empty();
        let mut sockets = Self { addrs: Addrs::default(), inherited: inherits, left_out: Vec::new(), of_threads };
        let default = config::Announce::default();
        // Sockets that share a port would also share it with those of another tracker. Binding it exclusively first
        // shows whether there is one.
        for (key, addrs) in [("announce.udp", &settings.udp), ("announce.udp_proxied", &settings.udp_proxied)] {
            let exclusive = |addr| match inherited.have(Type::DGRAM, addr) {
                true => Ok(addr),
                false => (binder.udp)(addr, false).and_then(|socket| socket.local_addr()),
            };
            let is_proxied = key != "announce.udp";
            let udp = sockets.present(addrs, !is_proxied && *addrs == default.udp, exclusive);
            for (addr, bound) in udp.map_err(|(addr, error)| failed("UDP", addr, key, error))? {
                if is_proxied { &mut sockets.addrs.udp_proxied } else { &mut sockets.addrs.udp }.push(bound);
                for thread in &mut sockets.of_threads {
                    let socket = inherited
                        .take_at(Type::DGRAM, bound)
                        .map_or_else(|| (binder.udp)(bound, true), |socket| Ok(socket.into()));
                    let socket = socket.map_err(|error| failed("UDP", addr, key, error))?;
                    if is_proxied { &mut thread.proxied } else { &mut thread.udp }.push(socket);
                }
            }
        }
        let exclusive = |addr| match inherited.have(Type::STREAM, addr) {
            true => Ok(addr),
            false => (binder.tcp)(addr, false).and_then(|socket| socket.local_addr()),
        };
        let http = sockets.present(&settings.http, settings.http == default.http, exclusive);
        for (addr, bound) in http.map_err(|(addr, error)| failed("TCP", addr, "announce.http", error))? {
            sockets.addrs.http.push(bound);
            for thread in &mut sockets.of_threads {
                let socket = inherited
                    .take_at(Type::STREAM, bound)
                    .map_or_else(|| (binder.tcp)(bound, true), |socket| Ok(socket.into()));
                let socket = socket.map_err(|error| failed("TCP", addr, "announce.http", error))?;
                thread.http.push(Listening::Tcp(socket));
            }
        }
        Ok(sockets)
    }

    /// Lets all threads accept at a Unix socket.
    ///
    /// # Errors
    /// See [`UnixBindError`].
    pub fn bind_unix(&mut self, path: &Path) -> Result<(), UnixBindError> {
        let failed = |error| UnixBindError { path: path.to_owned(), error };
        let listener = bind::unix(path).map_err(failed)?;
        for thread in &mut self.of_threads {
            thread.http.push(Listening::Unix(listener.try_clone().map_err(failed)?));
        }
        Ok(())
    }

    /// The addresses that can be bound, with the ports that they get. If they are `optional`, some may be missing, but
    /// not all.
    fn present(
        &mut self,
        addrs: &[SocketAddr],
        optional: bool,
        bind: impl Fn(SocketAddr) -> io::Result<SocketAddr>,
    ) -> Result<Vec<(SocketAddr, SocketAddr)>, (SocketAddr, io::Error)> {
        let (mut bound, mut missing) = (Vec::new(), Vec::new());
        for &addr in addrs {
            match bind(addr) {
                Ok(local) => bound.push((addr, local)),
                Err(error) if optional && families::is_missing(&error) => missing.push((addr, error)),
                Err(error) => return Err((addr, error)),
            }
        }
        self.left_out.extend(missing.iter().map(|(addr, _)| *addr));
        match missing.into_iter().next() {
            Some(first) if bound.is_empty() => Err(first),
            _ => Ok(bound),
        }
    }

    /// The sockets that another process can take over.
    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        self.of_threads.iter().flat_map(ThreadSockets::descriptors).collect()
    }

    /// Logs which addresses no client can reach, because the host lacks their family.
    pub fn log_missing_families(&self) {
        let bound = self.addrs.udp.iter().chain(&self.addrs.http).filter(|addr| families::reached(**addr).is_none());
        let mut missing: Vec<&SocketAddr> = self.left_out.iter().chain(bound).collect();
        missing.sort_unstable();
        missing.dedup();
        for addr in missing {
            let family = if addr.is_ipv4() { "IPv4" } else { "IPv6" };
            tracing::info!("this host has no {family} address: clients cannot use {addr}");
        }
    }
}

fn failed(transport: &'static str, addr: SocketAddr, key: &'static str, error: io::Error) -> BindError {
    BindError { transport, addr, key, error }
}

/// Binds the address for operations. The default is at the loopback address that the host has.
///
/// # Errors
/// See [`BindError`].
pub fn bind_ops(addr: SocketAddr) -> Result<TcpListener, BindError> {
    let is_default = Some(addr) == config::Ops::default().listen;
    let addr = if is_default { families::present_loopback(addr) } else { addr };
    bind::tcp(addr, false).map_err(|error| failed("TCP", addr, "ops.listen", error))
}

/// Binds the addresses for other nodes for a moment, so that an error shows before anything has started that would have
/// to stop again.
///
/// # Errors
/// See [`BindError`].
pub fn check_cluster(gossip: SocketAddr, link: SocketAddr) -> Result<(), BindError> {
    bind::udp(gossip, false).map_err(|error| failed("UDP", gossip, "cluster.gossip", error))?;
    bind::tcp(link, false).map_err(|error| failed("TCP", link, "cluster.link", error))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_is_reported_although_threads_share_ports() {
        let settings = config::Announce {
            udp: vec!["127.0.0.1:0".parse().unwrap(), "[::1]:0".parse().unwrap()],
            http: vec!["127.0.0.1:0".parse().unwrap()],
            ..Default::default()
        };
        let sockets = Sockets::bind(&settings, 3, InheritedSockets::default()).unwrap();
        assert_eq!(sockets.of_threads.len(), 3);
        for (udp, http) in [(sockets.addrs.udp.clone(), vec![]), (vec![], sockets.addrs.http.clone())] {
            let again = config::Announce { udp, http, ..Default::default() };
            let error = Sockets::bind(&again, 1, InheritedSockets::default()).err().unwrap().to_string();
            assert!(error.contains("the port is in use") && error.contains("announce."), "{error}");
        }
    }

    #[test]
    fn only_default_addresses_may_lack_and_not_all_of_them() {
        const NO_IPV6: Binder = Binder {
            udp: |addr, _| if addr.is_ipv6() { Err(no_family()) } else { bind::udp(LOCAL, true) },
            tcp: |addr, _| if addr.is_ipv6() { Err(no_family()) } else { bind::tcp(LOCAL, true) },
        };
        const NOTHING: Binder = Binder { udp: |_, _| Err(no_family()), tcp: |_, _| Err(no_family()) };
        const LOCAL: SocketAddr = SocketAddr::new(families::loopback(true), 0);
        fn no_family() -> io::Error {
            io::Error::from_raw_os_error(libc::EAFNOSUPPORT)
        }
        let default = config::Announce::default();
        let sockets = Sockets::bind_by(&NO_IPV6, &default, 2, InheritedSockets::default()).unwrap();
        assert_eq!((sockets.addrs.udp.len(), sockets.addrs.http.len(), sockets.left_out.len()), (1, 1, 2));
        assert!(sockets.of_threads.iter().all(|thread| thread.udp.len() == 1 && thread.http.len() == 1));

        let written = config::Announce { http: vec!["[::]:80".parse().unwrap()], ..default.clone() };
        let proxied = config::Announce { udp: vec![], udp_proxied: default.udp.clone(), ..default.clone() };
        for (binder, settings, key) in [
            (&NO_IPV6, &written, "announce.http"),
            (&NO_IPV6, &proxied, "announce.udp_proxied"),
            (&NOTHING, &default, "announce.udp"),
        ] {
            let error = Sockets::bind_by(binder, settings, 1, InheritedSockets::default()).err().unwrap().to_string();
            assert!(error.contains("this host lacks its address family; change ") && error.ends_with(key), "{error}");
        }
    }
}
