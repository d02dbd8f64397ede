//! Safe wrappers for system calls without a suitable crate: `recvmmsg`, `sendmmsg`, socket options, `adjtimex`,
//! `madvise`, `malloc_trim` and inherited descriptors. This is the only module with `unsafe` code.
//!
//! tokio and socket2 have no batched calls, and quinn-udp sends a batch only to a single destination.

#![allow(unsafe_code, reason = "system calls that take pointers")]

use std::future::poll_fn;
use std::mem::{MaybeUninit, zeroed};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{io, ptr};

use libc::{c_int, iovec, mmsghdr, sockaddr_in6};
use rustix::time::{ClockId, clock_gettime};
use socket2::Socket;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Size of the largest supported socket address.
const NAME_LEN: usize = size_of::<sockaddr_in6>();
/// Control buffer size per datagram, in 64-bit words; enough for a `timeval` and an `in6_pktinfo`.
const CONTROL_WORDS: usize = 9;
const CONTROL_LEN: usize = CONTROL_WORDS * 8;

/// The remote and local address of a received datagram, as needed to reply. The remote address stays in the kernel's
/// format, so replying needs no conversion.
#[derive(Clone, Copy)]
pub struct Endpoint {
    /// A `sockaddr_in` or `sockaddr_in6`.
    name: [u8; NAME_LEN],
    name_len: u8,
    /// Set on wildcard sockets, so that the reply is sent from the request's destination address.
    local: Option<Local>,
}

/// A local address; for IPv6, with the index of the receiving interface.
#[derive(Clone, Copy)]
enum Local {
    V4([u8; 4]),
    V6([u8; 16], u32),
}

impl Endpoint {
    /// The remote IP address in canonical form, and the remote port. `None` for an address of neither IP family.
    pub fn remote(&self) -> Option<SocketAddr> {
        socket_address(&self.name[..usize::from(self.name_len)])
    }
}

/// Converts a `sockaddr_in` or `sockaddr_in6`, and makes its IP address canonical.
#[inline(always)]
fn socket_address(name: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(name.get(2..4)?.try_into().ok()?);
    let ip: IpAddr = match c_int::from(u16::from_ne_bytes(name.get(..2)?.try_into().ok()?)) {
        libc::AF_INET => Ipv4Addr::from(<[u8; 4]>::try_from(name.get(4..8)?).ok()?).into(),
        libc::AF_INET6 => Ipv6Addr::from(<[u8; 16]>::try_from(name.get(8..24)?).ok()?).to_canonical(),
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

/// Makes the kernel report the destination address of each datagram.
pub(crate) fn enable_packet_info(socket: BorrowedFd<'_>, ipv6: bool) -> io::Result<()> {
    let (level, option) =
        if ipv6 { (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO) } else { (libc::IPPROTO_IP, libc::IP_PKTINFO) };
    set_option(socket, level, option, 1)
}

/// Makes the kernel report when each datagram has arrived (`SO_TIMESTAMP`, socket(7)).
///
/// # Errors
/// Returns the OS error.
pub fn enable_timestamps(socket: BorrowedFd<'_>) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_TIMESTAMP, 1)
}

/// Sets the receive buffer size. It is capped at `net.core.rmem_max` unless the process has `CAP_NET_ADMIN`.
pub(crate) fn set_receive_buffer(socket: BorrowedFd<'_>, bytes: c_int) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, bytes)
        .or_else(|_| set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUF, bytes))
}

/// Sets the send buffer size. It is capped at `net.core.wmem_max` unless the process has `CAP_NET_ADMIN`.
pub(crate) fn set_send_buffer(socket: BorrowedFd<'_>, bytes: c_int) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, bytes)
        .or_else(|_| set_option(socket, libc::SOL_SOCKET, libc::SO_SNDBUF, bytes))
}

/// Delivers datagrams larger than the path MTU without relying on ICMP, which can be spoofed. Routers may fragment
/// IPv4, and IPv6 is fragmented at the minimum MTU of 1280 bytes (RFC 8200).
pub(crate) fn allow_fragments(socket: BorrowedFd<'_>, ipv6: bool) -> io::Result<()> {
    let v4 = || set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_OMIT);
    if ipv6 { set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_MTU, 1280) } else { v4() }
}

/// Attaches a classic BPF program that picks, for each datagram, one of the sockets that share the address of `socket`.
/// It returns an index in the order of binding, or any greater number for the kernel's own choice (socket(7)).
pub(crate) fn attach_reuseport_program(socket: BorrowedFd<'_>, program: &[libc::sock_filter]) -> io::Result<()> {
    let len = program.len().try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, program)
}

/// A socket whose input wakes the thread only while that is wanted. Unlike tokio's sockets, it does not wake the thread
/// for room to send, nor register the connections that it accepts.
pub(crate) struct Polled {
    socket: Arc<Socket>,
    /// While it exists, new input wakes the thread.
    registration: Option<AsyncFd<Arc<Socket>>>,
}

impl Polled {
    /// Takes a non-blocking socket, which the first call of [`Self::readable`] registers with its runtime.
    pub(crate) fn new(socket: Socket) -> Self {
        Self { socket: Arc::new(socket), registration: None }
    }

    /// Calls `read`, or fails with `WouldBlock` if no input has arrived since `read` last did so.
    pub(crate) fn try_read<T>(&self, read: impl FnOnce(&Socket) -> io::Result<T>) -> io::Result<T> {
        match &self.registration {
            Some(registration) => registration.try_io(Interest::READABLE, |socket| read(socket)),
            None => read(&self.socket),
        }
    }

    /// Notes that the last read has left no input, which saves the read that would find that out. No `await` may come
    /// between the two, because the thread could learn of new input meanwhile.
    pub(crate) fn note_drained(&self) {
        let _ = self.try_read(|_| io::Result::<()>::Err(io::ErrorKind::WouldBlock.into()));
    }

    /// Waits until there may be input.
    pub(crate) async fn readable(&mut self) -> io::Result<()> {
        let registration = self.register()?;
        poll_fn(|context| registration.poll_read_ready(context)).await?.retain_ready();
        Ok(())
    }

    /// Keeps input from waking the thread, until the next call of [`Self::readable`].
    pub(crate) fn unregister(&mut self) {
        self.registration = None;
    }

    fn register(&mut self) -> io::Result<&AsyncFd<Arc<Socket>>> {
        let registration = match self.registration.take() {
            Some(registration) => registration,
            // SAFETY: a `Socket` owns one open descriptor for its whole life, and the `Arc` keeps it from being replaced.
            None => unsafe { AsyncFd::register_with_interest(self.socket.clone(), Interest::READABLE) }?,
        };
        Ok(self.registration.insert(registration))
    }
}

/// Makes a listener accept a connection only once it has data, or after a second without any (tcp(7)).
///
/// # Errors
/// Returns the OS error.
pub fn defer_accept(listener: BorrowedFd<'_>) -> io::Result<()> {
    set_option(listener, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 1)
}

/// What a TCP connection has had to send again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retransmissions {
    /// Segments since the connection began, including the SYN-ACK.
    pub total: u32,
    /// Consecutive timeouts of data that is still unacknowledged.
    pub timeouts: u8,
}

/// Reads `TCP_INFO` (tcp(7)). Returns zeros if that fails, as it may on Linux emulations.
pub(crate) fn retransmissions(socket: BorrowedFd<'_>) -> Retransmissions {
    // SAFETY: all-zero bytes are valid for this struct of integers.
    let mut info: libc::tcp_info = unsafe { zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    let pointer = ptr::from_mut(&mut info).cast();
    // SAFETY: the pointer and length describe `info`, of which the call writes at most `len` bytes.
    unsafe { libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, pointer, &raw mut len) };
    Retransmissions { total: info.tcpi_total_retrans, timeouts: info.tcpi_retransmits }
}

/// Allows or forbids new transparent huge pages in an address range. Errors are ignored: the kernel may lack them, and
/// the range may have been unmapped.
pub fn advise_huge_pages(range: &Range<u64>, allowed: bool) {
    let advice = if allowed { libc::MADV_HUGEPAGE } else { libc::MADV_NOHUGEPAGE };
    let start = ptr::without_provenance_mut(range.start as usize);
    let len = (range.end - range.start) as usize;
    // SAFETY: this advice alters neither the contents nor the validity of the range; the kernel checks its bounds.
    unsafe { libc::madvise(start, len, advice) };
}

/// Returns the free pages of the heap to the kernel (malloc_trim(3)). Only glibc needs this.
pub fn trim_heap() {
    // SAFETY: the call takes no pointer and is thread-safe.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Takes over the file descriptors that a service manager has passed to this process (sd_listen_fds(3)). Later calls
/// return none.
pub(crate) fn passed_descriptors() -> Vec<OwnedFd> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Relaxed) {
        return Vec::new();
    }
    let passed = sd_notify::listen_fds().into_iter().flatten();
    // SAFETY: `listen_fds` has just set a flag on each descriptor, so they are open. `LISTEN_PID` assigns them to this
    // process, and `TAKEN` ensures that they get only one owner.
    passed.map(|descriptor| unsafe { OwnedFd::from_raw_fd(descriptor) }).collect()
}

/// Whether the system clock is synchronised to a time source; `None` if `adjtimex` fails.
pub fn is_clock_synchronised() -> Option<bool> {
    let mut state = MaybeUninit::<libc::timex>::zeroed();
    // SAFETY: zeros are valid for all fields, which are integers; with no modes set, the call only fills them.
    let result = unsafe { libc::adjtimex(state.as_mut_ptr()) };
    (result >= 0).then_some(result != libc::TIME_ERROR)
}

/// Sets an option whose value has the C type `T`.
fn set_option<T>(socket: BorrowedFd<'_>, level: c_int, option: c_int, value: T) -> io::Result<()> {
    let pointer = ptr::from_ref(&value).cast();
    let len = size_of::<T>() as libc::socklen_t;
    // SAFETY: the pointer and length describe `value`. The call only copies it, and what it points to.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, pointer, len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Buffers for one `recvmmsg`.
pub struct BatchReceiver {
    /// `headers` point into `iovecs`, `names` and `controls`, and `iovecs` into `data`. None of them is ever resized or
    /// handed out mutably, so the pointers stay valid.
    data: Vec<u8>,
    names: Vec<[u8; NAME_LEN]>,
    controls: Vec<[u64; CONTROL_WORDS]>,
    iovecs: Vec<iovec>,
    headers: Vec<mmsghdr>,
    /// The number of leading headers that the next call must set, because the kernel has changed them or they are new.
    used: usize,
    datagram_len: usize,
    /// The Unix time at the end of the last call, by the clock that the kernel stamps datagrams with.
    read_at: Duration,
}

// SAFETY: the raw pointers in `iovecs` and `headers` point into vectors that the same struct owns and moves along with.
unsafe impl Send for BatchReceiver {}

impl BatchReceiver {
    /// Allocates buffers for `count` datagrams of up to `datagram_len` bytes.
    pub fn new(count: usize, datagram_len: usize) -> Self {
        // SAFETY: all-zero bytes are valid for both structs of integers and raw pointers.
        let (iovec, header) = unsafe { (zeroed::<iovec>(), zeroed::<mmsghdr>()) };
        Self {
            data: vec![0; count * datagram_len],
            names: vec![[0; NAME_LEN]; count],
            controls: vec![[0; CONTROL_WORDS]; count],
            iovecs: vec![iovec; count],
            headers: vec![header; count],
            used: count,
            datagram_len,
            read_at: Duration::ZERO,
        }
    }

    /// Receives queued datagrams without blocking and returns their number.
    ///
    /// # Errors
    /// Returns the OS error; [`io::ErrorKind::WouldBlock`] if the queue is empty.
    pub fn receive(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        for (at, header) in self.headers.iter_mut().enumerate().take(self.used) {
            // `as_mut_ptr` creates no reference, so the pointers of the other headers stay valid.
            let data = self.data.as_mut_ptr().wrapping_add(at * self.datagram_len);
            let iovec = self.iovecs.as_mut_ptr().wrapping_add(at);
            // SAFETY: there is one `iovec` for each header.
            unsafe { iovec.write(iovec { iov_base: data.cast(), iov_len: self.datagram_len }) };
            let header = &mut header.msg_hdr;
            header.msg_iov = iovec;
            header.msg_iovlen = 1;
            header.msg_name = self.names.as_mut_ptr().wrapping_add(at).cast();
            header.msg_namelen = NAME_LEN as libc::socklen_t;
            header.msg_control = self.controls.as_mut_ptr().wrapping_add(at).cast();
            header.msg_controllen = CONTROL_LEN as _;
        }
        // The kernel may also change the header after the last one that it fills.
        self.used = 1;
        let count = self.headers.len() as libc::c_uint;
        // SAFETY: `headers` holds `count` headers, whose pointers and lengths describe buffers that live in `self`,
        // which is borrowed mutably for the whole call.
        let received = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                self.headers.as_mut_ptr(),
                count,
                libc::MSG_DONTWAIT as _,
                ptr::null_mut(),
            )
        };
        let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        self.used += received;
        self.read_at = clock_gettime(ClockId::Realtime).try_into().unwrap_or_default();
        Ok(received)
    }

    /// Returns a datagram from the last [`BatchReceiver::receive`], truncated to the size of its buffer.
    ///
    /// # Panics
    /// Panics if `at` is not less than the `count` of [`BatchReceiver::new`].
    // Forced, because an endpoint that is returned through memory stalls the instructions that copy it.
    #[inline(always)]
    pub fn datagram(&self, at: usize) -> (&[u8], Endpoint) {
        let name_len = self.name(at).len() as u8;
        (self.payload(at), Endpoint { name: self.names[at], name_len, local: self.local(at) })
    }

    /// Returns only the bytes of a [datagram](Self::datagram).
    #[inline]
    pub(crate) fn payload(&self, at: usize) -> &[u8] {
        let len = (self.headers[at].msg_len as usize).min(self.datagram_len);
        &self.data[at * self.datagram_len..][..len]
    }

    /// Returns only the [remote address](Endpoint::remote) of a datagram.
    #[inline(always)]
    pub(crate) fn sender(&self, at: usize) -> Option<SocketAddr> {
        socket_address(self.name(at))
    }

    #[inline]
    fn name(&self, at: usize) -> &[u8] {
        &self.names[at][..(self.headers[at].msg_hdr.msg_namelen as usize).min(NAME_LEN)]
    }

    /// Whether a datagram from the last [`BatchReceiver::receive`] was longer than its buffer.
    pub fn is_truncated(&self, at: usize) -> bool {
        self.headers.get(at).is_some_and(|header| header.msg_hdr.msg_flags & libc::MSG_TRUNC != 0)
    }

    /// Returns how long a datagram from the last [`BatchReceiver::receive`] has waited in the socket. That is zero
    /// without [`enable_timestamps`].
    pub(crate) fn waited(&self, at: usize) -> Duration {
        // SAFETY: a `timeval` consists of integers.
        let arrived = unsafe { self.control::<libc::timeval>(at, libc::SOL_SOCKET, libc::SCM_TIMESTAMP) };
        let Some(libc::timeval { tv_sec, tv_usec }) = arrived else { return Duration::ZERO };
        self.read_at.saturating_sub(Duration::from_secs(tv_sec as u64) + Duration::from_micros(tv_usec as u64))
    }

    /// Returns the destination address, which only wildcard sockets report.
    #[inline(always)]
    fn local(&self, at: usize) -> Option<Local> {
        // SAFETY: an `in_pktinfo` consists of integers.
        if let Some(info) = unsafe { self.control::<libc::in_pktinfo>(at, libc::IPPROTO_IP, libc::IP_PKTINFO) } {
            return Some(Local::V4(info.ipi_spec_dst.s_addr.to_ne_bytes()));
        }
        // SAFETY: so does an `in6_pktinfo`.
        let info = unsafe { self.control::<libc::in6_pktinfo>(at, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) }?;
        Some(Local::V6(info.ipi6_addr.s6_addr, info.ipi6_ifindex))
    }

    /// Returns the data of a datagram's control message with this level and type (cmsg(3)).
    ///
    /// # Safety
    /// Every bit pattern must be a valid `T`.
    unsafe fn control<T>(&self, at: usize, level: c_int, kind: c_int) -> Option<T> {
        let header = &self.headers[at].msg_hdr;
        // SAFETY: the kernel wrote `msg_controllen` bytes of well-formed control messages into `controls[at]`;
        // CMSG_FIRSTHDR and CMSG_NXTHDR return null or a header within them. The data is read unaligned, and only after
        // checking the message's length, which the kernel reduces if it truncates the message.
        unsafe {
            let mut message = libc::CMSG_FIRSTHDR(header);
            while (message.as_ref()?.cmsg_level, (*message).cmsg_type) != (level, kind) {
                message = libc::CMSG_NXTHDR(header, message);
            }
            if ((*message).cmsg_len as usize) < libc::CMSG_LEN(size_of::<T>() as u32) as usize {
                return None;
            }
            Some(libc::CMSG_DATA(message).cast::<T>().read_unaligned())
        }
    }
}

/// Buffers for one `sendmmsg`. Their pointers are valid only during a call.
pub(crate) struct BatchSender {
    iovecs: Box<[MaybeUninit<iovec>]>,
    headers: Box<[MaybeUninit<mmsghdr>]>,
    controls: Box<[[u64; CONTROL_WORDS]]>,
}

// SAFETY: the raw pointers in `iovecs` and `headers` are read only by the call that has just written them.
unsafe impl Send for BatchSender {}

impl BatchSender {
    /// Allocates buffers for `count` datagrams per call.
    pub(crate) fn new(count: usize) -> Self {
        Self {
            iovecs: vec![MaybeUninit::uninit(); count].into(),
            headers: vec![MaybeUninit::uninit(); count].into(),
            controls: vec![[0; CONTROL_WORDS]; count].into(),
        }
    }

    /// Sends one batch of datagrams without blocking and returns how many the kernel accepted.
    ///
    /// # Errors
    /// Returns the OS error for the first datagram; the others were not attempted.
    pub(crate) fn send<'a>(
        &mut self,
        socket: BorrowedFd<'_>,
        datagrams: impl Iterator<Item = (&'a [u8], &'a Endpoint)>,
    ) -> io::Result<usize> {
        let mut count = 0;
        let buffers = self.headers.iter_mut().zip(&mut self.iovecs).zip(&mut self.controls);
        for ((data, to), ((header, iovec), control)) in datagrams.zip(buffers) {
            let iovec = iovec.write(iovec { iov_base: data.as_ptr().cast_mut().cast(), iov_len: data.len() });
            // SAFETY: all-zero bytes are valid for this struct of integers and raw pointers.
            let header = header.write(unsafe { zeroed() });
            header.msg_hdr.msg_iov = iovec;
            header.msg_hdr.msg_iovlen = 1;
            header.msg_hdr.msg_name = to.name.as_ptr().cast_mut().cast();
            header.msg_hdr.msg_namelen = u32::from(to.name_len);
            if let Some(local) = to.local {
                header.msg_hdr.msg_control = control.as_mut_ptr().cast();
                header.msg_hdr.msg_controllen = CONTROL_LEN as _;
                write_packet_info(&mut header.msg_hdr, local);
            }
            count += 1;
        }
        // SAFETY: the first `count` headers were written above; they point to `count` iovecs and controls in `self` and
        // to data and names that are borrowed for 'a, which outlives the call. The kernel only reads them, but for
        // `msg_len`, which lies in `headers`.
        let sent = unsafe {
            libc::sendmmsg(
                socket.as_raw_fd(),
                self.headers.as_mut_ptr().cast(),
                count,
                (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as _,
            )
        };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}

/// Writes a control message that sets the source address, into the control buffer of `CONTROL_LEN` bytes that `header`
/// points to.
fn write_packet_info(header: &mut libc::msghdr, local: Local) {
    /// Writes a single control message.
    ///
    /// # Safety
    /// `header` points to a control buffer of `CONTROL_LEN` bytes, and `T` has no padding and at most 20 bytes.
    unsafe fn write<T>(header: &mut libc::msghdr, level: c_int, kind: c_int, info: T) {
        const { assert!(size_of::<T>() <= CONTROL_LEN - size_of::<libc::cmsghdr>()) };
        // SAFETY: by the contract above CMSG_FIRSTHDR is not null, and the message with a `T` fits behind it.
        unsafe {
            let message = libc::CMSG_FIRSTHDR(header);
            (*message).cmsg_level = level;
            (*message).cmsg_type = kind;
            (*message).cmsg_len = libc::CMSG_LEN(size_of::<T>() as u32) as _;
            libc::CMSG_DATA(message).cast::<T>().write_unaligned(info);
            header.msg_controllen = libc::CMSG_SPACE(size_of::<T>() as u32) as _;
        }
    }
    // SAFETY: the only caller has set the control buffer; both structs are plain integers of 12 and 20 bytes.
    unsafe {
        match local {
            Local::V4(ip) => {
                let spec = libc::in_addr { s_addr: u32::from_ne_bytes(ip) };
                let info =
                    libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: spec, ipi_addr: libc::in_addr { s_addr: 0 } };
                write(header, libc::IPPROTO_IP, libc::IP_PKTINFO, info);
            }
            Local::V6(ip, interface) => {
                // Only a link-local address needs its interface; for others routing may choose another one.
                let link_local = Ipv6Addr::from(ip).is_unicast_link_local();
                let interface = if link_local { interface } else { 0 };
                let info =
                    libc::in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: ip }, ipi6_ifindex: interface as _ };
                write(header, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, info);
            }
        }
    }
}

#[cfg(test)]
mod tests;
