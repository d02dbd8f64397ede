//! Reachability checks of the announce listeners.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tidings_config::Settings;
use tidings_protocol::client::{HttpClient, RetryPolicy, UdpClient};
use tidings_protocol::udp::{self, Response, TransactionId};
use tidings_telemetry::trace::Transport;
use tidings_tracker::frontend::http::ProxyRules;
use tidings_tracker::net::families;
use tokio::time::timeout;

use super::report::{Check, Report};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a request to the node at one of its addresses.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub transport: Transport,
    pub addr: SocketAddr,
    /// Whether the address is `announce.external_ipv4` or `external_ipv6` rather than a listen address.
    pub external: bool,
    pub error: Option<String>,
}

/// Probes every address that clients may use.
pub(crate) async fn gather(settings: &Settings, proxies: &ProxyRules) -> Vec<Attempt> {
    let announce = &settings.announce;
    let mut attempts = Vec::new();
    for (transport, listeners) in [(Transport::Udp, &announce.udp_listen), (Transport::Http, &announce.http_listen)] {
        for listener in listeners {
            let external: Option<IpAddr> = if listener.is_ipv4() {
                announce.external_ipv4.map(Into::into)
            } else {
                announce.external_ipv6.map(Into::into)
            };
            let external = external.map(|ip| (SocketAddr::new(ip, listener.port()), true));
            let local = families::connect_addr(*listener).map(|addr| (addr, false));
            attempts.extend(local.into_iter().chain(external).map(|(addr, external)| (transport, addr, external)));
        }
    }
    join_all(attempts.into_iter().map(|(transport, addr, external)| async move {
        let work = async {
            match transport {
                Transport::Udp => probe_udp(addr).await,
                Transport::Http | Transport::WebSocket => probe_http(addr, proxies).await,
            }
        };
        let done = timeout(PROBE_TIMEOUT, work).await;
        let error = done.unwrap_or_else(|_| Err(format!("timed out after {PROBE_TIMEOUT:?}"))).err();
        Attempt { transport, addr, external, error }
    }))
    .await
}

async fn probe_udp(addr: SocketAddr) -> Result<(), String> {
    let resend = RetryPolicy { after: PROBE_TIMEOUT / 4, times: 2 };
    let mut client =
        UdpClient::new(addr, TransactionId(rand::random()), resend).await.map_err(|error| error.to_string())?;
    match client.exchange(udp::encode_connect).await {
        Ok(Response::Connect { .. }) => Ok(()),
        Ok(_) => Err("unexpected response type".into()),
        Err(error) => Err(error.to_string()),
    }
}

async fn probe_http(addr: SocketAddr, proxies: &ProxyRules) -> Result<(), String> {
    let mut client = HttpClient::new(addr, &addr.to_string(), None);
    client.set_preface(proxies.preface(addr.ip()));
    client.get(b"/").await.map(|_| ()).map_err(|error| error.to_string())
}

pub(crate) fn check(attempts: &[Attempt], report: &mut Report) {
    for Attempt { transport, addr, external, error } in attempts {
        let Some(error) = error else { continue };
        let (scheme, protocol) = match transport {
            Transport::Udp => ("udp", "udp"),
            Transport::Http | Transport::WebSocket => ("http", "tcp"),
        };
        let port = addr.port();
        if *external {
            report.warning(
                Check::Ports,
                format!("external address {scheme}://{addr} is unreachable from this host: {error}"),
                "Clients may be unable to reach it too, unless the router merely lacks hairpin NAT.",
                format!("from another network: tidings probe --target {scheme}://{addr}"),
            );
        } else {
            report.error(
                Check::Ports,
                format!("the node is running, but {scheme}://{addr} is unreachable: {error}"),
                "Announces to this address fail.",
                format!(
                    "ss -lnp | grep {port}; nft list ruleset | grep {port}; \
                     to allow it: nft add rule inet filter input {protocol} dport {port} accept"
                ),
            );
        }
    }
}
