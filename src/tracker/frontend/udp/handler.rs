//! BEP 15 request handling without I/O, shared by direct and proxied sockets.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use tidings_common::clock::{Now, Uptime};
use tidings_protocol::answered_by::{WHICH_ADDRESS, WHICH_NODE};
use tidings_protocol::private::split_url;
use tidings_protocol::udp::{self, ConnectionId, ParseError, Request, TransactionId};
use tidings_protocol::{
    Announce, AnnounceReply, Counts, Habit, InfoHash, TrackerMessage, client_hash, health_check, proxy_protocol, spp,
};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::{BatchTimes, Caller, Countdown, Parent};

use super::UdpContext;
use super::connection_id::ConnectionIds;
use super::repeats::{Refusals, Repeats};
use crate::access::{Cost, Payer, RawAnnounce, Refusal};
use crate::gate::{Address, AnnounceUrl, Channel, Credential, Exchange, Gate, Operation, Sender};
use crate::outcomes::{self, TraceSlot};

/// Receive buffer size for one request; larger than an Ethernet frame. A longer scrape gets the counts of its
/// first torrents.
pub(super) const MAX_REQUEST_BYTES: usize = 2048;

/// Handles datagrams that were received together. Holds `ArcSwap` guards: do not keep it across an `.await`.
pub(super) struct Handler<'a> {
    context: &'a UdpContext,
    connection_ids: Guard<Arc<ConnectionIds>>,
    gate: Gate<'a>,
    now: Now,
    /// The uptime at which the datagrams arrived.
    received: Uptime,
    /// Excludes any proxy header.
    max_reply_bytes: usize,
    /// Some clients are trusted to request traces.
    has_probes: bool,
}

/// The frontend's next step for a datagram.
pub(super) enum Disposition {
    /// None: the datagram has been recorded, and gets no reply.
    Drop(Action),
    /// Send a connection ID, and count the request as this action.
    Connect(Action, TransactionId, ConnectionId),
    /// Send an error. The datagram has been recorded.
    Error(Action, ErrorReply),
    /// Let a task collect the reply.
    Task(Box<Pending>),
    /// Route the announce with its batch. A local owner actor replies and records it, or the router if it is forwarded.
    Batch(BatchedAnnounce),
}

pub(super) struct ErrorReply {
    transaction_id: TransactionId,
    text: ErrorText,
    max_bytes: usize,
}

enum ErrorText {
    Refusal(TrackerMessage),
    /// The reply to a probe's [`WHICH_NODE`] or [`WHICH_ADDRESS`].
    Answer(Box<str>),
}

/// An admitted announce that joins a batch.
pub(super) struct BatchedAnnounce {
    pub(super) transaction_id: TransactionId,
    pub(super) announce: Announce,
    pub(super) trace: TraceSlot,
}

/// An admitted request that waits for more than one owner's reply, or whose reply needs a proxy header.
pub(super) struct Pending {
    pub(super) exchange: Exchange,
    transaction_id: TransactionId,
    work: Work,
}

enum Work {
    Announce(Announce),
    Scrape(Vec<InfoHash>),
}

impl<'a> Handler<'a> {
    /// Creates a handler for datagrams that have `waited` until `now`.
    pub(super) fn new(context: &'a UdpContext, now: Now, waited: Duration, max_reply_bytes: usize) -> Self {
        let received = now.uptime.saturating_sub(waited);
        Self {
            context,
            connection_ids: context.connection_ids.load(),
            gate: Gate::new(&context.access, &context.outcomes, context.authorizer.as_ref(), now.uptime)
                .for_batch(received),
            now,
            received,
            max_reply_bytes,
            has_probes: context.traces.has_probes(),
        }
    }

    /// Parses, authenticates and admits a datagram from the canonical address `ip`.
    ///
    /// A frontend that routes announces in batches passes the `countdown` to its next sampled trace. Without one, each
    /// announce gets a task.
    // Forced, so that the batch loop branches directly instead of passing a `Disposition` through memory.
    #[inline(always)]
    pub(super) fn handle(&self, datagram: &[u8], ip: IpAddr, countdown: Option<&mut Countdown>) -> Disposition {
        let is_valid = |id| self.connection_ids.check(id, ip, self.now.wall_seconds());
        match udp::parse_request(datagram) {
            Ok(Request::Connect { transaction_id }) => {
                let action = if health_check::is_probe_connect(datagram) { Action::Other } else { Action::Connect };
                self.connect(action, transaction_id, ip)
            }
            Ok(Request::Announce(udp::Announce { connection_id, transaction_id, .. })) if !is_valid(connection_id) => {
                let refusal = self.refuse_connection_id(Action::Announce, connection_id, ip);
                error(Action::Other, refusal, transaction_id, datagram.len())
            }
            Ok(Request::Scrape { connection_id, transaction_id, .. }) if !is_valid(connection_id) => {
                let refusal = self.refuse_connection_id(Action::Scrape, connection_id, ip);
                error(Action::Other, refusal, transaction_id, datagram.len())
            }
            Ok(Request::Announce(request)) => match countdown {
                Some(countdown) if self.context.authorizer.is_none() => self.batch(&request, datagram, ip, countdown),
                _ => self.announce(&request, datagram, ip),
            },
            Ok(Request::Scrape { transaction_id, info_hashes, .. }) => {
                self.scrape(transaction_id, info_hashes, datagram.len(), ip)
            }
            Err(ParseError::Sendable { connection_id, transaction_id, reason }) if is_valid(connection_id) => {
                let sender = Sender { raw: Some(RawAnnounce::Udp { datagram }), ..Sender::new(Caller::udp(ip)) };
                let action = if reason == udp::Malformed::NoInfoHash { Action::Scrape } else { Action::Announce };
                let refusal = self.gate.refuse(&sender, action, None, Refusal::BadParameter(reason.message()));
                error(Action::Other, refusal, transaction_id, datagram.len())
            }
            Err(_) => {
                let refusal = if is_proxied(datagram) || proxy_protocol::starts_header(datagram) {
                    Refusal::UntrustedProxyHeader
                } else {
                    Refusal::Malformed(TrackerMessage::NotARequest)
                };
                self.record(Action::Other, ip, refusal);
                Disposition::Drop(Action::Other)
            }
        }
    }

    #[cold]
    fn refuse_connection_id(&self, action: Action, id: ConnectionId, ip: IpAddr) -> Refusal {
        let is_plausible = ConnectionIds::is_plausible(id, self.now.wall_seconds());
        let refusal = if is_plausible { Refusal::BadConnectionId } else { Refusal::ForeignConnectionId };
        self.gate.refuse(&unverified(ip), action, None, refusal)
    }

    /// Records a connect or an announce whose client has not received the reply to an earlier copy.
    #[inline]
    pub(super) fn check_repeat(
        &self,
        repeats: &mut Repeats,
        disposition: &Disposition,
        datagram: &[u8],
        source: SocketAddr,
    ) {
        let is_served = !matches!(disposition, Disposition::Drop(_) | Disposition::Error(..));
        // Monitors often repeat one scrape.
        if is_served
            && matches!(disposition.action(), Action::Connect | Action::Announce)
            && let Some(weight) = repeats.check(datagram, source, self.received)
        {
            self.record_repeat(datagram, source.ip(), weight);
        }
    }

    #[cold]
    fn record_repeat(&self, datagram: &[u8], ip: IpAddr, weight: u64) {
        let request = match udp::parse_request(datagram) {
            Ok(Request::Announce(announce)) => outcomes::Request::announce(
                Caller::udp(ip),
                self.normalize(&announce, datagram, ip),
                BatchTimes::at(self.received),
            ),
            _ => outcomes::Request::other(Action::Connect, Caller::udp(ip), self.received),
        };
        self.context.outcomes.warn_of_retransmission(&request, weight);
    }

    #[inline]
    fn connect(&self, action: Action, transaction_id: TransactionId, ip: IpAddr) -> Disposition {
        if let Err(refusal) = self.gate.admission().charge(ip, Payer::Unverified, Cost::Request) {
            self.record(action, ip, refusal);
            return Disposition::Drop(action);
        }
        Disposition::Connect(action, transaction_id, self.connection_ids.issue(ip, self.now.wall_seconds()))
    }

    #[inline(always)]
    fn batch(
        &self,
        request: &udp::Announce<'_>,
        datagram: &[u8],
        ip: IpAddr,
        countdown: &mut Countdown,
    ) -> Disposition {
        let transaction_id = request.transaction_id;
        let announce = self.normalize(request, datagram, ip);
        match self.gate.admit_batched(&self.sender(request, ip), &announce, RawAnnounce::Udp { datagram }, countdown) {
            Ok(trace) => Disposition::Batch(BatchedAnnounce { transaction_id, announce, trace }),
            Err(refusal) => error(Action::Announce, refusal, transaction_id, datagram.len()),
        }
    }

    /// Of the common clients, only libtorrent sends the URL with its credential (BEP 41).
    #[inline(never)]
    fn announce(&self, request: &udp::Announce<'_>, datagram: &[u8], ip: IpAddr) -> Disposition {
        let transaction_id = request.transaction_id;
        let announce = self.normalize(request, datagram, ip);
        let url: Vec<u8> = request.options.url_data().flatten().copied().collect();
        let (path, query) = split_url(&url);
        let credential = Credential::in_url(path, query, Channel::Cleartext);
        let sender = Sender { credential, url: AnnounceUrl { host: &[], path }, ..self.sender(request, ip) };
        match self.gate.admit(&sender, Operation::Announce(&announce, RawAnnounce::Udp { datagram })) {
            Ok(exchange) => {
                Disposition::Task(Box::new(Pending { exchange, transaction_id, work: Work::Announce(announce) }))
            }
            Err(refusal) => error(Action::Announce, refusal, transaction_id, datagram.len()),
        }
    }

    /// Applies the external address and the default and maximum number of peers.
    #[inline]
    fn normalize(&self, request: &udp::Announce<'_>, datagram: &[u8], ip: IpAddr) -> Announce {
        let context = self.context;
        let peer = context.external.peer(ip, request.port);
        let peers_that_fit = udp::max_peers(peer.family(), self.max_reply_bytes);
        let max_peers = peers_that_fit.min(self.gate.rules().max_peers.into()) as u16;
        let num_want = match request.num_want {
            // BEP 15 specifies -1 for the default, but many clients send 0.
            ..=0 => self.gate.rules().default_peers,
            requested => requested.try_into().unwrap_or(u16::MAX),
        };
        let peer_id = udp::announced_peer_id(datagram).filter(|_| request.is_seeder());
        health_check::anonymize(Announce {
            info_hash: request.info_hash,
            peer,
            event: request.event,
            seeder: request.is_seeder(),
            has_downloaded: request.downloaded != 0,
            habit: peer_id.as_ref().map_or(Habit::None, Habit::of),
            client: peer_id.as_ref().map_or(0, client_hash),
            num_want: num_want.min(max_peers),
            takes_both_families: false,
        })
    }

    #[inline(always)]
    fn sender(&self, request: &udp::Announce<'_>, ip: IpAddr) -> Sender<'static> {
        let is_trusted = self.has_probes && !request.options.as_bytes().is_empty() && self.context.traces.trusts(ip);
        let parent = if is_trusted { Parent::in_url(request.options.url_data()) } else { None };
        Sender { parent, ..Sender::new(Caller::udp(ip)) }
    }

    /// Records a datagram from an unverified address, which gets no reply.
    #[cold]
    fn record(&self, action: Action, ip: IpAddr, refusal: Refusal) {
        let request = outcomes::Request::other(action, Caller::udp(ip), self.received);
        self.gate.record(&request, &unverified(ip), refusal);
    }

    #[inline(never)]
    fn scrape(&self, transaction_id: TransactionId, info_hashes: &[[u8; 20]], bytes: usize, ip: IpAddr) -> Disposition {
        let sender = Sender::new(Caller::udp(ip));
        let answer = match *info_hashes {
            [hash] if hash == WHICH_NODE.0 => Some(self.context.answered_by.to_string()),
            [hash] if hash == WHICH_ADDRESS.0 => Some(ip.to_string()),
            _ => None,
        };
        if let Some(answer) = answer {
            if let Err(refusal) = self.gate.serve(&sender, Action::Other) {
                return error(Action::Other, refusal, transaction_id, bytes);
            }
            let text = ErrorText::Answer(answer.into());
            let reply = ErrorReply { transaction_id, text, max_bytes: self.max_reply_bytes };
            return Disposition::Error(Action::Other, reply);
        }
        let max_hashes = udp::max_scrape(self.max_reply_bytes);
        let mut info_hashes = info_hashes.iter().take(max_hashes).copied().map(InfoHash).collect();
        // A UDP scrape cannot carry a credential, so private mode refuses it instead of removing entries.
        match self.gate.admit(&sender, Operation::Scrape(&mut info_hashes)) {
            Ok(exchange) => {
                Disposition::Task(Box::new(Pending { exchange, transaction_id, work: Work::Scrape(info_hashes) }))
            }
            Err(refusal) => error(Action::Scrape, refusal, transaction_id, self.max_reply_bytes),
        }
    }

    /// Adds a sampled datagram to the client statistics.
    pub(super) fn count_client(&self, datagram: &[u8], ip: IpAddr, action: Action) {
        let is_probe = |request| matches!(request, Request::Announce(it) if health_check::is_probe(&it.info_hash));
        let peer_id = match action {
            Action::Announce if udp::parse_request(datagram).is_ok_and(is_probe) => return,
            Action::Announce => udp::announced_peer_id(datagram),
            Action::Scrape => None,
            // The source address may be spoofed.
            _ => return,
        };
        self.context.access.stats().count(ip, peer_id.as_ref(), self.now);
    }
}

/// Whether a datagram is a request behind a Simple Proxy Protocol header.
pub(super) fn is_proxied(datagram: &[u8]) -> bool {
    spp::split(datagram).is_some_and(|(_, _, payload)| udp::parse_request(payload).is_ok())
}

const fn unverified(ip: IpAddr) -> Sender<'static> {
    Sender { address: Address::Unverified, ..Sender::new(Caller::udp(ip)) }
}

/// Returns the reply to a refusal. `max_bytes` must not exceed the request if its address may be spoofed.
fn error(action: Action, refusal: Refusal, transaction_id: TransactionId, max_bytes: usize) -> Disposition {
    if refusal.is_flood_control() {
        return Disposition::Drop(action);
    }
    Disposition::Error(action, ErrorReply { transaction_id, text: ErrorText::Refusal(refusal.message()), max_bytes })
}

impl Disposition {
    pub(super) fn action(&self) -> Action {
        match self {
            Self::Drop(action) | Self::Error(action, _) | Self::Connect(action, ..) => *action,
            Self::Task(pending) => pending.action(),
            Self::Batch(_) => Action::Announce,
        }
    }
}

impl ErrorReply {
    /// Whether to send this reply to a `datagram`, which is not so if a copy of it has just had the same.
    pub(super) fn is_due(&self, refusals: &mut Refusals, datagram: &[u8], source: SocketAddr, now: Uptime) -> bool {
        match self.text {
            ErrorText::Refusal(message) => refusals.admit(datagram, source, message, now),
            ErrorText::Answer(_) => true,
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match &self.text {
            ErrorText::Refusal(message) => udp::write_error(out, self.transaction_id, *message, self.max_bytes),
            ErrorText::Answer(answer) => udp::write_probe_answer(out, self.transaction_id, answer, self.max_bytes),
        }
    }
}

impl Pending {
    pub(super) fn action(&self) -> Action {
        match self.work {
            Work::Announce(_) => Action::Announce,
            Work::Scrape(_) => Action::Scrape,
        }
    }

    /// Appends the reply, and returns the exchange to finish once that is sent. After a failure it returns `None`, and
    /// the client retries as it does after packet loss.
    pub(super) async fn serve(self, context: &UdpContext, out: &mut Vec<u8>) -> Option<Exchange> {
        let Self { mut exchange, transaction_id, work } = self;
        match work {
            Work::Announce(announce) => {
                let served = exchange.serve(&context.router, announce).await.ok()?;
                let kind = served.reply_kind();
                let reply = served.reply.unwrap_or_else(|| AnnounceReply::empty(announce.peer.family()));
                let intervals = context.access.emergency().intervals(exchange.received());
                let interval = intervals.choose_traced(kind, rand::random(), &mut exchange.trace);
                udp::write_announce(out, transaction_id, interval, &reply.counts);
                out.extend_from_slice(&reply.peers.compact);
            }
            Work::Scrape(info_hashes) => {
                let Ok(counts) = exchange.scrape(&context.router, &info_hashes).await else {
                    exchange.refuse(Reason::Overloaded);
                    return None;
                };
                let lists = context.access.lists();
                udp::write_scrape(out, transaction_id);
                // Entries are positional, so denied torrents are reported as empty instead of being omitted.
                for (info_hash, counts) in info_hashes.iter().zip(counts) {
                    let shown = if lists.permits(info_hash) { counts } else { Counts::default() };
                    udp::write_scrape_entry(out, &shown);
                }
            }
        }
        Some(exchange)
    }
}
