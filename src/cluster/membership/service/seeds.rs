//! Resolves seed names in the background.
//!
//! chitchat would resolve them one after another before it starts, and then only once a minute. Here each name has its
//! own task, so a slow or missing name delays neither startup nor the other seeds.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{MembershipConfig, SharedMembership};

/// Interval between lookups of a name while no other node is alive.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// In a cluster, the interval doubles up to this limit.
const MAX_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The gossip addresses at which a node has seen others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    /// These are contacted like seeds, but none is missed if it is silent.
    pub members: Vec<SocketAddr>,
    /// Their members have left or moved, so they may belong to strangers. Even as seeds, they are contacted only by a
    /// node that cannot find any of its members.
    pub former: Vec<SocketAddr>,
}

/// An entry of `cluster.seeds` and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    name: String,
    /// Result of the last successful lookup, without this node's own addresses. It outlasts resolver outages.
    pub(super) addrs: Vec<SocketAddr>,
    /// One of `addrs` for each host: those of this node's own family, if the name has any.
    hosts: Vec<SocketAddr>,
    error: Option<SeedError>,
    is_resolved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum SeedError {
    #[error("the DNS resolver has not responded")]
    Pending,
    #[error("cannot resolve the name: {0}")]
    Lookup(String),
    #[error("no address of the same family as cluster.gossip_listen")]
    Family,
}

impl Seed {
    pub(super) fn new(name: &str, config: &MembershipConfig) -> Self {
        let mut seed = Self {
            name: name.into(),
            addrs: Vec::new(),
            hosts: Vec::new(),
            error: Some(SeedError::Pending),
            is_resolved: false,
        };
        if let Ok(addr) = name.parse() {
            seed.set_addrs(vec![addr], config);
        }
        seed
    }

    /// Whether the seed refers only to this node, or to excluded ones.
    pub(super) fn is_void(&self) -> bool {
        self.addrs.is_empty() && self.error.is_none()
    }

    pub(super) fn exclude(&mut self, addrs: &[SocketAddr]) {
        let has_hosts = !self.hosts.is_empty();
        self.hosts.retain(|addr| !addrs.contains(addr));
        self.addrs.retain(|addr| !addrs.contains(addr));
        // What remains is in the other family.
        if has_hosts && self.hosts.is_empty() {
            self.addrs.clear();
        }
    }

    /// Whether a lookup of the name has ever succeeded. An address needs none.
    pub fn is_resolved(&self) -> bool {
        self.is_resolved
    }

    /// Returns the gossip address of each of its hosts.
    pub fn hosts(&self) -> &[SocketAddr] {
        &self.hosts
    }

    /// Whether the seed has been resolved, and all of its hosts are among `members`.
    pub(super) fn is_among(&self, members: &[SocketAddr]) -> bool {
        !self.addrs.is_empty() && self.hosts.iter().all(|host| members.contains(host))
    }

    fn set_addrs(&mut self, mut addrs: Vec<SocketAddr>, config: &MembershipConfig) {
        let MembershipConfig { listen, advertise, .. } = config;
        self.is_resolved = true;
        // A wildcard IPv6 socket also reaches IPv4.
        let dual_stack = listen.is_ipv6() && listen.ip().is_unspecified();
        addrs.retain(|addr| dual_stack || addr.is_ipv4() == listen.is_ipv4());
        self.error = addrs.is_empty().then_some(SeedError::Family);
        let is_own_family = |addr: &SocketAddr| addr.is_ipv4() == advertise.is_ipv4();
        let has_own_family = addrs.iter().any(is_own_family);
        addrs.retain(|addr| {
            let loops_back = listen.ip().is_unspecified() && addr.ip().is_loopback() && addr.port() == listen.port();
            addr != advertise && addr != listen && !loops_back
        });
        // Name servers rotate their answers.
        addrs.sort_unstable();
        self.hosts = addrs.iter().copied().filter(|addr| is_own_family(addr) || !has_own_family).collect();
        self.addrs = addrs;
    }
}

#[cfg(any(test, feature = "test-util"))]
impl From<SocketAddr> for Seed {
    fn from(addr: SocketAddr) -> Self {
        Self { name: addr.to_string(), addrs: vec![addr], hosts: vec![addr], error: None, is_resolved: true }
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.error, self.addrs.first()) {
            (Some(error), _) => write!(f, "{} ({error})", self.name),
            (None, Some(addr)) => write!(f, "{} (no reply from UDP {addr})", self.name),
            (None, None) => f.write_str(&self.name),
        }
    }
}

/// Keeps the seeds in `shared` up to date until the returned tasks are dropped.
pub(super) fn spawn_lookups(config: &MembershipConfig, shared: &Arc<SharedMembership>) -> JoinSet<()> {
    let names = config.seeds.iter().enumerate().filter(|(_, name)| name.parse::<SocketAddr>().is_err());
    names.map(|(index, _)| resolve(index, config.clone(), shared.clone())).collect()
}

async fn resolve(index: usize, config: MembershipConfig, shared: Arc<SharedMembership>) {
    let name = &config.seeds[index];
    let mut delay = MIN_LOOKUP_INTERVAL;
    loop {
        // The resolver applies its own timeout. A lookup cannot be cancelled, so a shorter one would pile up threads.
        match lookup_host(name).await {
            Ok(addrs) => shared.seeds.lock()[index].set_addrs(addrs.collect(), &config),
            Err(error) => {
                let before = shared.seeds.lock()[index].error.replace(SeedError::Lookup(error.to_string()));
                if !matches!(before, Some(SeedError::Lookup(_))) {
                    tracing::warn!(seed = %name, "cannot resolve a seed; retrying: {error}");
                }
            }
        }
        let is_alone = shared.status.lock().live <= 1;
        delay = next_lookup_delay(delay, is_alone);
        sleep(delay).await;
    }
}

fn next_lookup_delay(previous: Duration, is_alone: bool) -> Duration {
    if is_alone { MIN_LOOKUP_INTERVAL } else { MAX_LOOKUP_INTERVAL.min(previous * 2) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_back_off_only_in_a_cluster() {
        let next = |seconds, is_alone| next_lookup_delay(Duration::from_secs(seconds), is_alone).as_secs();
        assert_eq!([next(1, true), next(30, true)], [1, 1]);
        assert_eq!([next(1, false), next(16, false)], [2, 30]);
    }
}
