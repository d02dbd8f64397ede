//! Cluster startup errors.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tidings_cluster::{Conflict, KeyDirError};

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Keys(#[from] KeyDirError),
    #[error("cannot resolve cluster.advertise_host ({name}): {error}; use a resolvable name or an IP address")]
    Advertise { name: String, error: io::Error },
    #[error(
        "cluster.advertise_host ({name}) resolves to the loopback address {ip}, and there is no route to another host; \
         correct /etc/hosts or use an IP address"
    )]
    LoopbackName { name: String, ip: IpAddr },
    #[error(
        "this node would advertise {ip}, which its seed {seed} cannot reach; use an address of this host's network in \
         cluster.advertise_host, cluster.gossip_listen and cluster.rpc_listen"
    )]
    LocalAddress { ip: IpAddr, seed: IpAddr },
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
