//! Finds the announce URLs of all nodes of a cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidings_api::{ApiClient, ClientError, Listeners};
use tidings_protocol::Family;
use tidings_protocol::client::{TrackerUrl, socket_to};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::spec::Spec;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A probe of every node of a cluster, over UDP and plain HTTP.
pub struct Discovery {
    pub spec: Spec,
    /// Sentences that say what the probe leaves out, and why.
    pub notes: Vec<String>,
}

impl Discovery {
    /// Asks one node for the listeners of all nodes. The probe has the limits and options of `template`.
    ///
    /// # Errors
    /// Fails if that node's admin API does.
    pub async fn run(client: &ApiClient, template: &Spec) -> Result<Self, ClientError> {
        let members = client.cluster().await?.cluster.map(|cluster| cluster.members).unwrap_or_default();
        let nodes = client.nodes().await?.nodes;
        let reported: Vec<_> = nodes.iter().filter_map(|node| node.report.as_ref()?.listeners.as_ref()).collect();
        let mut found = Self { spec: Spec { independent: true, ..template.clone() }, notes: Vec::new() };
        for node in &nodes {
            let hosts = match members.iter().find(|member| member.id == node.id) {
                Some(member) => resolve(&member.address).await,
                None => resolve(&format!("{}:0", client.host().unwrap_or_default())).await,
            };
            if hosts.is_empty() {
                found.notes.push(format!("The address of {} is unknown, or does not resolve.", node.id));
            }
            if let Some(listeners) = node.report.as_ref().and_then(|report| report.listeners.as_ref()) {
                found.add(&node.id, listeners, |listener| reachable(listener, &hosts)).await;
            } else if let Some(usual) = reported.first() {
                // A node that is down must fail the probe, so it is tried at the ports of another.
                found.add(&node.id, usual, |listener| on_host(listener, &hosts)).await;
            }
        }
        // If only some nodes refuse unknown torrents, that is a fault.
        if !template.health_check && reported.iter().all(|listeners| listeners.only_known_torrents) {
            found.spec = Spec { allow_stale: template.allow_stale, ..found.spec.into_health_check() };
            found.notes.push("The tracker is private or has an allow list, so peer lists are not checked.".into());
        }
        Ok(found)
    }

    /// Adds a target for each listener, at the address that `locate` returns for it.
    async fn add(&mut self, node: &str, listeners: &Listeners, locate: impl Fn(SocketAddr) -> Option<SocketAddr>) {
        let family = self.spec.family;
        for (scheme, bound) in [("udp", &listeners.udp), ("http", &listeners.http)] {
            for &listener in bound.iter().filter(|addr| family.is_none_or(|it| it == Family::of(addr.ip()))) {
                match url(scheme, locate(listener), listeners).await {
                    // Several nodes may listen on one floating or anycast address.
                    Ok(url) if self.spec.targets.contains(&url) => {}
                    Ok(url) => self.spec.targets.push(url),
                    Err(skip) => self.notes.push(format!("Skipped {scheme}://{listener} of {node}: {skip}.")),
                }
            }
        }
    }
}

/// Why a listener is not probed.
#[derive(Debug, thiserror::Error)]
enum Skip {
    #[error("its public address is unknown")]
    NoAddress,
    #[error("this host knows no route to it")]
    NoRoute,
    #[error("this host is in announce.trusted_proxies, so its requests would have to name a client")]
    TrustedProxy,
}

async fn url(scheme: &str, addr: Option<SocketAddr>, listeners: &Listeners) -> Result<TrackerUrl, Skip> {
    let addr = addr.ok_or(Skip::NoAddress)?;
    let source = socket_to(addr).and_then(|socket| socket.local_addr()).map_err(|_| Skip::NoRoute)?;
    if scheme == "http" && listeners.trusted_proxies.iter().any(|network| network.contains(&source.ip())) {
        return Err(Skip::TrustedProxy);
    }
    format!("{scheme}://{addr}").parse().map_err(|_| Skip::NoRoute)
}

/// Returns the address at which this host reaches a listener of the node that has the addresses `hosts`.
fn reachable(listener: SocketAddr, hosts: &[IpAddr]) -> Option<SocketAddr> {
    match listener.ip() {
        ip if ip.is_unspecified() => on_host(listener, hosts),
        ip if ip.is_loopback() && !hosts.iter().any(IpAddr::is_loopback) => None,
        _ => Some(listener),
    }
}

/// Returns the listener's port at the first of `hosts` that has its address family.
fn on_host(listener: SocketAddr, hosts: &[IpAddr]) -> Option<SocketAddr> {
    let ip = hosts.iter().find(|ip| ip.is_ipv4() == listener.is_ipv4())?;
    Some(SocketAddr::new(*ip, listener.port()))
}

async fn resolve(host_and_port: &str) -> Vec<IpAddr> {
    match timeout(RESOLVE_TIMEOUT, lookup_host(host_and_port)).await {
        Ok(Ok(addrs)) => addrs.map(|addr| addr.ip()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_uses_the_advertised_address_and_remote_loopback_is_skipped() {
        let at = |listener: &str| reachable(listener.parse().unwrap(), &[[10, 0, 0, 1].into()]);
        assert_eq!(at("0.0.0.0:1"), Some(([10, 0, 0, 1], 1).into()));
        assert_eq!(at("192.0.2.1:2"), Some(([192, 0, 2, 1], 2).into()));
        assert_eq!(at("[::]:3"), None);
        assert_eq!(at("127.0.0.1:4"), None);
    }
}
