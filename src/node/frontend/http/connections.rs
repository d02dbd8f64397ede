//! The open connections of a node: how many there may be, per client and in total, and which one is closed if there
//! would be more. Used when a connection opens or closes, never for a request.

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

/// The bits of an IPv6 address that are one client's: a site has at least a /64 (RFC 6177).
const CLIENT_BITS: u8 = 64;

/// The open connections of all listeners.
#[derive(Debug)]
pub struct Connections {
    most: usize,
    most_of_address: usize,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    /// How many there were, ever.
    count: u64,
    /// By the last use that was seen, then by number. The real last use was then or later.
    by_use: BTreeMap<(Instant, u64), Arc<Connection>>,
    /// Without those of trusted proxies.
    of_address: HashMap<IpNet, Vec<Arc<Connection>>>,
}

#[derive(Debug)]
struct Connection {
    number: u64,
    address: Option<IpNet>,
    activity: Arc<Activity>,
    /// Its key in `by_use`. Both change together.
    seen: Mutex<Instant>,
    task: OnceLock<AbortHandle>,
}

/// The place of a connection, which becomes free when this is dropped.
pub(super) struct Slot {
    connections: Arc<Connections>,
    connection: Arc<Connection>,
    metrics: Arc<HttpMetrics>,
}

impl Connections {
    /// No connection is open yet. There may be `most` in all, and `most_of_address` of one client.
    pub fn new(most: usize, most_of_address: usize) -> Self {
        Self { most, most_of_address, open: Mutex::default() }
    }

    /// Finds a place for a connection of a client, or of a trusted proxy. If there is none, the least recently used
    /// connection is closed: of this client if it is at its limit, otherwise of all.
    pub(super) fn admit(self: &Arc<Self>, client: Option<IpAddr>, metrics: &Arc<HttpMetrics>) -> Option<Slot> {
        let address = client.map(network);
        let mut open = self.open.lock();
        let own = address.and_then(|address| open.of_address.get(&address));
        if let Some(own) = own.filter(|own| own.len() >= self.most_of_address) {
            let oldest = own.iter().min_by_key(|connection| (connection.activity.last(), connection.number)).cloned();
            open.evict(&*oldest?, metrics)?;
        }
        if open.by_use.len() >= self.most {
            let oldest = open.oldest();
            open.evict(&*oldest?, metrics)?;
        }
        let activity = Arc::new(Activity::new());
        open.count += 1;
        let (number, seen) = (open.count, Mutex::new(activity.last()));
        let connection = Arc::new(Connection { number, address, activity, seen, task: OnceLock::new() });
        open.insert(connection.clone());
        metrics.connections_open.fetch_add(1, Relaxed);
        metrics.connections_accepted.fetch_add(1, Relaxed);
        Some(Slot { connections: self.clone(), connection, metrics: metrics.clone() })
    }
}

impl Open {
    fn insert(&mut self, connection: Arc<Connection>) {
        if let Some(address) = connection.address {
            self.of_address.entry(address).or_default().push(connection.clone());
        }
        let seen = *connection.seen.lock();
        self.by_use.insert((seen, connection.number), connection);
    }

    /// The least recently used connection. Those that were used since they were last looked at move back.
    fn oldest(&mut self) -> Option<Arc<Connection>> {
        loop {
            let first = self.by_use.first_entry()?;
            let last = first.get().activity.last();
            if last <= first.key().0 {
                return Some(first.get().clone());
            }
            let connection = first.remove();
            *connection.seen.lock() = last;
            self.by_use.insert((last, connection.number), connection);
        }
    }

    /// Ends a connection; `None` if it was only just accepted.
    fn evict(&mut self, connection: &Connection, metrics: &HttpMetrics) -> Option<()> {
        connection.task.get()?.abort();
        self.remove(connection);
        metrics.connections_evicted.fetch_add(1, Relaxed);
        Some(())
    }

    fn remove(&mut self, connection: &Connection) {
        self.by_use.remove(&(*connection.seen.lock(), connection.number));
        let Some(address) = connection.address else { return };
        let Some(own) = self.of_address.get_mut(&address) else { return };
        if let Some(at) = own.iter().position(|other| other.number == connection.number) {
            own.swap_remove(at);
        }
        if own.is_empty() {
            self.of_address.remove(&address);
        }
    }
}

impl Slot {
    pub(super) fn activity(&self) -> Arc<Activity> {
        self.connection.activity.clone()
    }

    /// Takes the task that serves the connection, so that it can be aborted.
    pub(super) fn ending(&self) -> Ending {
        Ending(self.connection.clone())
    }
}

/// Sets the task that is aborted to end a connection.
pub(super) struct Ending(Arc<Connection>);

impl Ending {
    pub(super) fn set(self, task: AbortHandle) {
        // It was not set before.
        let _ = self.0.task.set(task);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.connection);
        self.metrics.connections_open.fetch_sub(1, Relaxed);
    }
}

/// The network of all addresses of one client.
fn network(client: IpAddr) -> IpNet {
    match client.to_canonical() {
        IpAddr::V4(ip) => IpNet::from(IpAddr::V4(ip)),
        IpAddr::V6(ip) => Ipv6Net::new_assert(ip, CLIENT_BITS).trunc().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_client_has_its_whole_network() {
        let network = |text: &str| network(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:0:0:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:198.51.100.1"), network("198.51.100.1"));
        assert_ne!(network("198.51.100.1"), network("198.51.100.2"));
    }
}
