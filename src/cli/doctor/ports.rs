//! Whether clients reach the node where it listens.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::report::{Check, Report};
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::Transport;
use tidings_node::frontend::http::ProxyRules;
use tidings_node::net::families;
use tidings_protocol::client::{HttpClient, Resend, UdpClient};
use tidings_protocol::udp::{self, Response, TransactionId};

/// How long an answer may take.
const DEADLINE: Duration = Duration::from_secs(2);

/// The result of a request to the node at one of its addresses.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub transport: Transport,
    pub addr: SocketAddr,
    /// Whether this is `announce.external_ipv4` or `…_ipv6`, and not an address that the node listens at.
    pub external: bool,
    pub error: Option<String>,
}

/// Tries all addresses that clients may use.
pub async fn gather(settings: &Settings, proxies: &ProxyRules) -> Vec<Attempt> {
    let announce = &settings.announce;
    let mut attempts = Vec::new();
    for (transport, listeners) in [(Transport::Udp, &announce.udp), (Transport::Http, &announce.http)] {
        for listener in listeners {
            let external: Option<IpAddr> = if listener.is_ipv4() {
                announce.external_ipv4.map(Into::into)
            } else {
                announce.external_ipv6.map(Into::into)
            };
            let external = external.map(|ip| (SocketAddr::new(ip, listener.port()), true));
            let own = families::reached(*listener).map(|addr| (addr, false));
            attempts.extend(own.into_iter().chain(external).map(|(addr, external)| (transport, addr, external)));
        }
    }
    join_all(attempts.into_iter().map(|(transport, addr, external)| async move {
        let work = async {
            match transport {
                Transport::Udp => ask_udp(addr).await,
                Transport::Http => ask_http(addr, proxies).await,
            }
        };
        let done = timeout(DEADLINE, work).await;
        let error = done.unwrap_or_else(|_| Err(format!("no answer within {} s", DEADLINE.as_secs()))).err();
        Attempt { transport, addr, external, error }
    }))
    .await
}

async fn ask_udp(addr: SocketAddr) -> Result<(), String> {
    let resend = Resend { after: DEADLINE / 4, times: 2 };
    let mut client =
        UdpClient::new(addr, TransactionId(rand::random()), resend).await.map_err(|error| error.to_string())?;
    match client.exchange(udp::encode_connect).await {
        Ok(Response::Connect { .. }) => Ok(()),
        Ok(_) => Err("the answer is not that of a tracker".into()),
        Err(error) => Err(error.to_string()),
    }
}

async fn ask_http(addr: SocketAddr, proxies: &ProxyRules) -> Result<(), String> {
    let mut client = HttpClient::new(addr, &addr.to_string(), None);
    client.begin_with(proxies.preface(addr.ip()));
    client.get(b"/").await.map(|_| ()).map_err(|error| error.to_string())
}

pub fn check(attempts: &[Attempt], report: &mut Report) {
    for Attempt { transport, addr, external, error } in attempts {
        let Some(error) = error else { continue };
        let (scheme, protocol) = match transport {
            Transport::Udp => ("udp", "udp"),
            Transport::Http => ("http", "tcp"),
        };
        let port = addr.port();
        if *external {
            report.warning(
                Check::Ports,
                format!("{scheme}://{addr}, the external address of the settings, does not answer from here: {error}"),
                "Clients elsewhere may not reach it either; some routers do not let their own network try.",
                format!("from another network: tidings probe --target {scheme}://{addr}"),
            );
        } else {
            report.error(
                Check::Ports,
                format!("the node runs, but {scheme}://{addr} does not answer: {error}"),
                "Clients get no answer there.",
                format!("ss -lnp | grep {port}; nft list ruleset | grep {port}; allow it: nft add rule inet filter input {protocol} dport {port} accept"),
            );
        }
    }
}
