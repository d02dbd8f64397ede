//! Per-thread queue of UDP replies, sent in batches with `sendmmsg`.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};
use tidings_common::task::BoxFuture;
use tidings_protocol::udp;
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::RequestTrace;
use tidings_telemetry::trace::names::span;
use tokio::sync::Notify;

use super::kernel::{BatchSender, Endpoint};

/// Maximum datagrams per `sendmmsg`.
const MAX_BATCH: usize = 64;
/// Queue length at which a writer flushes immediately.
const MAX_QUEUED: usize = 4 * MAX_BATCH;
/// Unsent replies whose recipients are kept. Further ones are added to an entry with the same reason and address family.
const MAX_UNSENT_RECIPIENTS: usize = 16;

/// The outbox of one thread. Frontends and owners on that thread share it. Only replies from other nodes may come from
/// another thread, so its lock is rarely contended.
pub struct Outbox {
    queue: Mutex<Queue>,
    flush: Notify,
    sent: AtomicU64,
}

struct Queue {
    sockets: Arc<[UdpSocket]>,
    /// Concatenated reply payloads.
    bytes: Vec<u8>,
    replies: Vec<Reply>,
    /// Traces to finish at the next flush; usually empty.
    #[expect(clippy::vec_box, reason = "traces are large and already boxed")]
    traced: Vec<Box<RequestTrace>>,
    sender: BatchSender,
    unsent: Vec<Unsent>,
    /// A frontend of this thread will call [`Outbox::flush`] soon.
    flush_due: bool,
}

struct Reply {
    end: usize,
    socket: u8,
    to: Endpoint,
}

/// Replies that the kernel has refused to send.
pub(crate) struct Unsent {
    /// The recipient of the first.
    pub to: IpAddr,
    pub reason: Reason,
    pub count: u64,
}

/// The outbox, locked for a batch of replies.
pub struct OutboxWriter<'a> {
    outbox: &'a Outbox,
    queue: MutexGuard<'a, Queue>,
}

impl Outbox {
    /// Creates an outbox. Replies select a socket by its index in `sockets`.
    pub fn new(sockets: Arc<[UdpSocket]>) -> Self {
        let queue = Queue {
            sockets,
            bytes: Vec::new(),
            replies: Vec::with_capacity(MAX_QUEUED),
            traced: Vec::new(),
            sender: BatchSender::new(MAX_BATCH),
            unsent: Vec::new(),
            flush_due: false,
        };
        Self { queue: Mutex::new(queue), flush: Notify::new(), sent: AtomicU64::new(0) }
    }

    /// Locks the outbox for writing.
    pub fn writer(&self) -> OutboxWriter<'_> {
        OutboxWriter { outbox: self, queue: self.queue.lock() }
    }

    /// Queues a single reply, unless it is empty.
    pub(crate) fn send(&self, socket: u8, to: &Endpoint, reply: &[u8]) {
        let mut writer = self.writer();
        writer.reply(socket, to, |out| out.extend_from_slice(reply));
        writer.finish();
    }

    /// Sends all queued replies.
    pub fn flush(&self) {
        self.queue.lock().flush(self);
    }

    /// Keeps sending the replies that are queued with no flush pending, as when an owner serves another thread's frontend.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                self.flush.notified().await;
                self.flush();
            }
        })
    }

    /// Datagrams sent since startup.
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    /// Returns the replies that have failed to send since the last call.
    pub(crate) fn take_unsent(&self) -> Vec<Unsent> {
        std::mem::take(&mut self.queue.lock().unsent)
    }
}

impl OutboxWriter<'_> {
    /// Queues the reply that `write` appends, for the socket at index `socket`.
    pub fn reply(&mut self, socket: u8, to: &Endpoint, write: impl FnOnce(&mut Vec<u8>)) {
        // Discard any partial reply left by a writer that panicked.
        let start = self.queue.start_of(self.queue.replies.len());
        self.queue.bytes.truncate(start);
        write(&mut self.queue.bytes);
        let end = self.queue.bytes.len();
        if end > start {
            self.queue.replies.push(Reply { end, socket, to: *to });
        }
        if self.queue.replies.len() >= MAX_QUEUED {
            self.queue.flush(self.outbox);
        }
    }

    /// Marks the last reply as traced. Its trace ends when the reply is sent.
    pub fn traced(&mut self, trace: Box<RequestTrace>) {
        self.queue.traced.push(trace);
    }

    /// Promises that the caller will flush this outbox after yielding to the owners.
    pub(crate) fn promise_flush(&mut self) {
        self.queue.flush_due = true;
    }

    /// Unlocks the outbox, and wakes the thread's flush task unless a flush has been promised.
    pub fn finish(self) {
        let empty = self.queue.replies.is_empty() && self.queue.traced.is_empty();
        if !self.queue.flush_due && !empty {
            self.outbox.flush.notify_one();
        }
    }
}

impl Queue {
    /// Returns the offset in `bytes` of the reply at `index`, which may be the next one to be written.
    #[inline]
    fn start_of(&self, index: usize) -> usize {
        if index == 0 { 0 } else { self.replies[index - 1].end }
    }

    fn flush(&mut self, outbox: &Outbox) {
        self.flush_due = false;
        let mut next = 0;
        let mut sent = 0;
        while let Some(first) = self.replies.get(next) {
            let Some(socket) = self.sockets.get(usize::from(first.socket)) else {
                next += 1;
                continue;
            };
            let first_start = self.start_of(next);
            let mut start = first_start;
            let same_socket = self.replies[next..].iter().take_while(|reply| reply.socket == first.socket);
            let datagrams = same_socket.map(|reply| {
                let data = &self.bytes[start..reply.end];
                start = reply.end;
                (data, &reply.to)
            });
            match self.sender.send(socket.as_fd(), datagrams) {
                Ok(count) => {
                    sent += count;
                    next += count;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Full send buffer, unreachable network, port 0 or a firewall rule. UDP is lossy anyway, so drop this
                // datagram instead of delaying the rest.
                Err(error) => {
                    if let Some(to) = first.to.remote()
                        && let Some(reason) = unsent_reason(&self.bytes[first_start..first.end], &error)
                    {
                        self.note_unsent(to.ip(), reason);
                    }
                    next += 1;
                }
            }
        }
        self.replies.clear();
        self.bytes.clear();
        for trace in self.traced.drain(..) {
            trace.finish_with(span::REPLY);
        }
        outbox.sent.fetch_add(sent as u64, Relaxed);
    }

    #[cold]
    fn note_unsent(&mut self, to: IpAddr, reason: Reason) {
        let is_alike = |unsent: &&mut Unsent| unsent.reason == reason && unsent.to.is_ipv4() == to.is_ipv4();
        match self.unsent.iter_mut().skip(MAX_UNSENT_RECIPIENTS).find(is_alike) {
            Some(unsent) => unsent.count += 1,
            None => self.unsent.push(Unsent { to, reason, count: 1 }),
        }
    }
}

/// Returns what to record for a reply that could not be sent. It is a failure only if the request had a valid connection
/// ID, because any other source may be forged.
fn unsent_reason(reply: &[u8], error: &io::Error) -> Option<Reason> {
    // A reply begins with its action (BEP 15).
    match reply.first_chunk().copied().map(u32::from_be_bytes) {
        Some(udp::action::CONNECT) => Some(Reason::ConnectUnsent),
        // The request has been counted as the error that this reply reports.
        Some(udp::action::ERROR) => None,
        _ => Some(send_failure(error)),
    }
}

/// Returns why a datagram could not be sent.
pub(crate) fn send_failure(error: &io::Error) -> Reason {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => Reason::SendDenied,
        Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::ENETDOWN | libc::EADDRNOTAVAIL | libc::EINVAL) => {
            Reason::SendUnroutable
        }
        _ => Reason::SendFailed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_failure_tells_a_firewall_from_a_missing_route() {
        for (errno, reason) in [
            (libc::EPERM, Reason::SendDenied),
            (libc::ENETUNREACH, Reason::SendUnroutable),
            (libc::EADDRNOTAVAIL, Reason::SendUnroutable),
            (libc::ENOBUFS, Reason::SendFailed),
        ] {
            assert_eq!(send_failure(&io::Error::from_raw_os_error(errno)), reason, "{errno}");
        }
    }

    #[test]
    fn only_an_unsent_reply_to_a_verified_address_is_a_failure() {
        let denied = io::Error::from_raw_os_error(libc::EPERM);
        let reasons = [0, 1, 2, 3].map(|action| unsent_reason(&[0, 0, 0, action, 9], &denied));
        assert_eq!(reasons, [Some(Reason::ConnectUnsent), Some(Reason::SendDenied), Some(Reason::SendDenied), None]);
    }
}
