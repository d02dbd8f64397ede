//! The interface between the lifecycle and each kind of replicated data.

use std::fmt;

use tidings_common::task::BoxFuture;
use tokio::time::Instant;

use super::Status;

/// One kind of replicated data on a node.
pub trait Store: Send + Sync {
    /// Returns the state of this node's copy, without waiting.
    fn report(&self) -> Report;

    /// Acts on the latest decisions of the lifecycle, such as that the cluster is new. It runs at least once a second.
    fn follow<'a>(&'a self, _status: &'a Status) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Waits until a node that stays has confirmed the data, or until none can do so by the deadline.
    fn hand_over(&self, handover: Handover) -> BoxFuture<'_, Result<(), Unconfirmed>>;

    /// Undoes a [`Round::Trial`], if there has been one.
    fn stay(&self) -> BoxFuture<'_, ()>;
}

/// What a store holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Peers,
    /// All tables, of which the access lists decide whom the node serves.
    Lists,
    /// The tables of a node that has its lists, and lacks only the download counts or other statistics.
    Counts,
    Ledger,
}

/// The state of one store.
#[derive(Clone, Debug)]
pub struct Report {
    pub data: Data,
    pub state: State,
    /// Explains a state that lacks data.
    pub cause: String,
}

/// How much of the cluster's data a store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It is not complete, and none of the nodes that it knows of has more.
    Empty,
    /// It lacks data that its clients need.
    Missing(Source),
    /// It lacks data, but its clients can be served meanwhile.
    Filling,
    /// It was complete when the node last ran, and has not been compared with another copy since.
    Stale,
    Complete,
    /// Its files have lost data.
    Damaged,
}

impl State {
    pub(super) const fn lacks_data(self) -> bool {
        matches!(self, Self::Empty | Self::Missing(_) | Self::Filling)
    }
}

/// The node from which missing data can come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Gossip lists none.
    Unknown,
    /// Gossip lists one, but no link to it works.
    Unreachable,
    /// `received` counts the bytes of the running transfer.
    Connected { received: u64 },
}

/// Why a node shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It is expected back. Its partitions stay assigned to it for `cluster.rebalance_delay`.
    Stop,
    /// It ends its membership, so its disk may be discarded.
    Leave,
}

/// The rounds of a handover, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    /// Finds out whether the node may leave. It changes nothing that [`Store::stay`] cannot undo.
    Trial,
    /// The node is going, and still serves its clients.
    First,
    /// The frontends have stopped, so only the changes since the first round are left.
    Last,
}

/// One round of a handover.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    pub round: Round,
    pub departure: Departure,
    /// Whether the node has a data directory that it can write.
    pub has_disk: bool,
    pub deadline: Instant,
}

impl Handover {
    /// Whether unconfirmed data comes back with the node.
    pub fn returns_with_disk(self) -> bool {
        self.has_disk && self.departure == Departure::Stop
    }
}

/// Data that no node which stays has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unconfirmed(pub Data);

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Data::Peers => "the peers",
            Data::Lists | Data::Counts => "the access lists, download counts and other tables",
            Data::Ledger => "the users and totals",
        })
    }
}
