//! Span failure classes.

use crate::outcome::{Outcome, Reason};

/// Why a span has not succeeded. All but [`Declined`](Self::Declined) are values of `error.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    /// A client request was refused or has failed.
    Request(Reason),
    /// No node that holds the partition could be reached.
    NoHolder,
    /// The remote node's response had no reply for this announce.
    MissingReply,
    /// The remote node sent the wrong reply type.
    UnexpectedReply,
    /// Changes were dropped because the queue for the other node was full.
    QueueFull,
    /// Replicated changes could not be merged.
    MergeFailed,
    /// The request was dropped before its span ended.
    Lost,
    /// An RPC has ended without a result in the course of routine work, as when a node is stopping, and it will be
    /// repeated or sent to another node. This is no error, so a span has the label only as its `rpc.status_code`.
    Declined(&'static str),
    /// An RPC or a write failed. Holds the label of its error.
    Other(&'static str),
}

impl ErrorType {
    /// Whether this is [`Declined`](Self::Declined), which is part of routine work.
    pub const fn is_declined(self) -> bool {
        matches!(self, Self::Declined(_))
    }

    /// Whether the span gets the status `ERROR`. A refused or invalid request is no error of the server, as with the 4xx
    /// statuses in OpenTelemetry's conventions for HTTP.
    pub(super) fn is_server_error(self) -> bool {
        match self {
            Self::Request(reason) => reason.outcome() == Outcome::Failed,
            Self::Declined(_) => false,
            _ => true,
        }
    }

    /// Returns the value of the `error.type` attribute.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Request(reason) => reason.label(),
            Self::NoHolder => "no_holder",
            Self::MissingReply => "missing_reply",
            Self::UnexpectedReply => "unexpected_reply",
            Self::QueueFull => "queue_full",
            Self::MergeFailed => "merge_failed",
            Self::Lost => "lost",
            Self::Declined(kind) | Self::Other(kind) => kind,
        }
    }
}
