//! Total and per-client connection limits with LRU eviction. The lock is taken on open and close, never per request.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use ipnet::{IpNet, Ipv6Net};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::activity::Activity;
use super::metrics::HttpMetrics;

/// An IPv6 client is a /64, the smallest allocation to a site (RFC 6177).
const IPV6_PREFIX_LEN: u8 = 64;

/// The open connections of all listeners.
#[derive(Debug)]
pub struct Connections {
    max: usize,
    max_per_client: usize,
    open: Mutex<Registry>,
}

#[derive(Debug, Default)]
struct Registry {
    /// Number of connections ever inserted; the source of ids.
    count: u64,
    /// Ordered by last observed use, then id. Keys are updated lazily, so the real last use may be later.
    by_use: BTreeMap<(Instant, u64), Arc<Connection>>,
    /// Excludes trusted proxies.
    by_client: HashMap<IpNet, Vec<Arc<Connection>>>,
}

#[derive(Debug)]
struct Connection {
    id: u64,
    address: Option<IpNet>,
    activity: Arc<Activity>,
    /// The time in this connection's `by_use` key; always updated together with it.
    seen: Mutex<Instant>,
    task: OnceLock<AbortHandle>,
}

/// A connection's share of the limits, released on drop.
pub(super) struct Slot {
    /// Whether this connection has reached a limit, so that the next one may cause an eviction.
    pub is_last: bool,
    connections: Arc<Connections>,
    connection: Arc<Connection>,
    metrics: Arc<HttpMetrics>,
}

impl Connections {
    /// Allows `max` connections in total and `max_per_client` per IPv4 address or IPv6 /64.
    pub fn new(max: usize, max_per_client: usize) -> Self {
        Self { max, max_per_client, open: Mutex::default() }
    }

    /// Acquires a slot; `client` is `None` for a trusted proxy. At a limit, evicts the least recently used connection:
    /// the client's own if the per-client limit is reached, otherwise any.
    pub(super) fn admit(self: &Arc<Self>, client: Option<IpAddr>, metrics: &Arc<HttpMetrics>) -> Option<Slot> {
        let address = client.map(network);
        let mut open = self.open.lock();
        let own = address.and_then(|address| open.by_client.get(&address));
        if let Some(own) = own.filter(|own| own.len() >= self.max_per_client) {
            let oldest = own.iter().min_by_key(|connection| (connection.activity.last(), connection.id)).cloned();
            open.evict(&*oldest?, metrics)?;
        }
        if open.by_use.len() >= self.max {
            let oldest = open.oldest();
            open.evict(&*oldest?, metrics)?;
        }
        let activity = Arc::new(Activity::new());
        open.count += 1;
        let (id, seen) = (open.count, Mutex::new(activity.last()));
        let connection = Arc::new(Connection { id, address, activity, seen, task: OnceLock::new() });
        open.insert(connection.clone());
        metrics.connections_open.fetch_add(1, Relaxed);
        metrics.connections_accepted.fetch_add(1, Relaxed);
        let own = address.and_then(|address| open.by_client.get(&address)).map_or(0, Vec::len);
        let is_last = open.by_use.len() >= self.max || own >= self.max_per_client;
        Some(Slot { is_last, connections: self.clone(), connection, metrics: metrics.clone() })
    }
}

impl Registry {
    fn insert(&mut self, connection: Arc<Connection>) {
        if let Some(address) = connection.address {
            self.by_client.entry(address).or_default().push(connection.clone());
        }
        let seen = *connection.seen.lock();
        self.by_use.insert((seen, connection.id), connection);
    }

    /// Returns the least recently used connection, refreshing outdated keys on the way.
    fn oldest(&mut self) -> Option<Arc<Connection>> {
        loop {
            let first = self.by_use.first_entry()?;
            let last = first.get().activity.last();
            if last <= first.key().0 {
                return Some(first.get().clone());
            }
            let connection = first.remove();
            *connection.seen.lock() = last;
            self.by_use.insert((last, connection.id), connection);
        }
    }

    /// Aborts a connection. Returns `None` if its task has not been registered yet.
    fn evict(&mut self, connection: &Connection, metrics: &HttpMetrics) -> Option<()> {
        connection.task.get()?.abort();
        self.remove(connection);
        metrics.connections_evicted.fetch_add(1, Relaxed);
        Some(())
    }

    fn remove(&mut self, connection: &Connection) {
        self.by_use.remove(&(*connection.seen.lock(), connection.id));
        let Some(address) = connection.address else { return };
        let Some(own) = self.by_client.get_mut(&address) else { return };
        if let Some(at) = own.iter().position(|other| other.id == connection.id) {
            own.swap_remove(at);
        }
        if own.is_empty() {
            self.by_client.remove(&address);
        }
    }
}

impl Slot {
    pub(super) fn activity(&self) -> Arc<Activity> {
        self.connection.activity.clone()
    }

    pub(super) fn registration(&self) -> TaskRegistration {
        TaskRegistration(self.connection.clone())
    }
}

/// Registers a connection's task for eviction, after its `Slot` has moved into that task.
pub(super) struct TaskRegistration(Arc<Connection>);

impl TaskRegistration {
    pub(super) fn set(self, task: AbortHandle) {
        // Cannot fail: each connection registers once.
        let _ = self.0.task.set(task);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.connection);
        self.metrics.connections_open.fetch_sub(1, Relaxed);
    }
}

/// The network that counts as one client.
fn network(client: IpAddr) -> IpNet {
    match client.to_canonical() {
        IpAddr::V4(ip) => IpNet::from(IpAddr::V4(ip)),
        IpAddr::V6(ip) => Ipv6Net::new_assert(ip, IPV6_PREFIX_LEN).trunc().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_ipv6_clients_by_prefix() {
        let network = |text: &str| network(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:0:0:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:198.51.100.1"), network("198.51.100.1"));
        assert_ne!(network("198.51.100.1"), network("198.51.100.2"));
    }
}
