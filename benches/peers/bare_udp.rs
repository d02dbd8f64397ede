//! The bare UDP responder: what the network stack alone costs.
//!
//! It polls and batches with `recvmmsg` and `sendmmsg` like a tracker, but does no validation or lookups. The standard
//! library has neither call, hence the unsafe code.
#![allow(unsafe_code)]

use std::io;
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use anyhow::Result;
use socket2::SockRef;
use tidings_common::clock::Uptime;
use tidings_common::coalescing::{Coalescing, Queue};

/// Datagrams per system call.
const BATCH: usize = 64;
/// Buffer size. Fits the largest BEP 15 scrape, of 74 info hashes.
const DATAGRAM: usize = 2048;
/// Matches aquatic's default.
const RECEIVE_BUFFER: usize = 8_000_000;

/// Serves until the process is killed. Every announce reply has `peers` IPv4 peers.
///
/// The responder pauses by the same rule as a node whose `announce.batch_delay` is `batch_delay`.
pub fn run(listen: SocketAddrV4, peers: usize, batch_delay: Duration) -> Result<()> {
    anyhow::ensure!(20 + 6 * peers <= DATAGRAM, "{peers} peers do not fit into a reply of {DATAGRAM} bytes");
    let socket = UdpSocket::bind(listen)?;
    socket.set_nonblocking(true)?;
    SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER)?;
    let fd = socket.as_raw_fd();
    let mut batch = Batch::new();
    let mut coalescing = Coalescing::new(Queue::Udp, batch_delay);
    let started = Instant::now();
    loop {
        wait(fd, libc::POLLIN)?;
        loop {
            let received = batch.receive(fd)?;
            if received == 0 {
                break;
            }
            let received_at = started.elapsed();
            let is_drained = received < BATCH;
            coalescing.record(received, is_drained, Uptime::ZERO + received_at);
            let replies = batch.answer(received, peers);
            batch.send(fd, replies)?;
            if is_drained && let Some(pause) = coalescing.pause() {
                std::thread::sleep((received_at + pause).saturating_sub(started.elapsed()));
            }
        }
    }
}

/// Preallocated buffers and message headers for one batch.
///
/// The headers point into the other vectors, which must therefore never reallocate.
struct Batch {
    names: Vec<libc::sockaddr_in>,
    requests: Vec<[u8; DATAGRAM]>,
    replies: Vec<[u8; DATAGRAM]>,
    reply_parts: Vec<libc::iovec>,
    receive: Vec<libc::mmsghdr>,
    send: Vec<libc::mmsghdr>,
    /// Held for the pointers in `receive`.
    _request_parts: Vec<libc::iovec>,
}

impl Batch {
    fn new() -> Self {
        let unspecified =
            libc::sockaddr_in { sin_family: 0, sin_port: 0, sin_addr: libc::in_addr { s_addr: 0 }, sin_zero: [0; 8] };
        let mut names = vec![unspecified; BATCH];
        let mut requests = vec![[0; DATAGRAM]; BATCH];
        let mut replies = vec![[0; DATAGRAM]; BATCH];
        let mut request_parts: Vec<_> = requests.iter_mut().map(part).collect();
        let mut reply_parts: Vec<_> = replies.iter_mut().map(part).collect();
        let receive = names.iter_mut().zip(&mut request_parts).map(|(name, part)| header(name, part)).collect();
        let send = names.iter_mut().zip(&mut reply_parts).map(|(name, part)| header(name, part)).collect();
        Self { names, requests, replies, reply_parts, receive, send, _request_parts: request_parts }
    }

    /// Receives up to one batch without blocking, and returns the number of datagrams.
    fn receive(&mut self, fd: RawFd) -> io::Result<usize> {
        let flags = libc::MSG_DONTWAIT;
        // SAFETY: every header points to buffers of the stated length that are owned by `self`.
        let count = unsafe { libc::recvmmsg(fd, self.receive.as_mut_ptr(), BATCH as u32, flags, std::ptr::null_mut()) };
        count_or_zero(count)
    }

    /// Writes the replies to the first `received` requests into consecutive slots, and returns their number.
    fn answer(&mut self, received: usize, peers: usize) -> usize {
        let mut replies = 0;
        for index in 0..received {
            let request = &self.requests[index][..self.receive[index].msg_len as usize];
            if let Some(length) = answer(request, peers, &mut self.replies[replies]) {
                self.reply_parts[replies].iov_len = length;
                self.send[replies].msg_hdr.msg_name = std::ptr::from_mut(&mut self.names[index]).cast();
                replies += 1;
            }
        }
        replies
    }

    /// Sends the first `replies`, waiting when the socket is full.
    fn send(&mut self, fd: RawFd, replies: usize) -> io::Result<()> {
        let mut rest = &mut self.send[..replies];
        while !rest.is_empty() {
            // SAFETY: every header points to buffers of the stated length that are owned by `self`.
            let count = unsafe { libc::sendmmsg(fd, rest.as_mut_ptr(), rest.len() as u32, libc::MSG_DONTWAIT) };
            let sent = count_or_zero(count)?;
            if sent == 0 {
                wait(fd, libc::POLLOUT)?;
            }
            rest = &mut rest[sent..];
        }
        Ok(())
    }
}

/// Writes the reply to a connect, announce or scrape request, and returns its length.
fn answer(request: &[u8], peers: usize, reply: &mut [u8; DATAGRAM]) -> Option<usize> {
    let action = request.get(8..12)?;
    let transaction = request.get(12..16)?;
    let length = match action {
        [0, 0, 0, 0] => 16,
        [0, 0, 0, 1] => 20 + 6 * peers,
        [0, 0, 0, 2] => 8 + 12 * ((request.len() - 16) / 20),
        _ => return None,
    };
    reply[..4].copy_from_slice(action);
    reply[4..8].copy_from_slice(transaction);
    // A tracker writes every byte of its replies too.
    reply[8..length].fill(0x5a);
    Some(length)
}

fn part(buffer: &mut [u8; DATAGRAM]) -> libc::iovec {
    libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: DATAGRAM }
}

fn header(name: &mut libc::sockaddr_in, part: &mut libc::iovec) -> libc::mmsghdr {
    // SAFETY: all zeros is a valid `mmsghdr`. A struct literal is not portable, as some libcs have private padding.
    let mut header: libc::mmsghdr = unsafe { std::mem::zeroed() };
    header.msg_hdr.msg_name = std::ptr::from_mut(name).cast();
    header.msg_hdr.msg_namelen = size_of::<libc::sockaddr_in>() as libc::socklen_t;
    header.msg_hdr.msg_iov = part;
    header.msg_hdr.msg_iovlen = 1;
    header
}

/// Converts a system call result, mapping `EAGAIN` and `EINTR` to 0.
fn count_or_zero(count: libc::c_int) -> io::Result<usize> {
    if let Ok(count) = usize::try_from(count) {
        return Ok(count);
    }
    let error = io::Error::last_os_error();
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(0),
        _ => Err(error),
    }
}

fn wait(fd: RawFd, events: libc::c_short) -> io::Result<()> {
    let mut poll = libc::pollfd { fd, events, revents: 0 };
    // SAFETY: the pointer refers to exactly one valid `pollfd`. No timeout is needed: the parent kills this process.
    count_or_zero(unsafe { libc::poll(&mut poll, 1, -1) }).map(drop)
}
