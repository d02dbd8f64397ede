//! BEP 15 request handling without I/O, shared by direct and proxied sockets.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use tidings_common::clock::Now;
use tidings_protocol::answered_by::WHICH_NODE;
use tidings_protocol::private::{Transfer, split_url};
use tidings_protocol::udp::{self, ConnectionId, ParseError, Request, TransactionId};
use tidings_protocol::{Announce, AnnounceReply, Counts, InfoHash, PeerAddr, health_check};
use tidings_telemetry::trace::{Countdown, ErrorType, Parent, RequestTrace, Transport};

use super::connection_id::ConnectionIds;
use super::context::UdpContext;
use super::metrics::UdpOutcome;
use crate::access::{AccessLists, Admission, ClientRequest, Freshness, Operation, RawAnnounce, Rejection};
use crate::frontend::unbatched::UnbatchedAnnounce;
use crate::private::{Credential, Denial, Permit, Private, PrivateAnnounce, Served};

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
    private: Option<&'a Arc<Private>>,
}

/// The frontend's next step for a datagram.
pub(super) enum Disposition {
    Drop(UdpOutcome),
    Reply(UdpOutcome, ImmediateReply),
    /// Route the announce to its owner.
    Announce(PendingAnnounce),
    /// Record the announce too, before replying.
    Private(Box<(PendingAnnounce, Permit)>),
    /// Collect the counts from the owners.
    Scrape(PendingScrape),
}

/// A reply that needs no swarm data.
pub(super) enum ImmediateReply {
    Connect { transaction_id: TransactionId, connection_id: ConnectionId },
    Error { transaction_id: TransactionId, message: Cow<'static, str>, max_bytes: usize },
}

pub(super) struct PendingAnnounce {
    pub(super) transaction_id: TransactionId,
    pub(super) announce: Announce,
    pub(super) trace: Option<Box<RequestTrace>>,
}

pub(super) struct PendingScrape {
    transaction_id: TransactionId,
    pub(super) info_hashes: Vec<InfoHash>,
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
            private: context.private.as_ref(),
        }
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
                Disposition::Reply(UdpOutcome::Connect, ImmediateReply::Connect { transaction_id, connection_id })
            }),
            Ok(
                Request::Announce(udp::Announce { connection_id, transaction_id, .. })
                | Request::Scrape { connection_id, transaction_id, .. },
            ) if !is_valid(connection_id) => {
                self.unverified(ip, || error(UdpOutcome::BadConnectionId, transaction_id, BAD_CONNECTION_ID, datagram))
            }
            // The client may have sent a newer announce to another node, which this one must not overwrite.
            Ok(Request::Announce(_)) if self.late => Disposition::Drop(UdpOutcome::Late),
            Ok(Request::Announce(request)) => self.announce(&request, datagram, ip, countdown),
            Ok(Request::Scrape { transaction_id, info_hashes, .. }) => self.scrape(transaction_id, info_hashes, ip),
            Err(ParseError::Sendable { connection_id, transaction_id, reason }) if is_valid(connection_id) => {
                error(UdpOutcome::Malformed, transaction_id, reason.message(), datagram)
            }
            Err(_) => Disposition::Drop(UdpOutcome::Malformed),
        }
    }

    /// Replies to a possibly spoofed address, subject to the connect rate limit.
    #[inline]
    fn unverified(&self, ip: IpAddr, reply: impl FnOnce() -> Disposition) -> Disposition {
        match self.admission.check(&ClientRequest { ip, operation: Operation::Connect }) {
            Ok(_) => reply(),
            Err(rejection) => Disposition::Drop(UdpOutcome::rejected(rejection, UdpOutcome::LimitedConnect)),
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
        let transaction_id = request.transaction_id;
        let raw = RawAnnounce::Udp { datagram };
        let operation = Operation::Announce { info_hash: &request.info_hash, event: request.event, raw };
        let admitted = self.admission.check(&ClientRequest { ip, operation });
        if let Some(private) = self.private.filter(|_| !health_check::is_reserved(&request.info_hash)) {
            return self.private_announce(private, request, datagram, ip, admitted.err(), countdown);
        }
        match admitted {
            Ok(client) => Disposition::Announce(PendingAnnounce {
                transaction_id,
                trace: self.sample_trace(request.options, ip, countdown),
                announce: self.normalize(request, client.ip()),
            }),
            Err(rejection) => {
                let outcome = UdpOutcome::rejected(rejection, UdpOutcome::LimitedAnnounce);
                if rejection.is_flood_control() {
                    return Disposition::Drop(outcome);
                }
                if let Some(mut trace) = self.sample_trace(request.options, ip, countdown) {
                    trace.fail(ErrorType::Forbidden);
                }
                error(outcome, transaction_id, rejection.message(), datagram)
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
        rejection: Option<Rejection>,
        countdown: &mut Countdown,
    ) -> Disposition {
        let (transaction_id, announce) = (request.transaction_id, self.normalize(request, ip));
        let url: Vec<u8> = request.options.url_data().flatten().copied().collect();
        let (path, query) = split_url(&url);
        let (credential, transfer) = (Credential::in_url(path, query), Transfer::from_datagram(datagram));
        let url = [&[][..], path];
        match private.authorize(&PrivateAnnounce {
            announce: &announce,
            ip,
            credential,
            transfer,
            url,
            agent: None,
            rejection,
        }) {
            Ok(permit) => {
                let trace = self.sample_trace(request.options, ip, countdown);
                Disposition::Private(Box::new((PendingAnnounce { transaction_id, announce, trace }, permit)))
            }
            Err(Denial::Rejected(rejection)) if rejection.is_flood_control() => {
                Disposition::Drop(UdpOutcome::rejected(rejection, UdpOutcome::LimitedAnnounce))
            }
            Err(denial) => {
                let (message, max_bytes) = (denial.to_string().into(), datagram.len());
                Disposition::Reply(UdpOutcome::Forbidden, ImmediateReply::Error { transaction_id, message, max_bytes })
            }
        }
    }

    /// Applies the external address and the default and maximum number of peers.
    #[inline]
    fn normalize(&self, request: &udp::Announce<'_>, ip: IpAddr) -> Announce {
        let context = self.context;
        let peer = PeerAddr::new(context.external.translate(ip), request.port);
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

    /// Starts a trace if the announce is sampled, or carries the trace context of a trusted probe.
    #[inline]
    fn sample_trace(
        &self,
        options: udp::Options<'_>,
        ip: IpAddr,
        countdown: &mut Countdown,
    ) -> Option<Box<RequestTrace>> {
        let sampled = countdown.hit();
        let may_have_parent = self.has_probes && !options.as_bytes().is_empty();
        if sampled || may_have_parent { self.start_trace(sampled, options, ip) } else { None }
    }

    #[cold]
    fn start_trace(&self, sampled: bool, options: udp::Options<'_>, ip: IpAddr) -> Option<Box<RequestTrace>> {
        let traces = &self.context.traces;
        let parent = traces.trusts(ip).then(|| Parent::in_url(options.url_data())).flatten();
        traces.start_announce(sampled, parent, self.now.uptime, Transport::Udp, ip)
    }

    fn scrape(&self, transaction_id: TransactionId, info_hashes: &[[u8; 20]], ip: IpAddr) -> Disposition {
        if let Err(rejection) = self.admission.check(&ClientRequest { ip, operation: Operation::Scrape }) {
            return Disposition::Drop(UdpOutcome::rejected(rejection, UdpOutcome::LimitedScrape));
        }
        if *info_hashes == [WHICH_NODE.0] {
            let message = self.context.answered_by.to_string().into();
            let reply = ImmediateReply::Error { transaction_id, message, max_bytes: self.max_reply_bytes };
            return Disposition::Reply(UdpOutcome::Scrape, reply);
        }
        // A UDP scrape cannot carry a credential.
        if self.private.is_some() && !info_hashes.iter().all(|hash| health_check::is_reserved(&InfoHash(*hash))) {
            let (message, max_bytes) = (PRIVATE_SCRAPE.into(), self.max_reply_bytes);
            return Disposition::Reply(
                UdpOutcome::Forbidden,
                ImmediateReply::Error { transaction_id, message, max_bytes },
            );
        }
        let max_hashes = udp::max_scrape(self.max_reply_bytes);
        let info_hashes = info_hashes.iter().take(max_hashes).copied().map(InfoHash).collect();
        Disposition::Scrape(PendingScrape { transaction_id, info_hashes })
    }

    /// Adds a sampled datagram to the client statistics.
    pub(super) fn count_client(&self, datagram: &[u8], ip: IpAddr, outcome: UdpOutcome) {
        let peer_id = match outcome {
            UdpOutcome::Announce | UdpOutcome::Forbidden | UdpOutcome::LimitedAnnounce => {
                udp::announced_peer_id(datagram)
            }
            UdpOutcome::Scrape | UdpOutcome::LimitedScrape => None,
            // The source address may be spoofed.
            _ => return,
        };
        self.context.access.stats().count(ip, peer_id.as_ref(), self.now);
    }
}

/// An error reply, truncated to the length of the request to prevent amplification.
fn error(outcome: UdpOutcome, transaction_id: TransactionId, message: &'static str, request: &[u8]) -> Disposition {
    let reply = ImmediateReply::Error { transaction_id, message: message.into(), max_bytes: request.len() };
    Disposition::Reply(outcome, reply)
}

impl Disposition {
    /// The outcome of the datagram, unless it is shed later.
    pub(super) const fn outcome(&self) -> UdpOutcome {
        match self {
            Self::Drop(outcome) | Self::Reply(outcome, _) => *outcome,
            Self::Announce(_) | Self::Private(_) => UdpOutcome::Announce,
            Self::Scrape(_) => UdpOutcome::Scrape,
        }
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
    /// Serves the announce outside a batch, and appends the reply. Returns the trace to finish once that is sent.
    pub(super) async fn serve(
        self,
        permit: Option<Permit>,
        context: &UdpContext,
        client: IpAddr,
        received: Duration,
        out: &mut Vec<u8>,
    ) -> Result<Option<Box<RequestTrace>>, Denial> {
        let Self { transaction_id, announce, trace } = self;
        let (UdpContext { router, traces, announce_metrics, access, .. }, transport) = (context, Transport::Udp);
        let request = UnbatchedAnnounce { router, traces, announce_metrics, transport, client, received, announce };
        let served = match permit {
            Some(permit) => permit.serve(|user| request.route(user, trace)).await?,
            None => Served::public(request.route(None, trace).await?),
        };
        let (reply, trace) = served.reply.unwrap_or_else(|| (AnnounceReply::empty(announce.peer.family()), None));
        let freshness = Freshness::of(reply.stale || served.warning.is_some(), &announce, &reply.peers.compact);
        let interval = access.emergency().intervals(received).choose(freshness, rand::random());
        udp::write_announce(out, transaction_id, interval, &reply.counts);
        out.extend_from_slice(&reply.peers.compact);
        Ok(trace)
    }
}

impl PendingScrape {
    /// Appends the reply. Entries are positional, so denied torrents are reported as empty instead of being omitted.
    pub(super) fn write_reply(&self, out: &mut Vec<u8>, counts: &[Counts], lists: &AccessLists) {
        udp::write_scrape(out, self.transaction_id);
        for (info_hash, &counts) in self.info_hashes.iter().zip(counts) {
            let visible = if lists.permits(info_hash) { counts } else { Counts::default() };
            udp::write_scrape_entry(out, &visible);
        }
    }
}
