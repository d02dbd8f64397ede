//! The parts of announces and scrapes that wait for owners, and the record of their outcomes.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use tidings_protocol::webtorrent::{Announce, Id, Relayed};
use tidings_protocol::{Counts, Family, Source};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{Tail, Transport};

use super::WebTorrent;
use super::relay::{Signal, SignalKind};
use crate::outcomes::{Request, TraceSlot};
use crate::partition::{HostHash, PeerKey, Recipient, SocketId};

/// Swarms of one scrape that wait for their owners at a time. More could crowd announces out of a mailbox.
pub(super) const MAX_COUNTS_IN_FLIGHT: usize = 4;

/// A request from a socket. Its outcome is recorded exactly once: as cancelled if it is dropped before.
pub(super) struct WebTorrentExchange {
    tracker: Arc<WebTorrent>,
    request: Request,
    family: Family,
    trace: TraceSlot,
    is_ended: bool,
}

/// What a [`WebTorrentExchange`] has to tell the client.
pub(super) enum Response {
    Announce { key: PeerKey, result: Result<(Counts, Source), Reason> },
    Scrape(Result<Vec<(Id, Counts)>, Reason>),
}

impl WebTorrentExchange {
    pub(super) fn new(tracker: Arc<WebTorrent>, request: Request, family: Family, trace: TraceSlot) -> Self {
        Self { tracker, request, family, trace, is_ended: false }
    }

    /// Takes an announce to its owner, and its offers to the peers that the owner selects.
    pub(super) async fn announce(mut self, announce: Announce, socket: SocketId, host: HostHash) -> (Self, Response) {
        let Announce { info_hash, peer_id, offers, .. } = announce;
        let key = PeerKey { info_hash, peer_id };
        let selection = match self.tracker.registry.announce(key, socket, offers.len() as u8, &mut self.trace).await {
            Ok(selection) => selection,
            Err(reason) => return (self, Response::Announce { key, result: Err(reason) }),
        };
        if let Some(trace) = self.trace.get() {
            trace.answered(selection.recipients.len(), selection.from);
        }
        let relayed = Relayed::new(info_hash, peer_id);
        let signals = selection.recipients.into_iter().zip(&offers).map(|(recipient, offer)| {
            let Recipient { peer_id: to_peer_id, node, socket: to_socket, uses_up_share } = recipient;
            let signal = Signal {
                kind: SignalKind::Offer,
                to: PeerKey { info_hash, peer_id: to_peer_id },
                to_socket,
                from_peer_id: peer_id,
                from_socket: socket,
                from_host: host,
                uses_up_share,
                text: relayed.offer(offer),
            };
            (node, signal)
        });
        self.tracker.relay.send(signals, self.trace.context());
        (self, Response::Announce { key, result: Ok((selection.counts, selection.source)) })
    }

    pub(super) async fn scrape(self, mut info_hashes: Vec<Id>) -> (Self, Response) {
        info_hashes.sort_unstable();
        info_hashes.dedup();
        let registry = &self.tracker.registry;
        let counts = info_hashes.into_iter().map(|info_hash| async move {
            registry.count(info_hash, &mut TraceSlot::Missed).await.map(|selection| (info_hash, selection.counts))
        });
        let result = stream::iter(counts).buffer_unordered(MAX_COUNTS_IN_FLIGHT).try_collect().await;
        (self, Response::Scrape(result))
    }

    /// Notes that the announce is answered, but may be of no use to its client.
    pub(super) fn warn(&mut self, warning: Reason) {
        self.tracker.outcomes.warn(&self.request, warning, &mut self.trace);
    }

    /// Records that the reply from `source` has been queued.
    pub(super) fn finish(mut self, source: Source) {
        self.is_ended = true;
        let outcomes = &self.tracker.outcomes;
        if self.request.announce.is_some() {
            let received = self.request.times.received;
            let now = outcomes.now();
            outcomes.served(Transport::WebSocket, self.family, source, now.saturating_sub(received), 1);
            // The distance to an owner in another region is no fault.
            if source != Source::RemoteRegion
                && !self.trace.is_traced()
                && outcomes.traces().is_slow(received, now)
                && let Some(trace) = outcomes.trace(&mut self.trace, &self.request, Tail::Slow)
            {
                trace.steps().step(span::PROCESS);
            }
        } else {
            outcomes.count(Transport::WebSocket, self.family, self.request.action, Reason::Served, 1);
        }
        if let Some(mut trace) = self.trace.take() {
            trace.conclude(Reason::Served);
            trace.finish_with(span::REPLY);
        }
    }

    /// Records that the request was not served.
    pub(super) fn abandon(&mut self, reason: Reason) {
        self.is_ended = true;
        self.tracker.outcomes.abandon(&self.request, reason, std::mem::take(&mut self.trace));
    }
}

impl Drop for WebTorrentExchange {
    fn drop(&mut self) {
        if !self.is_ended {
            self.abandon(Reason::Cancelled);
        }
    }
}
