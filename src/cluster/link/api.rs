//! The link interface: completions for outbound requests, a service for inbound requests, and errors.

use std::net::SocketAddr;

use serde::de::DeserializeOwned;

use crate::NodeId;
use crate::rpc::{self, FrameError, RejectReason};

/// Lowest and highest RPC protocol version that this build supports.
///
/// A version covers all messages, and the functions that nodes must compute alike. `tests/formats/rpc` has its samples.
pub const VERSIONS: [u16; 2] = [1, 1];

/// Identity and address of the node at the other end of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteNode {
    pub id: NodeId,
    pub incarnation: u64,
    /// RPC listen address.
    pub addr: SocketAddr,
}

/// Callback for a request: receives zero or more partial replies, then exactly one final reply or failure.
///
/// Runs on the connection's task or inside [`Link::send`](super::Link::send), so it must not block. It may send further
/// requests.
pub trait Completion: Send + 'static {
    type Reply: DeserializeOwned;

    /// Delivers a reply. A rejection goes to [`failed`](Self::failed) instead.
    fn reply(&mut self, reply: Self::Reply, last: bool);

    /// Reports, at most once, that a request of [`Class::Request`](super::Class::Request) has waited for the link's
    /// [hedge delay](super::Link::hedge_delay). It stays in flight.
    fn overdue(&mut self) {}

    /// Reports that the request failed. No further reply follows.
    fn failed(self: Box<Self>, error: LinkError);
}

/// A [`Completion`] with its reply type erased. It decodes straight from the read buffer.
pub(super) trait ErasedCompletion: Send {
    fn deliver(&mut self, body: &[u8], last: bool) -> Result<(), FrameError>;

    fn notify_overdue(&mut self);

    fn fail(self: Box<Self>, error: LinkError);
}

impl<C: Completion> ErasedCompletion for C {
    fn deliver(&mut self, body: &[u8], last: bool) -> Result<(), FrameError> {
        rpc::decode(body).map(|reply| self.reply(reply, last))
    }

    fn notify_overdue(&mut self) {
        self.overdue();
    }

    fn fail(self: Box<Self>, error: LinkError) {
        self.failed(error);
    }
}

/// Failure of an RPC request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// There is no connection, or the breaker is open. The request was not sent.
    #[error("not connected")]
    NotConnected,
    /// The send queue or the table of in-flight requests is full. The request was not sent.
    #[error("send queue full")]
    Overloaded,
    /// The request timed out. It may have been executed.
    #[error("request timed out")]
    Timeout,
    /// The connection was lost, or the reply could not be decoded. The request may have been executed.
    #[error("connection lost")]
    Broken,
    /// The remote node rejected the request.
    #[error(transparent)]
    Rejected(#[from] RejectReason),
}

impl LinkError {
    /// Returns the error type recorded in spans.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::NotConnected => "not_connected",
            Self::Overloaded => "queue_full",
            Self::Timeout => "timeout",
            Self::Broken => "broken",
            Self::Rejected(RejectReason::Incarnation) => "incarnation",
            Self::Rejected(RejectReason::NotHeld) => "not_held",
            Self::Rejected(RejectReason::Overloaded) => "overloaded",
            Self::Rejected(RejectReason::Malformed) => "malformed",
            Self::Rejected(RejectReason::UnknownService) => "unknown_service",
        }
    }
}
