//! BEP 15 request handling without I/O, shared by direct and proxied sockets.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use tidings_common::clock::Now;
use tidings_protocol::answered_by::WHICH_NODE;
use tidings_protocol::private::split_url;
use tidings_protocol::udp::{self, ConnectionId, ParseError, Request, TransactionId};
use tidings_protocol::{Announce, AnnounceReply, Counts, Family, InfoHash, health_check};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::{BatchTimes, Caller, Countdown, Parent, Transport};

use super::connection_id::ConnectionIds;
use super::context::UdpContext;
use crate::access::{AccessLists, Admission, ClientRequest, Freshness, Operation, RawAnnounce};
use crate::frontend::exchange::Exchange;
use crate::outcomes::{self, TraceSlot};
use crate::private::{Channel, Credential, Denial, Permit, Private, PrivateAnnounce, Refusal};

/// Receive buffer size for one request; larger than an Ethernet frame. A longer scrape gets the counts of its
/// first torrents.
pub(super) const MAX_REQUEST_BYTES: usize = 2048;

const BAD_CONNECTION_ID: &str = "connection id expired, connect again";
const PRIVATE_SCRAPE: &str = "private tracker";

/// Handles datagrams that were received together. Holds `ArcSwap` guards: do not keep it across an `.await`.
pub(super) struct Handler<'a> {
    context: &'a UdpContext,
    connection_ids: Guard<Arc<ConnectionIds>>,
    admission: Admission<'a>,
    now: Now,
    /// The datagrams may have been queued while this thread was paused.
    late: bool,
    /// Excludes any proxy header.
    max_reply_bytes: usize,
    /// Some clients are trusted to request traces.
    has_probes: bool,
    has_watches: bool,
    gateway: Option<IpAddr>,
    private: Option<&'a Arc<Private>>,
}

/// The frontend's next step for a datagram.
pub(super) enum Disposition {
    Drop(Ending),
    Reply(Ending, ImmediateReply),
    /// Route the announce to its owner.
    Announce(PendingAnnounce),
    /// Record the announce too, before replying.
    Private(Box<PrivatePending>),
    /// Collect the counts from the owners.
    Scrape(PendingScrape),
}

/// How to count a datagram that needs no owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ending(pub Action, pub Reason);

/// A reply that needs no swarm data.
pub(super) enum ImmediateReply {
    Connect { transaction_id: TransactionId, connection_id: ConnectionId },
    Error { transaction_id: TransactionId, message: Cow<'static, str>, max_bytes: usize },
}

pub(super) struct PendingAnnounce {
    pub(super) transaction_id: TransactionId,
    pub(super) announce: Announce,
    pub(super) trace: TraceSlot,
}

pub(super) struct PrivatePending {
    pub(super) announce: PendingAnnounce,
    pub(super) permit: Permit,
    pub(super) times: BatchTimes,
}

pub(super) struct PendingScrape {
    transaction_id: TransactionId,
    info_hashes: Vec<InfoHash>,
}

impl<'a> Handler<'a> {
    pub(super) fn new(context: &'a UdpContext, now: Now, late: bool, max_reply_bytes: usize) -> Self {
        Self {
            context,
            connection_ids: context.connection_ids.load(),
            admission: Admission::new(&context.access, now.uptime),
            now,
            late,
            max_reply_bytes,
            has_probes: context.traces.has_probes(),
            has_watches: context.outcomes.watches.any(now.uptime),
            gateway: context.outcomes.gateway(),
            private: context.private.as_ref(),
        }
    }

    /// Returns the uptime at which the datagrams were received.
    pub(super) fn received(&self) -> Duration {
        self.now.uptime
    }

    pub(super) fn lists(&self) -> &AccessLists {
        self.admission.lists()
    }

    /// Parses, authenticates and admits a datagram from the canonical address `ip`. `countdown` samples traces.
    // Forced, so that the batch loop branches directly instead of passing a `Disposition` through memory.
    #[inline(always)]
    pub(super) fn handle(&self, datagram: &[u8], ip: IpAddr, countdown: &mut Countdown) -> Disposition {
        let is_valid = |id| self.connection_ids.check(id, ip, self.now.wall_seconds());
        match udp::parse_request(datagram) {
            Ok(Request::Connect { transaction_id }) => self.unverified(ip, || {
                let connection_id = self.connection_ids.issue(ip, self.now.wall_seconds());
                let reply = ImmediateReply::Connect { transaction_id, connection_id };
                Disposition::Reply(Ending(Action::Connect, Reason::Served), reply)
            }),
            Ok(
                Request::Announce(udp::Announce { connection_id, transaction_id, .. })
                | Request::Scrape { connection_id, transaction_id, .. },
            ) if !is_valid(connection_id) => self.unverified(ip, || {
                error(
                    self.turn_down(Action::Other, Reason::BadConnectionId, ip),
                    transaction_id,
                    BAD_CONNECTION_ID,
                    datagram,
                )
            }),
            // The client may have sent a newer announce to another node, which this one must not overwrite.
            Ok(Request::Announce(request)) if self.late => {
                Disposition::Drop(self.refuse(&self.describe(&request, ip), Reason::Late, request.options))
            }
            Ok(Request::Announce(request)) => self.announce(&request, datagram, ip, countdown),
            Ok(Request::Scrape { transaction_id, info_hashes, .. }) => self.scrape(transaction_id, info_hashes, ip),
            Err(ParseError::Sendable { connection_id, transaction_id, reason }) if is_valid(connection_id) => {
                error(self.turn_down(Action::Other, Reason::Malformed, ip), transaction_id, reason.message(), datagram)
            }
            Err(_) => Disposition::Drop(Ending(Action::Other, Reason::Malformed)),
        }
    }

    /// Replies to a possibly spoofed address, subject to the connect rate limit.
    #[inline]
    fn unverified(&self, ip: IpAddr, reply: impl FnOnce() -> Disposition) -> Disposition {
        match self.admission.check(&ClientRequest { ip, operation: Operation::Connect }) {
            Ok(_) => reply(),
            Err(rejection) => Disposition::Drop(self.turn_down(Action::Connect, rejection.reason(), ip)),
        }
    }

    #[inline(always)]
    fn announce(
        &self,
        request: &udp::Announce<'_>,
        datagram: &[u8],
        ip: IpAddr,
        countdown: &mut Countdown,
    ) -> Disposition {
        if let Some(private) = self.private.filter(|_| !health_check::is_reserved(&request.info_hash)) {
            return self.private_announce(private, request, datagram, ip, countdown);
        }
        let transaction_id = request.transaction_id;
        let raw = RawAnnounce::Udp { datagram };
        let operation = Operation::Announce { info_hash: &request.info_hash, event: request.event, raw };
        match self.admission.check(&ClientRequest { ip, operation }) {
            Ok(client) => {
                let announce = self.normalize(request, client.ip());
                let chosen = countdown.hit();
                let mut trace = TraceSlot::Unsampled;
                if chosen || self.may_trace(request.options) || self.gateway == Some(ip) {
                    trace = self.start_trace(&self.describe(request, ip), chosen, request.options);
                }
                Disposition::Announce(PendingAnnounce { transaction_id, announce, trace })
            }
            Err(rejection) => {
                let ending = self.refuse(&self.describe(request, ip), rejection.reason(), request.options);
                if rejection.is_flood_control() {
                    return Disposition::Drop(ending);
                }
                error(ending, transaction_id, rejection.message(), datagram)
            }
        }
    }

    /// Of the common clients, only libtorrent sends the URL with its credential (BEP 41).
    #[inline(never)]
    fn private_announce(
        &self,
        private: &Arc<Private>,
        request: &udp::Announce<'_>,
        datagram: &[u8],
        ip: IpAddr,
        countdown: &mut Countdown,
    ) -> Disposition {
        let transaction_id = request.transaction_id;
        let announce = self.normalize(request, ip);
        let url: Vec<u8> = request.options.url_data().flatten().copied().collect();
        let (path, query) = split_url(&url);
        let to_authorize = PrivateAnnounce {
            announce: &announce,
            raw: RawAnnounce::Udp { datagram },
            ip,
            credential: Credential::in_url(path, query, Channel::Cleartext),
            url: [&[], path],
        };
        let admitted = Some(self.context.traces.now());
        let authorized = private.authorize(&to_authorize, &self.admission);
        let times = BatchTimes { received: self.now.uptime, admitted, dispatched: self.context.traces.now() };
        let described = |user| outcomes::Request::announce(Caller { user, ..Caller::udp(ip) }, announce, times);
        match authorized {
            Ok(permit) => {
                let trace = self.start_trace(&described(permit.user), countdown.hit(), request.options);
                let announce = PendingAnnounce { transaction_id, announce, trace };
                Disposition::Private(Box::new(PrivatePending { announce, permit, times }))
            }
            Err(Refusal { denial, user }) => {
                let ending = self.refuse(&described(user), denial.reason(), request.options);
                if matches!(denial, Denial::Rejected(rejection) if rejection.is_flood_control()) {
                    return Disposition::Drop(ending);
                }
                let message = denial.to_string().into();
                Disposition::Reply(ending, ImmediateReply::Error { transaction_id, message, max_bytes: datagram.len() })
            }
        }
    }

    /// Applies the external address and the default and maximum number of peers.
    #[inline]
    fn normalize(&self, request: &udp::Announce<'_>, ip: IpAddr) -> Announce {
        let context = self.context;
        let peer = context.external.peer(ip, request.port);
        let max_peers = udp::max_peers(peer.family(), self.max_reply_bytes).min(context.max_peers.into()) as u16;
        let num_want = match request.num_want {
            // BEP 15 specifies -1 for the default, but many clients send 0.
            ..=0 => context.default_peers,
            requested => requested.try_into().unwrap_or(u16::MAX),
        };
        health_check::anonymize(Announce {
            info_hash: request.info_hash,
            peer,
            event: request.event,
            seeder: request.is_seeder(),
            num_want: num_want.min(max_peers),
        })
    }

    fn describe(&self, request: &udp::Announce<'_>, ip: IpAddr) -> outcomes::Request {
        outcomes::Request::announce(Caller::udp(ip), self.normalize(request, ip), BatchTimes::at(self.now.uptime))
    }

    /// Whether a watch or a trusted probe may want a trace of an announce with these options.
    #[inline]
    fn may_trace(&self, options: udp::Options<'_>) -> bool {
        self.has_watches || (self.has_probes && !options.as_bytes().is_empty())
    }

    /// Starts a trace of an admitted announce if it is `chosen`, asked for, or has a warning.
    #[cold]
    fn start_trace(&self, request: &outcomes::Request, chosen: bool, options: udp::Options<'_>) -> TraceSlot {
        let mut trace = self.sample(request, chosen, options);
        if request.caller.is_some_and(|caller| Some(caller.ip) == self.gateway) {
            self.context.outcomes.warn(request, Reason::GatewayAddress, &mut trace);
        }
        trace
    }

    fn sample(&self, request: &outcomes::Request, chosen: bool, options: udp::Options<'_>) -> TraceSlot {
        let is_trusted = request.caller.is_some_and(|caller| self.context.traces.trusts(caller.ip));
        let parent = is_trusted.then(|| Parent::in_url(options.url_data())).flatten();
        self.context.outcomes.sample(request, chosen, parent)
    }

    /// Notes why an announce is not served, and returns how to count it.
    fn refuse(&self, request: &outcomes::Request, reason: Reason, options: udp::Options<'_>) -> Ending {
        let trace = if self.may_trace(options) { self.sample(request, false, options) } else { TraceSlot::Unsampled };
        self.context.outcomes.note(request, reason, trace);
        Ending(request.counted_as(reason), reason)
    }

    /// Like [`Self::refuse`], for a request that is not a valid announce.
    fn turn_down(&self, action: Action, reason: Reason, ip: IpAddr) -> Ending {
        self.refuse(
            &outcomes::Request::other(action, Caller::udp(ip), self.now.uptime),
            reason,
            udp::Options::default(),
        )
    }

    fn scrape(&self, transaction_id: TransactionId, info_hashes: &[[u8; 20]], ip: IpAddr) -> Disposition {
        if let Err(rejection) = self.admission.check(&ClientRequest { ip, operation: Operation::Scrape }) {
            return Disposition::Drop(self.turn_down(Action::Scrape, rejection.reason(), ip));
        }
        if *info_hashes == [WHICH_NODE.0] {
            let message = self.context.answered_by.to_string().into();
            let reply = ImmediateReply::Error { transaction_id, message, max_bytes: self.max_reply_bytes };
            return Disposition::Reply(Ending(Action::Scrape, Reason::Served), reply);
        }
        // A UDP scrape cannot carry a credential.
        if self.private.is_some() && !info_hashes.iter().all(|hash| health_check::is_reserved(&InfoHash(*hash))) {
            let (message, max_bytes) = (PRIVATE_SCRAPE.into(), self.max_reply_bytes);
            return Disposition::Reply(
                self.turn_down(Action::Scrape, Reason::NoCredential, ip),
                ImmediateReply::Error { transaction_id, message, max_bytes },
            );
        }
        let max_hashes = udp::max_scrape(self.max_reply_bytes);
        let info_hashes = info_hashes.iter().take(max_hashes).copied().map(InfoHash).collect();
        Disposition::Scrape(PendingScrape { transaction_id, info_hashes })
    }

    /// Adds a sampled datagram to the client statistics.
    pub(super) fn count_client(&self, datagram: &[u8], ip: IpAddr, action: Action) {
        let peer_id = match action {
            Action::Announce => udp::announced_peer_id(datagram),
            Action::Scrape => None,
            // The source address may be spoofed.
            Action::Connect | Action::Other => return,
        };
        self.context.access.stats().count(ip, peer_id.as_ref(), self.now);
    }
}

/// An error reply, truncated to the length of the request to prevent amplification.
fn error(ending: Ending, transaction_id: TransactionId, message: &'static str, request: &[u8]) -> Disposition {
    let reply = ImmediateReply::Error { transaction_id, message: message.into(), max_bytes: request.len() };
    Disposition::Reply(ending, reply)
}

impl Disposition {
    pub(super) const fn action(&self) -> Action {
        match self {
            Self::Drop(Ending(action, _)) | Self::Reply(Ending(action, _), _) => *action,
            Self::Announce(_) | Self::Private(_) => Action::Announce,
            Self::Scrape(_) => Action::Scrape,
        }
    }
}

impl Ending {
    /// A datagram to which no reply can be sent.
    pub(super) const DISCARDED: Self = Self(Action::Other, Reason::Discarded);

    /// Counts datagrams that have ended this way.
    pub(super) fn count(self, context: &UdpContext, family: Family, datagrams: u64) {
        context.outcomes.count(Transport::Udp, family, self.0, self.1, datagrams);
    }
}

impl ImmediateReply {
    #[inline]
    pub(super) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Connect { transaction_id, connection_id } => udp::write_connect(out, transaction_id, connection_id),
            Self::Error { transaction_id, message, max_bytes } => {
                udp::write_error(out, transaction_id, &message, max_bytes);
            }
        }
    }
}

impl PendingAnnounce {
    /// Serves the announce outside a batch, and appends the reply. Returns the exchange to finish once that is sent, or
    /// `None` after a failure, when the client retries as it does after packet loss.
    pub(super) async fn serve<'a>(
        self,
        permit: Option<Permit>,
        context: &'a UdpContext,
        client: IpAddr,
        times: BatchTimes,
        out: &mut Vec<u8>,
    ) -> Option<Exchange<'a>> {
        let Self { transaction_id, announce, trace } = self;
        let caller = Caller { user: permit.as_ref().and_then(|permit| permit.user), ..Caller::udp(client) };
        let mut exchange = Exchange::new(&context.outcomes, caller, announce, times, trace);
        let served = exchange.serve(&context.router, permit).await.ok()?;
        let reply = served.reply.unwrap_or_else(|| AnnounceReply::empty(announce.peer.family()));
        let freshness = Freshness::of(reply.stale || served.warning.is_some(), &announce, &reply.peers.compact);
        let interval = context.access.emergency().intervals(times.received).choose(freshness, rand::random());
        udp::write_announce(out, transaction_id, interval, &reply.counts);
        out.extend_from_slice(&reply.peers.compact);
        Some(exchange)
    }
}

impl PendingScrape {
    /// Collects the counts, appends the reply and records the outcome. After a failure, the client retries as it does
    /// after packet loss.
    pub(super) async fn serve(self, context: &UdpContext, client: IpAddr, received: Duration, out: &mut Vec<u8>) {
        let family = Family::of(client);
        match context.router.scrape(family, &self.info_hashes).await {
            Ok(counts) => {
                self.write_reply(out, &counts, &context.access.lists());
                Ending(Action::Scrape, Reason::Served).count(context, family, 1);
            }
            Err(_) => Self::shed(context, client, received),
        }
    }

    /// Records a scrape for which there is no room.
    pub(super) fn shed(context: &UdpContext, client: IpAddr, received: Duration) {
        let request = outcomes::Request::other(Action::Scrape, Caller::udp(client), received);
        context.outcomes.abandon(&request, Reason::Overloaded, TraceSlot::Unsampled);
    }

    /// Entries are positional, so denied torrents are reported as empty instead of being omitted.
    fn write_reply(&self, out: &mut Vec<u8>, counts: &[Counts], lists: &AccessLists) {
        udp::write_scrape(out, self.transaction_id);
        for (info_hash, &counts) in self.info_hashes.iter().zip(counts) {
            let visible = if lists.permits(info_hash) { counts } else { Counts::default() };
            udp::write_scrape_entry(out, &visible);
        }
    }
}
