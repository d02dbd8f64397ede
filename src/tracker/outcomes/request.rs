//! What is known about a request when its outcome is recorded.

use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use tidings_common::clock::Uptime;
use tidings_protocol::{Announce, health_check};
use tidings_telemetry::outcome::{Action, Outcome, Reason};
use tidings_telemetry::trace::{BatchTimes, Caller, RequestTrace, TraceContext};

/// A client request.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub action: Action,
    /// `None` if another node has forwarded the request, and so counts it, or if the client is unknown.
    pub caller: Option<Caller>,
    /// `None` unless the request is a valid announce.
    pub announce: Option<Announce>,
    pub times: BatchTimes,
}

/// What an operator can look up or watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub enum Subject {
    /// An info hash.
    Torrent([u8; 20]),
    /// A client's address. An IPv6 address stands for its /64.
    Client(IpAddr),
    /// The ID of a private tracker's user.
    User(u32),
}

impl Subject {
    /// Reduces a client's address to its host, so that equal subjects compare equal.
    pub(super) fn normalized(self) -> Self {
        match self {
            Self::Client(ip) => Self::Client(match ip.to_canonical() {
                IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
                ipv4 => ipv4,
            }),
            other => other,
        }
    }
}

impl Request {
    /// Describes a valid announce from a client of this node.
    pub(crate) const fn announce(caller: Caller, announce: Announce, times: BatchTimes) -> Self {
        Self { action: Action::Announce, caller: Some(caller), announce: Some(announce), times }
    }

    /// Describes any other request from a client of this node, received at the given uptime.
    pub(crate) const fn other(action: Action, caller: Caller, received: Uptime) -> Self {
        Self { action, caller: Some(caller), announce: None, times: BatchTimes::at(received) }
    }

    /// Whether this is one of the node's own checks, or that of a load balancer or prober.
    pub(crate) fn is_health_check(&self) -> bool {
        self.announce.is_some_and(|announce| health_check::is_probe(&announce.info_hash))
    }

    /// An allow list refuses every readiness check, which must not look like refused clients.
    pub(super) fn counted_as(&self, reason: Reason) -> Action {
        if reason.outcome() == Outcome::Refused && self.is_health_check() { Action::Other } else { self.action }
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = Subject> {
        let torrent = self.announce.map(|announce| Subject::Torrent(announce.info_hash.0));
        let ip = self.caller.map(|caller| caller.ip).or(self.announce.map(|announce| announce.peer.ip()));
        let client = ip.map(|ip| Subject::Client(ip).normalized());
        let user = self.caller.and_then(|caller| caller.user).map(Subject::User);
        [torrent, client, user].into_iter().flatten()
    }
}

/// The trace of a request, which may start at any point.
#[derive(Default)]
pub enum TraceSlot {
    /// Nothing has called for a trace so far.
    #[default]
    Unsampled,
    /// Something went wrong while the rate limit was exhausted. A later trace would lack the cause and blame the wrong
    /// step, so none is started.
    Missed,
    Traced(Box<RequestTrace>),
}

impl TraceSlot {
    #[inline]
    pub fn get(&mut self) -> Option<&mut RequestTrace> {
        match self {
            Self::Traced(trace) => Some(trace),
            Self::Unsampled | Self::Missed => None,
        }
    }

    #[inline]
    pub fn is_traced(&self) -> bool {
        matches!(self, Self::Traced(_))
    }

    /// Returns the context of the root span.
    pub fn context(&self) -> Option<TraceContext> {
        match self {
            Self::Traced(trace) => Some(trace.context()),
            Self::Unsampled | Self::Missed => None,
        }
    }

    /// Takes the trace, to finish it.
    pub fn take(&mut self) -> Option<Box<RequestTrace>> {
        match std::mem::replace(self, Self::Missed) {
            Self::Traced(trace) => Some(trace),
            Self::Unsampled | Self::Missed => None,
        }
    }
}
