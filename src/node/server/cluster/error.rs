//! Cluster startup errors.

use std::io;
use std::net::SocketAddr;

use tidings_cluster::{Conflict, KeyDirError};

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Keys(#[from] KeyDirError),
    #[error("cannot resolve cluster.advertise_host ({name}): {error}; use a resolvable name or an IP address")]
    Advertise { name: String, error: io::Error },
    #[error("cannot listen on TCP {addr}: {error}; stop the other program or change cluster.rpc_listen")]
    Link { addr: SocketAddr, error: io::Error },
    #[error("cannot start gossip on UDP {addr}: {reason}; stop the other program or change cluster.gossip_listen")]
    Gossip { addr: SocketAddr, reason: String },
    /// This node conflicts with the established cluster.
    #[error("cannot join the cluster: {0}")]
    Refused(Conflict),
    #[error("cannot start the partition manager: {0}")]
    Manager(#[from] ractor::SpawnErr),
}
