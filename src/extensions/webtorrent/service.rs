//! The RPC service for the WebTorrent requests of other nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_cluster::NodeId;
use tidings_cluster::link::{ReplyTo, Service};
use tidings_cluster::rpc::{RejectReason, Request, ServiceId};
use tidings_swarm::Partition;
use tidings_telemetry::trace::names::span;

use super::WebTorrent;
use super::relay::Signal;
use crate::owner::{Command, Verdict};

/// A request from a node that has the sockets of WebRTC peers.
#[derive(Deserialize, Serialize)]
pub enum WebTorrentRequest {
    /// For the owner of a partition.
    Owner { partition: u16, command: Command },
    /// For sockets of the receiving node.
    Relay(Vec<Signal>),
}

impl Request for WebTorrentRequest {
    const SERVICE: ServiceId = ServiceId::WEBTORRENT;
    type Reply = Verdict;

    fn size_hint(&self) -> usize {
        match self {
            Self::Owner { .. } => 0,
            Self::Relay(signals) => signals.iter().map(Signal::size).sum(),
        }
    }
}

/// Serves the WebTorrent requests of other nodes.
pub struct WebTorrentService(pub(crate) Arc<WebTorrent>);

impl Service for WebTorrentService {
    type Request = WebTorrentRequest;

    fn handle(&self, from: &NodeId, request: WebTorrentRequest, reply: ReplyTo<Verdict>) {
        let router = self.0.registry.router();
        if router.crosses_residency_boundary(from) {
            return reply.reject(RejectReason::NotHeld);
        }
        let parent = reply.traces().first().map(|(_, context)| *context);
        match request {
            WebTorrentRequest::Owner { partition, .. }
                if !router.owners().partitions().contains(Partition(partition)) =>
            {
                reply.reject(RejectReason::Malformed);
            }
            WebTorrentRequest::Owner { partition, command } => {
                let traces = self.0.outcomes.traces();
                let trace = parent.and_then(|parent| traces.start_server(span::CALL_WEBTORRENT, parent));
                let reply = Box::new(move |verdict| {
                    if let Some(trace) = trace {
                        trace.finish_with(span::PARTITION);
                    }
                    reply.send(&verdict, true);
                });
                self.0.owner.send(from.clone(), Partition(partition), command, reply);
            }
            WebTorrentRequest::Relay(signals) => {
                for signal in signals {
                    self.0.relay.deliver(from.clone(), signal, parent);
                }
                reply.send(&Verdict::Done, true);
            }
        }
    }
}
