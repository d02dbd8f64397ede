//! The settings, errors and state that the parts of the membership service share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::gossip::clocks::Clocks;
use crate::membership::advertised::{Advertised, Me};
use crate::membership::revocations;

#[derive(Clone, Debug)]
pub struct MembershipConfig {
    pub cluster: String,
    pub me: Me,
    /// The UDP address for gossip.
    pub listen: SocketAddr,
    /// The gossip address by which other nodes reach this one.
    pub advertise: SocketAddr,
    /// Gossip addresses of some other nodes, as "host:port".
    pub seeds: Vec<String>,
    /// How often each node sends; 500 ms is a good value. A dead node is detected after two to six intervals.
    pub gossip_interval: Duration,
    /// The clocks of other nodes, as the transport measures them; stays empty if it does not.
    pub clocks: Arc<Clocks>,
}

/// Why membership could not start.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The gossip socket could not be opened.
    #[error("{0:#}")]
    Gossip(anyhow::Error),
    /// Looking up the seeds took too long.
    #[error("cannot look up the hosts of cluster.seeds in time: check the names and the resolver, or use IP addresses")]
    Seeds,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// Members that are alive, this node included.
    pub live: usize,
    /// Members that are known and dead.
    pub dead: usize,
    /// Starts of other nodes that gossip knows, members or not.
    pub heard: usize,
    /// How often gossip was restarted.
    pub gossip_restarts: u64,
    /// How often this node was paused for more than a second.
    pub pauses: u64,
    /// Node starts ignored because what they advertise is unusable.
    pub ignored: u64,
    /// The uptime at the last update of the members.
    pub last_update: Duration,
}

/// State shared by the membership task and its handle.
pub(super) struct SharedMembership {
    pub(super) own: Mutex<Own>,
    /// Wakes the task when `own` has changed.
    pub(super) changed: Notify,
    /// The lists of revoked certificates that other nodes advertise.
    pub(super) revoked: watch::Sender<BTreeSet<Vec<u8>>>,
    pub(super) status: Mutex<MembershipStatus>,
}

/// What this node is to advertise. Only the membership task passes it on to gossip.
pub(super) struct Own {
    pub(super) advertised: Advertised,
    /// The lists of revoked certificates, as text.
    pub(super) revoked: Option<String>,
}

impl Own {
    /// The keys and values for gossip.
    pub(super) fn to_keys(&self) -> Vec<(String, String)> {
        let revoked = self.revoked.iter().map(|lists| (revocations::KEY.to_owned(), lists.clone()));
        self.advertised.to_keys().into_iter().chain(revoked).collect()
    }
}
