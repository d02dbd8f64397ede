//! The state of a node that lacks the access lists of its cluster.

use itertools::Itertools;
use tidings_cluster::NodeId;

/// Why a node lacks the access lists of its cluster, and what it does meanwhile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingLists {
    pub cause: MissingCause,
    /// Whether clients are asked to retry. Otherwise, they are served with the entries that the node has.
    pub refuses_clients: bool,
    /// Whether the lists have failed to arrive for longer than a start explains.
    pub is_overdue: bool,
}

/// What keeps a node from having the access lists of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingCause {
    #[error("it has yet to copy them from another node")]
    NotCopied,
    #[error("it has not found any other node through cluster.seeds")]
    Searching,
    /// These nodes may have the lists, and this node has no working link to any of them.
    #[error(
        "it cannot connect to {}; start that node or open its RPC port, or run `tidings cluster remove` if it will not return",
        .0.iter().join(" or ")
    )]
    Unreachable(Vec<NodeId>),
    #[error(
        "it has not reached the cluster that it has joined; if no other node will return, stop this one and run \
         `tidings cluster restore --accept-loss`"
    )]
    NoCluster,
}
