//! Batching UDP frontend for clients that reach the node directly.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tidings_protocol::{Family, InfoHash, Source, udp};
use tidings_swarm::Sampler;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, Countdown, ErrorType, Transport, Unsampled};
use tokio::io::Interest;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::arrivals::Arrivals;
use super::context::UdpContext;
use super::handler::{Disposition, Handler, MAX_REQUEST_BYTES, PendingAnnounce, PendingScrape};
use super::metrics::{BatchCounts, UdpOutcome};
use crate::net::outbox::{Outbox, Writer};
use crate::net::{Endpoint, Receiver, yield_once};
use crate::partition::{AnnounceReplyTo, AnnounceRequest, UdpClient, summary};
use crate::private::Permit;
use crate::router::{RoutedBatch, RoutingSnapshot};

/// Maximum datagrams per `recvmmsg`.
const MAX_BATCH: usize = 64;
/// Consecutive non-empty batches after which a socket is busy-polled.
const BUSY_THRESHOLD: u32 = 8;
/// Consecutive receive errors that are retried without backoff.
const MAX_IMMEDIATE_RETRIES: u32 = 8;
/// Delay before retrying a socket that cannot be polled or keeps failing.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);
/// Maximum pending scrapes per socket.
const MAX_SCRAPES: usize = 1024;
/// Maximum announces per socket that wait for accounting.
const MAX_PRIVATE_ANNOUNCES: usize = 8192;

/// Frontend for one socket on one thread.
pub struct UdpFrontend {
    context: Arc<UdpContext>,
    sockets: Arc<[UdpSocket]>,
    /// Index of this frontend's socket in `sockets`.
    index: usize,
    family: Family,
    outbox: Arc<Outbox>,
    receiver: Receiver,
    arrivals: Arrivals,
    polled: Polled,
    /// Announces of the current batch.
    announces: RoutedBatch,
    /// Scratch buffer for prefetching access list entries.
    info_hashes: Vec<InfoHash>,
    scrapes: Arc<Semaphore>,
    private_announces: Arc<Semaphore>,
    /// Samples announces for tracing.
    countdown: Countdown,
    /// Samples requests for client statistics.
    sampler: Sampler,
}

impl UdpFrontend {
    /// Creates the frontend for `sockets[index]`.
    ///
    /// # Errors
    /// Fails if the socket's address cannot be read or its descriptor cannot be duplicated.
    pub fn new(
        context: Arc<UdpContext>,
        sockets: Arc<[UdpSocket]>,
        index: usize,
        outbox: Arc<Outbox>,
        arrivals: Arrivals,
    ) -> io::Result<Self> {
        let local = sockets[index].local_addr()?;
        let family = Family::of(local.ip());
        let receiver = Receiver::new(MAX_BATCH, MAX_REQUEST_BYTES, local.ip().is_unspecified());
        Ok(Self {
            polled: Polled::new(&sockets[index])?,
            arrivals,
            countdown: context.traces.countdown(),
            sampler: Sampler::default(),
            context,
            sockets,
            index,
            family,
            outbox,
            receiver,
            announces: RoutedBatch::default(),
            info_hashes: Vec::new(),
            scrapes: Arc::new(Semaphore::new(MAX_SCRAPES)),
            private_announces: Arc::new(Semaphore::new(MAX_PRIVATE_ANNOUNCES)),
        })
    }

    /// Serves the socket on the current thread until the task is aborted. May be called again after a panic.
    ///
    /// All errors are retried, because shortages of descriptors, memory and routes are transient.
    pub async fn run(&mut self) {
        // After a panic, discard the batch that may have caused it and send the replies that it left behind.
        self.announces = RoutedBatch::default();
        self.outbox.flush();
        let sockets = self.sockets.clone();
        let socket = &sockets[self.index];
        // While a socket is registered for polling, the kernel wakes the poller for every datagram sent through it,
        // which costs a busy tracker 4 % of its CPU time. Busy sockets are therefore deregistered until they drain.
        let (mut rounds, mut failures) = (0, 0);
        loop {
            let received = match self.polled.get() {
                Some(polled) => polled.try_io(Interest::READABLE, || self.receiver.receive(socket.as_fd())),
                None => self.receiver.receive(socket.as_fd()),
            };
            match received {
                // Under load more datagrams are already queued, so receiving again is cheaper than awaiting readiness.
                Ok(count) => {
                    self.handle_batch(count);
                    yield_once().await;
                    self.outbox.flush();
                    (rounds, failures) = (rounds + 1, 0);
                    if rounds == BUSY_THRESHOLD {
                        self.polled.unregister();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    (rounds, failures) = (0, 0);
                    self.arrivals.mark_drained();
                    let ready = match self.polled.register(socket) {
                        Some(polled) => polled.readable().await.is_ok(),
                        None => false,
                    };
                    if !ready {
                        sleep(ERROR_BACKOFF).await;
                    }
                }
                // An ICMP error caused by an earlier reply, `EINTR` or `ENOMEM`.
                Err(_) if failures < MAX_IMMEDIATE_RETRIES => {
                    failures += 1;
                    yield_once().await;
                }
                Err(_) => sleep(ERROR_BACKOFF).await,
            }
        }
    }

    /// Handles the `count` datagrams just received, and dispatches their announces to the owners.
    fn handle_batch(&mut self, count: usize) {
        let now = self.context.clock.now();
        let late = self.arrivals.batch(now.uptime, count < self.receiver.capacity());
        let mut counts = BatchCounts::default();
        let context = self.context.clone();
        let snapshot = context.router.snapshot();
        let handler = Handler::new(&context, now, late, context.reply_bytes);
        if handler.lists().filters_torrents() {
            self.info_hashes.clear();
            let datagrams = (0..count).map(|at| self.receiver.datagram(at));
            self.info_hashes.extend(datagrams.filter_map(|(data, _)| udp::announced_hash(data)));
            handler.lists().prefetch(&self.info_hashes);
        }
        let outbox = self.outbox.clone();
        let mut writer = outbox.writer();
        let mut sample = self.sampler.sample(count).peekable();
        for at in 0..count {
            let outcome = self.handle_datagram(at, &handler, &snapshot, &mut writer);
            counts.count(outcome, 1);
            if sample.next_if_eq(&at).is_some()
                && let (data, from) = self.receiver.datagram(at)
                && let Some(remote) = from.remote()
            {
                handler.count_client(data, remote.ip(), outcome);
            }
        }
        writer.promise_flush();
        drop(writer);

        let times = BatchTimes { received: now.uptime, dispatched: context.traces.now(), began: Duration::ZERO };
        let shed = self.announces.dispatch(&snapshot, &outbox, times);
        counts.shed(shed);
        if shed > 0 && context.traces.allows_unsampled(times.dispatched) {
            let reason = Unsampled::Failed(ErrorType::Overloaded);
            context.traces.record_unsampled(times, reason, Transport::Udp, None, None, None);
        }
        context.metrics[self.family as usize].add(&counts);
    }

    fn handle_datagram(
        &mut self,
        at: usize,
        handler: &Handler<'_>,
        snapshot: &RoutingSnapshot<'_>,
        writer: &mut Writer<'_>,
    ) -> UdpOutcome {
        let (data, from) = self.receiver.datagram(at);
        if self.receiver.is_truncated(at) && !matches!(udp::parse_request(data), Ok(udp::Request::Scrape { .. })) {
            return UdpOutcome::Unanswerable;
        }
        let Some(remote) = from.remote().filter(|remote| remote.port() != 0) else { return UdpOutcome::Unanswerable };
        let socket = self.index as u8;
        match handler.handle(data, remote.ip(), &mut self.countdown) {
            Disposition::Drop(outcome) => outcome,
            Disposition::Reply(outcome, reply) => {
                writer.reply(socket, &from, |out| reply.write(out));
                outcome
            }
            Disposition::Announce(PendingAnnounce { transaction_id, announce, mut trace }) => {
                let owners = self.context.router.owners();
                let hash = owners.hash(&announce.info_hash);
                if let Some(trace) = &mut trace {
                    trace.steps().step(span::ADMIT);
                    trace.describe(&summary(&announce, owners.partition(hash)));
                    trace.steps().step(span::ROUTE);
                }
                let reply_to = AnnounceReplyTo::Udp(UdpClient { transaction_id, socket, endpoint: from });
                let request = AnnounceRequest { announce, hash, source: Source::Owner, reply_to, trace, user: None };
                self.announces.push(request, snapshot);
                UdpOutcome::Announce
            }
            Disposition::Scrape(scrape) => self.spawn_scrape(scrape, from),
            Disposition::Private(pending) => self.spawn_private(pending, remote.ip(), from),
        }
    }

    /// The reply must wait for accounting, so a task sends it instead of the owner.
    #[inline(never)]
    fn spawn_private(&self, pending: Box<(PendingAnnounce, Permit)>, client: IpAddr, to: Endpoint) -> UdpOutcome {
        let Ok(slot) = self.private_announces.clone().try_acquire_owned() else { return UdpOutcome::Shed };
        let (context, outbox, socket) = (self.context.clone(), self.outbox.clone(), self.index as u8);
        let received = context.clock.uptime();
        tokio::spawn(async move {
            let (_slot, (announce, permit), mut reply) = (slot, *pending, Vec::new());
            // After a failure the client retries, as it does after packet loss.
            let Ok(trace) = announce.serve(Some(permit), &context, client, received, &mut reply).await else { return };
            let mut writer = outbox.writer();
            writer.reply(socket, &to, |out| out.extend_from_slice(&reply));
            writer.finish();
            if let Some(trace) = trace {
                trace.finish_with(span::REPLY);
            }
        });
        UdpOutcome::Announce
    }

    /// A scrape may span several owners, so a task collects the counts and replies.
    fn spawn_scrape(&self, scrape: PendingScrape, to: Endpoint) -> UdpOutcome {
        let Ok(permit) = self.scrapes.clone().try_acquire_owned() else { return UdpOutcome::Shed };
        let (context, outbox) = (self.context.clone(), self.outbox.clone());
        let (family, socket) = (self.family, self.index as u8);
        tokio::spawn(async move {
            let _permit = permit;
            // On a timeout the client retries, as it does after packet loss.
            if let Ok(counts) = context.router.scrape(family, &scrape.info_hashes).await {
                let mut writer = outbox.writer();
                writer.reply(socket, &to, |out| scrape.write_reply(out, &counts, &context.access.lists()));
                writer.finish();
            }
        });
        UdpOutcome::Scrape
    }
}

/// A duplicate descriptor that is registered with the I/O driver only while the socket is not busy. It is opened at
/// startup, because descriptors may be exhausted later.
enum Polled {
    Registered(tokio::net::UdpSocket),
    Unregistered(UdpSocket),
    /// The descriptor was closed by a failed registration (`ENOMEM`).
    Lost,
}

impl Polled {
    fn new(socket: &UdpSocket) -> io::Result<Self> {
        socket.try_clone().map(Self::Unregistered)
    }

    fn register(&mut self, socket: &UdpSocket) -> Option<&tokio::net::UdpSocket> {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Unregistered(duplicate) => Self::registered(duplicate),
            Self::Lost => socket.try_clone().map_or(Self::Lost, Self::registered),
            registered => registered,
        };
        self.get()
    }

    fn registered(duplicate: UdpSocket) -> Self {
        tokio::net::UdpSocket::from_std(duplicate).map_or(Self::Lost, Self::Registered)
    }

    fn unregister(&mut self) {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Registered(duplicate) => duplicate.into_std().map_or(Self::Lost, Self::Unregistered),
            other => other,
        };
    }

    fn get(&self) -> Option<&tokio::net::UdpSocket> {
        match self {
            Self::Registered(duplicate) => Some(duplicate),
            _ => None,
        }
    }
}
