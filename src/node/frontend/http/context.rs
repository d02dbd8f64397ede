//! What all listeners of the frontend share, settings included.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::{HeaderName, HeaderValue, InvalidHeaderName};
use tokio::sync::mpsc;

use super::client_addr::ProxyRules;
use super::connections::Connections;
use super::metrics::HttpMetrics;
use super::tls::Tls;
use crate::access::Access;
use crate::frontend::external::External;
use crate::partition::Answers;
use crate::router::{self, FullScrapeError, Router};
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::Traces;
use tidings_protocol::Family;

/// A running full scrape: batches of swarms, in the order of their info hashes.
type Batches = mpsc::Receiver<router::Batch>;

/// Starts a full scrape of a family, if there is room for one.
pub type FullScrape = dyn Fn(Family) -> BoxFuture<'static, Result<Batches, FullScrapeError>> + Send + Sync;

/// How long a client may take from connecting to the end of its first request, with the TLS handshake.
const FIRST_REQUEST: Duration = Duration::from_secs(10);

/// The settings of the frontend.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Seconds that a client has to leave between announces.
    pub min_interval: u32,
    /// The most peers in a reply.
    pub max_peers: u16,
    /// The peers in a reply to a client that asks for no number.
    pub default_peers: u16,
    /// The most info hashes in a scrape.
    pub scrape_hashes: usize,
    /// The most connections open at a time, over all listeners.
    pub connections: usize,
    /// The most of them from one IPv4 address or from one IPv6 network of 64 bits, other than a trusted proxy's.
    pub connections_per_address: usize,
    /// How long a new connection may go without a complete request, if that is shorter than `idle`.
    pub first_request: Duration,
    /// How long a connection may go without a complete request.
    pub idle: Duration,
    /// The largest head of a request, in bytes.
    pub request_bytes: usize,
    /// Which proxies may name the client.
    pub proxies: ProxyRules,
    /// Addresses for peers that announce from near this host.
    pub external: External,
    /// The node and its region, for clients that ask which one answers.
    pub answered_by: [HeaderValue; 2],
}

impl HttpOptions {
    /// The options of these settings.
    ///
    /// # Errors
    /// When `announce.proxy_header` cannot be the name of a header.
    pub fn new(settings: &Settings) -> Result<Self, InvalidHeaderName> {
        let Settings { announce, limits, node, .. } = settings;
        // Names are made of letters, digits and marks, all of which a header may hold.
        let name = |name: &str| HeaderValue::from_str(name).unwrap_or_else(|_| HeaderValue::from_static("-"));
        Ok(Self {
            min_interval: announce.min_interval,
            max_peers: announce.max_peers,
            default_peers: announce.default_peers,
            scrape_hashes: limits.scrape_hashes,
            connections: limits.http_connections,
            connections_per_address: limits.http_connections_per_address,
            first_request: FIRST_REQUEST,
            idle: Duration::from_secs(limits.http_idle.into()),
            request_bytes: limits.http_request_bytes,
            proxies: ProxyRules {
                trusted: announce.trusted_proxies.clone(),
                header: HeaderName::from_bytes(announce.proxy_header.as_bytes())?,
                proxy_protocol: announce.proxy_protocol,
            },
            external: External { ipv4: announce.external_ipv4, ipv6: announce.external_ipv6 },
            answered_by: [name(&node.id), name(&node.region)],
        })
    }
}

/// The public statistics in both formats.
#[derive(Debug, Default)]
pub struct StatisticsPages {
    pub json: Bytes,
    pub html: Bytes,
}

/// Makes the public statistics.
pub type StatisticsSource = dyn Fn() -> BoxFuture<'static, Arc<StatisticsPages>> + Send + Sync;

/// What all listeners of the frontend share.
pub struct HttpContext {
    /// Settings that hold until a restart.
    pub options: HttpOptions,
    /// Answers announces and scrapes.
    pub router: Router,
    /// Who is served.
    pub access: Arc<Access>,
    /// With it, every listener takes TLS as well as plain connections.
    pub tls: Option<Arc<Tls>>,
    /// With it, a scrape without an info hash is answered with every swarm.
    pub full_scrape: Option<Box<FullScrape>>,
    /// With it, anyone may read `/stats` and `/stats.json`. Set by the node, as they cover more than the frontend.
    pub statistics: OnceLock<Box<StatisticsSource>>,
    /// The randomness for jitter: uniform over all of `u32`.
    pub random: fn() -> u32,
    /// Traces of announces.
    pub traces: Traces,
    /// Counts how announces are answered.
    pub answers: Arc<Answers>,
    /// The open connections.
    pub connections: Arc<Connections>,
    /// Counts of what happened.
    pub metrics: Arc<HttpMetrics>,
}
