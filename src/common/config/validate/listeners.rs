//! The rules for addresses to listen on.

use std::net::SocketAddr;

use super::Invalid;
use crate::config::Settings;

/// The most UDP addresses for clients.
const MAX_UDP: usize = 256;

/// A listening address and the key that sets it.
type Listener = (&'static [&'static str; 1], SocketAddr);

fn listeners(key: &'static [&'static str; 1], addresses: &[SocketAddr]) -> Vec<Listener> {
    addresses.iter().map(|address| (key, *address)).collect()
}

/// Refuses listeners of one transport that would compete for the same packets or connections.
fn check_distinct(listeners: &[Listener]) -> Result<(), Invalid> {
    for (at, (key, address)) in listeners.iter().enumerate() {
        if let Some((other, taken)) = listeners[..at].iter().find(|(_, taken)| clash(*taken, *address)) {
            let ([key_name], [other_name]) = (key, other);
            return Err(Invalid::new(
                *key,
                format!("{key_name} cannot listen on {address}: {other_name} has {taken}, so use another port"),
            ));
        }
    }
    Ok(())
}

impl Settings {
    /// SO_REUSEPORT would silently let two listeners share an address.
    pub(super) fn check_listeners(&self) -> Result<(), Invalid> {
        let Self { announce, ops, cluster, .. } = self;
        // Replies store the number of their socket in a byte.
        if announce.udp.len() > MAX_UDP {
            return Err(Invalid::new(
                &["announce.udp"],
                format!("announce.udp has more than {MAX_UDP} addresses: remove some"),
            ));
        }
        let udp = [
            listeners(&["announce.udp"], &announce.udp),
            listeners(&["announce.udp_proxied"], &announce.udp_proxied),
            listeners(&["cluster.gossip"], cluster.gossip.as_slice()),
        ];
        let tcp = [
            listeners(&["announce.http"], &announce.http),
            listeners(&["ops.listen"], ops.listen.as_slice()),
            listeners(&["cluster.link"], cluster.link.as_slice()),
        ];
        check_distinct(&udp.concat())?;
        check_distinct(&tcp.concat())
    }
}

/// Whether two listeners of one transport take the same packets or connections. Port 0 never clashes: the system picks a
/// free port.
fn clash(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() != 0
        && a.port() == b.port()
        && a.is_ipv4() == b.is_ipv4()
        && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}
