//! Span failure classes.

use crate::outcome::{Outcome, Reason};

/// The values of `error.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    /// A client request was refused or has failed.
    Request(Reason),
    /// The remote node does not hold the partition.
    NotHeld,
    /// No node that holds the partition could be reached.
    NoHolder,
    /// The remote node's response had no reply for this announce.
    MissingReply,
    /// The holder has a record of the peer with a later time, because clocks differ.
    Superseded,
    /// The remote node sent the wrong reply type.
    UnexpectedReply,
    /// Changes were dropped because the queue for the other node was full.
    QueueFull,
    /// Replicated changes could not be merged.
    MergeFailed,
    /// The request was dropped before its span ended.
    Lost,
    /// The remote node is not ready for a request yet, which will be repeated. Holds the label of its reason.
    Deferred(&'static str),
    /// An RPC or a write failed. Holds the label of its error.
    Other(&'static str),
}

impl ErrorType {
    /// Whether the span gets the status `ERROR`. A refused or invalid request is no error of the server, as with the 4xx
    /// statuses in OpenTelemetry's conventions for HTTP.
    pub(super) fn is_server_error(self) -> bool {
        match self {
            Self::Request(reason) => reason.outcome() == Outcome::Failed,
            other => !matches!(other, Self::Deferred(_)),
        }
    }

    /// Returns the value of the `error.type` attribute.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Request(reason) => reason.label(),
            Self::NotHeld => "not_held",
            Self::NoHolder => "no_holder",
            Self::MissingReply => "missing_reply",
            Self::Superseded => "superseded",
            Self::UnexpectedReply => "unexpected_reply",
            Self::QueueFull => "queue_full",
            Self::MergeFailed => "merge_failed",
            Self::Lost => "lost",
            Self::Deferred(kind) | Self::Other(kind) => kind,
        }
    }
}
