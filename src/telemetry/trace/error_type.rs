//! Span failure classes.

/// The values of `error.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    /// The ACL rejected the torrent.
    Forbidden,
    /// The partition owner reached its in-flight limit.
    Overloaded,
    /// The request expired while queued.
    Late,
    /// The remote node does not hold the partition.
    NotHeld,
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
    /// The request timed out and the client received a retry response.
    Unavailable,
    /// The request was dropped before its span ended.
    Lost,
    /// An RPC failed. Holds the label of the RPC error.
    Link(&'static str),
}

impl ErrorType {
    /// Returns the value of the `error.type` attribute.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Forbidden => "forbidden",
            Self::Overloaded => "overloaded",
            Self::Late => "late",
            Self::NotHeld => "not_held",
            Self::NoHolder => "no_holder",
            Self::MissingReply => "missing_reply",
            Self::UnexpectedReply => "unexpected_reply",
            Self::QueueFull => "queue_full",
            Self::MergeFailed => "merge_failed",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
            Self::Link(kind) => kind,
        }
    }
}
