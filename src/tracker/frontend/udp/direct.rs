//! Batching UDP frontend for clients that reach the node directly.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::{Now, Uptime};
use tidings_common::coalescing::{Coalescing, MIN_PAUSE, Queue};
use tidings_common::task::BoxFuture;
use tidings_protocol::{Family, Source, udp};
use tidings_swarm::Sampler;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, Countdown};
use tokio::time::sleep;

use super::UdpContext;
use super::handler::{BatchedAnnounce, Disposition, Handler, MAX_REQUEST_BYTES, Pending};
use super::overload::Overload;
use super::repeats::{Refusals, Repeats};
use crate::access::Pool;
use crate::net::bind::resize_receive_buffer;
use crate::net::outbox::{Outbox, OutboxWriter};
use crate::net::{BatchReceiver, Endpoint, Polled, yield_once};
use crate::outcomes::BacklogSample;
use crate::partition::{AnnounceReplyTo, AnnounceRequest, UdpClient};
use crate::router::{RoutedBatch, RoutingSnapshot};

/// No burst keeps a datagram waiting for this long.
const MAX_BURST_WAIT: Duration = Duration::from_secs(1);
/// Maximum datagrams per `recvmmsg`.
const MAX_BATCH: usize = 64;
/// Consecutive non-empty batches after which a socket is busy-polled.
const BUSY_THRESHOLD: u32 = 8;
/// Consecutive full batches that make a backlog: four times what a pause is meant to gather.
const BACKLOG_BATCHES: u32 = 8;
/// The precision of arrival times. A datagram that has waited less than this is not backdated, and datagrams that arrive
/// within this time of each other share one arrival time.
const ARRIVAL_RESOLUTION: Duration = Duration::from_millis(50);
/// Consecutive receive errors that are retried without backoff.
const MAX_IMMEDIATE_RETRIES: u32 = 8;
/// Delay before retrying a socket that cannot be polled or keeps failing.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);
/// Maximum pending scrapes per socket.
const MAX_SCRAPES: usize = 1024;
/// Maximum announces per socket that wait for their permits.
const MAX_AUTHORIZED_ANNOUNCES: usize = 16_384;

/// Frontend for one socket on one thread.
pub struct UdpFrontend {
    context: Arc<UdpContext>,
    sockets: Arc<[UdpSocket]>,
    /// Index of this frontend's socket in `sockets`.
    index: usize,
    family: Family,
    outbox: Arc<Outbox>,
    receiver: BatchReceiver,
    coalescing: Coalescing,
    on_backlog: Box<dyn Fn() + Send + Sync>,
    /// A duplicate of the socket. It is opened at startup, because descriptors may be exhausted later.
    polled: Polled,
    /// Announces of the current batch.
    announces: RoutedBatch,
    scrapes: Pool,
    authorized_announces: Pool,
    /// Samples announces for tracing.
    countdown: Countdown,
    /// Samples requests for client statistics.
    sampler: Sampler,
    repeats: Repeats,
    refusals: Refusals,
    overload: Overload,
}

impl UdpFrontend {
    /// Creates the frontend for `sockets[index]`. It calls `on_backlog` whenever datagrams arrive faster than it reads.
    ///
    /// # Errors
    /// Fails if the socket's address cannot be read or its descriptor cannot be duplicated.
    pub fn new(
        context: Arc<UdpContext>,
        sockets: Arc<[UdpSocket]>,
        index: usize,
        outbox: Arc<Outbox>,
        on_backlog: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let family = Family::of(sockets[index].local_addr()?.ip());
        let receiver = BatchReceiver::new(MAX_BATCH, MAX_REQUEST_BYTES);
        Ok(Self {
            polled: Polled::new(sockets[index].try_clone()?.into()),
            coalescing: Coalescing::new(Queue::Udp, context.batch_delay),
            on_backlog: Box::new(on_backlog),
            countdown: context.traces.countdown(),
            sampler: Sampler::default(),
            repeats: Repeats::new(),
            refusals: Refusals::new(),
            overload: Overload::None,
            context,
            sockets,
            index,
            family,
            outbox,
            receiver,
            announces: RoutedBatch::default(),
            scrapes: Pool::new(MAX_SCRAPES),
            authorized_announces: Pool::new(MAX_AUTHORIZED_ANNOUNCES),
        })
    }

    /// Serves the socket on the current thread until the task is aborted. May be called again after a panic.
    ///
    /// All errors are retried, because shortages of descriptors, memory and routes are transient.
    pub fn run(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.receive_batches())
    }

    async fn receive_batches(&mut self) {
        // After a panic, discard the batch that may have caused it and send the replies that it left behind.
        self.announces = RoutedBatch::default();
        self.outbox.flush();
        // The service manager may have kept the socket of an overloaded process.
        resize_receive_buffer(&self.sockets[self.index], self.overload.buffer());
        // While a socket is registered for polling, the kernel takes the poller's lock for every datagram that passes
        // through it. Busy sockets are therefore deregistered until they drain.
        let mut rounds: u32 = 0;
        let mut full_rounds = 0;
        let mut backlog_began = None;
        let mut failures = 0;
        loop {
            match self.polled.try_read(|socket| self.receiver.receive(socket.as_fd())) {
                Ok(count) => {
                    // After a batch of several, more are usually queued, so receiving again is cheaper than waiting.
                    if count == 1 {
                        self.polled.note_drained();
                    }
                    let now = self.context.clock.now();
                    self.handle_batch(count, now);
                    if count == MAX_BATCH && self.coalescing.pause().is_some() {
                        // Read the rest before yielding, so that each node gets one write. The pauses end after 256
                        // datagrams, which bounds this.
                        continue;
                    }
                    self.let_owners_run(count).await;
                    self.outbox.flush();
                    failures = 0;
                    rounds = rounds.saturating_add(1);
                    if rounds == BUSY_THRESHOLD {
                        self.polled.unregister();
                    }
                    if count < MAX_BATCH {
                        full_rounds = 0;
                        backlog_began = None;
                        self.let_datagrams_gather(now.uptime).await;
                    } else {
                        self.context.access.report_backlog(*backlog_began.get_or_insert(now.uptime), now.uptime);
                        full_rounds = (full_rounds + 1) % BACKLOG_BATCHES;
                        if full_rounds == 0 {
                            (self.on_backlog)();
                        }
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // The last batch may have been exactly full.
                    self.outbox.flush();
                    rounds = 0;
                    full_rounds = 0;
                    backlog_began = None;
                    failures = 0;
                    if self.polled.readable().await.is_err() {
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

    /// Yields after a batch of `count` datagrams, so that the owners on this thread apply its announces.
    async fn let_owners_run(&mut self, count: usize) {
        if count == MAX_BATCH && self.context.router.cluster().is_some() {
            // While a task is always ready, tokio polls the links only every few dozen turns, so the requests of other
            // nodes would time out behind ever more new ones.
            tokio::task::yield_now().await;
        } else {
            yield_once().await;
        }
    }

    /// Leaves the socket alone for a moment if requests are frequent. It was empty at the uptime `drained_at`.
    async fn let_datagrams_gather(&mut self, drained_at: Uptime) {
        let Some(pause) = self.coalescing.pause() else { return };
        // Otherwise each datagram would still wake the thread.
        self.polled.unregister();
        // The pause began with the batch. tokio sleeps for whole milliseconds, and one more than it is asked to.
        let elapsed = self.context.clock.uptime().duration_since(drained_at);
        let left = pause.saturating_sub(elapsed);
        let millis = left.div_duration_f64(MIN_PAUSE).round() as u32;
        sleep(MIN_PAUSE * millis.saturating_sub(1)).await;
    }

    /// Handles the `count` datagrams just received, and dispatches their announces to the owners.
    fn handle_batch(&mut self, count: usize, now: Now) {
        let is_drained = count < MAX_BATCH;
        self.coalescing.record(count, is_drained, now.uptime);
        self.repeats.count(count, now.uptime);
        self.countdown.set_ratio(self.context.traces.ratio());
        let buffer = self.overload.buffer();
        self.overload.observe(if is_drained { Duration::ZERO } else { self.receiver.waited(0) }, now.uptime);
        if self.overload.buffer() != buffer {
            resize_receive_buffer(&self.sockets[self.index], self.overload.buffer());
        }
        let mut start = 0;
        while start < count {
            let (end, waited) = self.arrived_together(start..count);
            self.handle_datagrams(start..end, now, waited);
            start = end;
        }
    }

    /// Returns the end of the leading `datagrams` that have arrived together, and how long they have waited in the
    /// kernel. The wait is long only after a pause of this node or under overload.
    fn arrived_together(&self, datagrams: Range<usize>) -> (usize, Duration) {
        let first = self.receiver.waited(datagrams.start);
        // Only in a cluster can a client announce elsewhere while its earlier announce waits here.
        if first < ARRIVAL_RESOLUTION || self.context.router.cluster().is_none() {
            return (datagrams.end, Duration::ZERO);
        }
        let is_later = |at: &usize| self.receiver.waited(*at) < first - ARRIVAL_RESOLUTION;
        let end = datagrams.clone().find(is_later).unwrap_or(datagrams.end);
        (end, self.receiver.waited(end - 1))
    }

    /// Handles datagrams that have arrived together, and have `waited` until `now`.
    fn handle_datagrams(&mut self, datagrams: Range<usize>, now: Now, waited: Duration) {
        let mut connects = 0;
        let context = self.context.clone();
        let snapshot = context.router.snapshot();
        self.coalescing.set_queue(if snapshot.serves_all() { Queue::Udp } else { Queue::ForwardedUdp });
        let handler = Handler::new(&context, now, waited, context.reply_bytes);
        let outbox = self.outbox.clone();
        let mut writer = outbox.writer();
        let mut sample = self.sampler.sample(datagrams.len()).peekable();
        // A node that has not run has lost its clients, whatever has filled its queue meanwhile.
        let is_backlog = datagrams.len() == MAX_BATCH && self.receiver.waited(datagrams.start) < MAX_BURST_WAIT;
        let mut backlog = BacklogSample { datagrams: datagrams.len() as u64, ..BacklogSample::default() };
        let mut last_sender = None;
        for (position, at) in datagrams.enumerate() {
            let action = self.handle_datagram(at, &handler, &snapshot, &mut writer, &mut connects);
            if is_backlog && action == Action::Announce {
                let sender = self.receiver.sender(at).map(|sender| sender.ip());
                backlog.announces += 1;
                backlog.senders += u64::from(std::mem::replace(&mut last_sender, sender) != sender);
            }
            if sample.next_if_eq(&position).is_some()
                && let Some(sender) = self.receiver.sender(at)
            {
                handler.count_client(self.receiver.payload(at), sender.ip(), action);
            }
        }
        if is_backlog {
            context.outcomes.backlog.add(backlog);
        }
        // Counted at once, because all threads share the counters.
        if connects > 0 {
            context.count(self.family, Action::Connect, Reason::Served, connects);
        }
        writer.promise_flush();
        drop(writer);

        let times =
            BatchTimes { dispatched: context.traces.now(), ..BatchTimes::at(now.uptime.saturating_sub(waited)) };
        self.announces.dispatch(&snapshot, &outbox, times);
    }

    /// Answers or drops a datagram, or hands it to whoever will. Returns its type.
    fn handle_datagram(
        &mut self,
        at: usize,
        handler: &Handler<'_>,
        snapshot: &RoutingSnapshot<'_>,
        writer: &mut OutboxWriter<'_>,
        connects: &mut u64,
    ) -> Action {
        let (data, from) = self.receiver.datagram(at);
        let is_oversized =
            self.receiver.is_truncated(at) && !matches!(udp::parse_request(data), Ok(udp::Request::Scrape { .. }));
        let Some(remote) = self.receiver.sender(at) else {
            self.context.count(self.family, Action::Other, Reason::Discarded, 1);
            return Action::Other;
        };
        if remote.port() == 0 || is_oversized {
            self.context.discard(remote.ip(), Reason::Discarded, self.context.clock.uptime());
            return Action::Other;
        }
        let socket = self.index as u8;
        let disposition = handler.handle(data, remote.ip(), Some(&mut self.countdown));
        handler.check_repeat(&mut self.repeats, &disposition, data, remote);
        let action = disposition.action();
        match disposition {
            Disposition::Drop(_) => {}
            Disposition::Connect(_, transaction_id, id) => {
                writer.reply(socket, &from, |out| udp::write_connect(out, transaction_id, id));
                if action == Action::Connect {
                    *connects += 1;
                } else {
                    self.context.count(self.family, action, Reason::Served, 1);
                }
            }
            Disposition::Error(_, reply) => {
                if reply.is_due(&mut self.refusals, data, remote, self.context.clock.uptime()) {
                    writer.reply(socket, &from, |out| reply.write(out));
                }
            }
            Disposition::Batch(BatchedAnnounce { transaction_id, announce, mut trace }) => {
                let hash = self.context.router.owners().hash(&announce.info_hash);
                if let Some(trace) = trace.get() {
                    trace.steps().step(span::ROUTE);
                }
                let reply_to = AnnounceReplyTo::Udp(UdpClient { transaction_id, socket, endpoint: from });
                let request = AnnounceRequest {
                    announce,
                    hash,
                    source: Source::Primary,
                    time: None,
                    reply_to,
                    trace,
                    user: None,
                };
                self.announces.push(request, snapshot);
            }
            Disposition::Task(pending) => self.spawn(pending, remote.ip(), from),
        }
        action
    }

    /// A scrape may span several owners, and an authorized announce waits for its permit, so a task sends the reply.
    #[inline(never)]
    fn spawn(&self, mut pending: Box<Pending>, client: IpAddr, to: Endpoint) {
        let slots = if pending.action() == Action::Scrape { &self.scrapes } else { &self.authorized_announces };
        let Ok(slot) = slots.charge(self.context.access.host(client), 1) else {
            return pending.exchange.refuse(slots.shortage());
        };
        let context = self.context.clone();
        let outbox = self.outbox.clone();
        let socket = self.index as u8;
        tokio::spawn(async move {
            let _slot = slot;
            let mut reply = Vec::new();
            if let Some(exchange) = pending.serve(&context, &mut reply).await {
                outbox.send(socket, &to, &reply);
                exchange.finish();
            }
        });
    }
}
