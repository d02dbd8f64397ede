//! HTTP announces, from their query to the body of their reply.

use std::net::IpAddr;
use std::ops::Range;

use futures_util::future::join;
use tidings_protocol::bencode::{self, RetryIn};
use tidings_protocol::query::AnnounceQuery;
use tidings_protocol::{Announce, AnnounceReply, Event, Family, health_check};
use tidings_telemetry::outcome::Action;

use super::context::HttpContext;
use crate::access::{RawAnnounce, Refusal};
use crate::gate::{Exchange, Operation, Sender};

/// Retry delay for rate-limited requests and unavailable owners (BEP 31), in seconds. libtorrent ignores shorter ones.
/// It is spread, or the refused torrents of a client would all return at once and be refused again.
const RETRY_SECONDS: Range<u32> = 300..600;
const TYPICAL_FAILURE_BYTES: usize = 128;

/// An admitted announce.
pub(super) struct HttpAnnounce {
    exchange: Exchange,
    announce: Announce,
    client: IpAddr,
    is_compact: bool,
}

/// The bencoded reply to an announce.
pub(super) struct Reply {
    pub body: Vec<u8>,
    pub is_stale: bool,
}

impl HttpAnnounce {
    /// Parses and admits an announce.
    pub(super) fn admit(
        context: &HttpContext,
        sender: &Sender<'_>,
        query: &[u8],
        user_agent: Option<&[u8]>,
    ) -> Result<Self, Refusal> {
        let gate = context.gate();
        let raw = RawAnnounce::Http { query, user_agent };
        let refuse = |refusal| gate.refuse(&Sender { raw: Some(raw), ..*sender }, Action::Announce, None, refusal);
        let parsed = match AnnounceQuery::parse(query) {
            Ok(parsed) => parsed,
            Err(error) => return Err(refuse(error.into())),
        };
        let options = &context.options;
        let client = sender.caller.ip;
        let num_want = match parsed.num_want {
            _ if parsed.event == Event::Stopped => 0,
            Some(requested) => u16::try_from(requested).unwrap_or(u16::MAX).min(options.max_peers),
            None => options.default_peers,
        };
        let announce = health_check::anonymize(Announce {
            info_hash: parsed.info_hash,
            peer: options.external.peer(client, parsed.port),
            event: parsed.event,
            seeder: parsed.seeder,
            num_want,
        });
        let exchange = gate.admit(sender, Operation::Announce(&announce, raw))?;
        Ok(Self { exchange, announce, client, is_compact: parsed.compact })
    }

    /// Serves the announce and records its outcome.
    pub(super) async fn serve(self, context: &HttpContext) -> Result<Reply, Refusal> {
        let Self { mut exchange, announce, client, is_compact } = self;
        let HttpContext { options, router, access, random, .. } = context;
        let serving = exchange.serve(router, announce);
        // aria2 1.37, Transmission 3 and rtorrent 0.9 announce only over IPv6 if they can, but connect to IPv4 peers.
        let (served, mut ipv4) = match announce.peer.family() {
            Family::V6 if announce.num_want > 0 => join(serving, Box::pin(router.ipv4_peers(&announce, client))).await,
            _ => (serving.await, Vec::new()),
        };
        let served = served?;
        let kind = exchange.reply_kind(&announce, &served);
        if served.reply.is_none() {
            ipv4.clear();
        }
        let mut reply = served.reply.unwrap_or_else(|| AnnounceReply::empty(announce.peer.family()));
        if !ipv4.is_empty() {
            share_num_want(announce.num_want.into(), &mut ipv4, &mut reply.peers.compact);
        }
        reply.counts.completed = reply.counts.completed.max(served.completed);

        let intervals = access.emergency().intervals(exchange.received());
        let interval = intervals.choose_traced(kind, random(), &mut exchange.trace);
        let fields = bencode::AnnounceReply {
            counts: reply.counts,
            interval,
            // Clients wait for the longer of the two.
            min_interval: options.min_interval.min(interval),
            external_ip: Some(options.external.public_ip(client)),
            peers: &reply.peers,
            ipv4_peers: &ipv4,
            compact: is_compact,
            tracker_id: served.tracker_id.as_deref(),
            warning: served.warning,
            stale: reply.stale,
        };
        let mut body = Vec::new();
        bencode::write_announce(&mut body, &fields);
        exchange.finish();
        Ok(Reply { body, is_stale: reply.stale })
    }
}

/// Returns the bencoded reply to a refused announce or scrape. It must be sent with status 200, because many clients
/// hide the failure reason for any other status (trap 28).
pub(super) fn failure(context: &HttpContext, refusal: Refusal) -> Vec<u8> {
    let retry = if refusal.is_transient() { Some(retry_in((context.random)())) } else { None };
    let mut body = Vec::with_capacity(TYPICAL_FAILURE_BYTES);
    bencode::write_failure(&mut body, refusal.message(), retry);
    body
}

/// Maps a uniform random number to [`RETRY_SECONDS`].
fn retry_in(random: u32) -> RetryIn {
    let jitter = (u64::from(random) * RETRY_SECONDS.len() as u64) >> u32::BITS;
    RetryIn::Seconds(RETRY_SECONDS.start + jitter as u32)
}

/// Truncates two compact peer lists to `num_want` peers in total. Each family gets half, plus what the other leaves.
fn share_num_want(num_want: usize, ipv4: &mut Vec<u8>, ipv6: &mut Vec<u8>) {
    let ipv4_available = ipv4.len() / Family::V4.stride();
    let ipv6_available = ipv6.len() / Family::V6.stride();
    let ipv4_share = ipv4_available.min(num_want / 2);
    let ipv6_count = ipv6_available.min(num_want - ipv4_share);
    let ipv4_count = ipv4_available.min(num_want - ipv6_count);
    ipv6.truncate(ipv6_count * Family::V6.stride());
    ipv4.truncate(ipv4_count * Family::V4.stride());
}
