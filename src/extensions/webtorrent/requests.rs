//! The parts of announces and scrapes that wait for owners.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use tidings_protocol::{Counts, Source};
use tidings_telemetry::outcome::Reason;
use tidings_tracker::gate::Exchange;
use tidings_tracker::outcomes::TraceSlot;

use super::WebTorrent;
use super::relay::{Signal, SignalKind};
use crate::owner::{Cause, HostHash, Offers, PeerKey, Recipient, SocketId};
use crate::protocol::{Announce, Id};

/// Swarms of one scrape that wait for their owners at a time. More could crowd announces out of a mailbox.
pub(super) const MAX_COUNTS_IN_FLIGHT: usize = 4;

/// What an owner has to tell the client.
pub(super) enum Response {
    Announce { key: PeerKey, result: Result<(Counts, Source), Reason> },
    Scrape(Result<Vec<(Id, Counts)>, Reason>),
}

impl WebTorrent {
    /// Takes an announce to its owner, and its offers to the peers that the owner selects.
    pub(super) async fn announce(
        self: Arc<Self>,
        mut exchange: Exchange,
        announce: Announce,
        cause: Cause,
        socket: SocketId,
        host: HostHash,
    ) -> (Exchange, Response) {
        let Announce { info_hash, peer_id, offers, .. } = announce;
        let key = PeerKey { info_hash, peer_id };
        let summary = Offers { count: offers.len() as u8, cause };
        let selection = match self.registry.announce(key, socket, summary, &mut exchange.trace).await {
            Ok(selection) => selection,
            Err(reason) => return (exchange, Response::Announce { key, result: Err(reason) }),
        };
        if let Some(trace) = exchange.trace.get() {
            trace.answered(selection.recipients.len(), selection.from);
        }
        let signals = selection.recipients.into_iter().zip(offers).map(|(recipient, offer)| {
            let Recipient { peer_id: to_peer_id, node, socket: to_socket, uses_up_share } = recipient;
            let signal = Signal {
                kind: SignalKind::Offer,
                to: PeerKey { info_hash, peer_id: to_peer_id },
                to_socket,
                from_peer_id: peer_id,
                from_socket: socket,
                from_host: host,
                uses_up_share,
                offer_id: offer.offer_id,
                sdp: offer.sdp.0,
            };
            (node, signal)
        });
        self.relay.send(exchange.caller(), signals, exchange.trace.context());
        (exchange, Response::Announce { key, result: Ok((selection.counts, selection.source)) })
    }

    pub(super) async fn scrape(self: Arc<Self>, exchange: Exchange, mut info_hashes: Vec<Id>) -> (Exchange, Response) {
        info_hashes.sort_unstable();
        info_hashes.dedup();
        let registry = &self.registry;
        let counts = info_hashes.into_iter().map(|info_hash| async move {
            registry.count(info_hash, &mut TraceSlot::Missed).await.map(|selection| (info_hash, selection.counts))
        });
        let result = stream::iter(counts).buffer_unordered(MAX_COUNTS_IN_FLIGHT).try_collect().await;
        (exchange, Response::Scrape(result))
    }
}
