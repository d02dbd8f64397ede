//! The interface to a site adapter (UNIT3D), its routes below `/announce/`, and the client rules of sites.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Method, Request, StatusCode};
use ipnet::IpNet;
use parking_lot::Mutex;
use tidings_accounting::LedgerTime;
use tidings_tracker::access::{RawAnnounce, Refusal};
use tidings_tracker::gate::{ClientAnnounce, SiteApi};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Private;
use crate::directory::{PasskeyDigest, Progress, passkey_digest};

/// Time for the writer to publish its progress, or for another node to take over from it.
const WRITE_GRACE: Duration = Duration::from_secs(30);
/// Ports of other services and file-sharing networks, which UNIT3D rejects along with 1 to 1023.
const BANNED_PORTS: [u16; 8] = [1214, 3389, 4662, 6346, 6347, 6699, 8080, 8081];
/// Parts of a `User-Agent` that UNIT3D rejects.
const BANNED_AGENTS: [&str; 10] =
    ["applewebkit", "bot", "browser", "chrome", "links", "lynx", "mozilla", "opera", "safari", "unknown"];

/// A site adapter, whose API is served below `/announce/KEY/` on the HTTP listeners.
pub struct Site {
    /// The digest of the key.
    pub key: PasskeyDigest,
    /// The networks from which the API may be called.
    pub networks: Vec<IpNet>,
    /// Handles an authenticated request, and returns the status and a JSON body.
    pub api: Box<dyn Fn(SiteRequest) -> BoxFuture<'static, (StatusCode, String)> + Send + Sync>,
    pub metrics: Arc<SiteMetrics>,
    /// Set while this node refuses to apply what it reads from the site's database.
    pub held_reread: Mutex<Option<HeldReread>>,
    /// Why this node can neither write credit nor stand by for that.
    pub write_failure: watch::Receiver<Option<String>>,
}

/// What keeps credit from the site's database, or would if the writer failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreditFault {
    /// Nothing is written until an operator has reconciled the database.
    Held { cause: String },
    /// No node is writing, or the writer is far behind. Only a node that has tried knows the cause.
    Delayed { cause: Option<String> },
    /// Another node is writing, but this one could not take over.
    NoStandby { cause: String },
}

/// A reading of the site's database that lacks so much that the database is probably being restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldReread {
    /// `users`, `torrents` or `groups`.
    pub table: &'static str,
    /// Number of rows that it would remove.
    pub missing: usize,
    /// Number of rows that the tracker has.
    pub rows: usize,
}

/// Why a call to the site API is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SiteDenial {
    #[error("your address is not in unit3d.api_networks, or your proxy is not in announce.trusted_proxies")]
    Network,
    #[error("wrong key, or no [unit3d] settings on this node")]
    Key,
    #[error("this node is revoked, so changes would not reach the others")]
    Excluded,
}

/// A request to a site adapter.
pub struct SiteRequest {
    pub method: Method,
    /// The path after the key, without a leading slash.
    pub path: String,
    pub body: Bytes,
}

/// The counters of a site adapter.
#[derive(Debug, Default)]
pub struct SiteMetrics {
    /// Whether this node's last attempt to write credit succeeded.
    pub is_writer: AtomicBool,
    /// Committed account updates.
    pub written: AtomicU64,
    /// Updates that were skipped because the user is not in the database.
    pub orphaned: AtomicU64,
    /// Updates that the database refused.
    pub rejected: AtomicU64,
    /// Failed database operations.
    pub errors: AtomicU64,
}

impl Private {
    /// Returns what is wrong with the writes to a site's database. The adapter need not run on this node.
    pub fn credit_fault(&self) -> Option<CreditFault> {
        let failure = self.site.get().and_then(|site| site.write_failure.borrow().clone());
        let has_waited = self.directory.has_site() && self.clock.uptime().since_start() > WRITE_GRACE;
        let Some(progress) = self.directory.progress() else {
            return (has_waited || failure.is_some()).then_some(CreditFault::Delayed { cause: failure });
        };
        if let Some(cause) = progress.hold {
            return Some(CreditFault::Held { cause });
        }
        let is_overdue = self.wall_time().since(progress.written_at) > progress.flush_interval + WRITE_GRACE;
        if (has_waited && is_overdue) || (progress.writer == self.me && failure.is_some()) {
            return Some(CreditFault::Delayed { cause: failure });
        }
        failure.map(|cause| CreditFault::NoStandby { cause })
    }

    /// Returns an upper bound for the age of the oldest announce that the site's database lacks; zero if it has all.
    /// Before the first write, that is the time since this node has started.
    pub fn unwritten_age(&self) -> Duration {
        let Progress { written_through, written_at, .. } = self.directory.progress().unwrap_or_default();
        if self.accounting.latest() <= written_through {
            Duration::ZERO
        } else if written_at == LedgerTime::ZERO {
            self.clock.uptime().since_start()
        } else {
            self.wall_time().since(written_at)
        }
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> &str {
        &self.me
    }

    /// Returns the site adapter if the caller may use it. `ip` is `None` if the caller's address is in doubt.
    pub(crate) fn authenticate_site(&self, key: &[u8], ip: Option<IpAddr>) -> Result<&Site, SiteDenial> {
        let site = self.site.get().ok_or(SiteDenial::Key)?;
        // First, so that an outsider cannot even test a key.
        if !ip.is_some_and(|ip| site.networks.iter().any(|network| network.contains(&ip))) {
            return Err(SiteDenial::Network);
        }
        if site.key != passkey_digest(key) {
            return Err(SiteDenial::Key);
        }
        if self.is_excluded.load(Relaxed) { Err(SiteDenial::Excluded) } else { Ok(site) }
    }

    pub(crate) fn check_client(&self, request: &ClientAnnounce<'_>, peer_id: &[u8; 20]) -> Result<(), Refusal> {
        let has_banned_agent = match request.raw {
            RawAnnounce::Http { user_agent, .. } | RawAnnounce::WebSocket { user_agent, .. } => {
                is_banned_agent(user_agent.unwrap_or_default())
            }
            RawAnnounce::Udp { .. } => false,
        };
        let prefixes = self.directory.banned_clients.snapshot();
        if has_banned_agent || prefixes.index().iter().any(|(prefix, ())| peer_id.starts_with(prefix)) {
            return Err(Refusal::BannedClient);
        }
        let port = request.announce.peer.port();
        // Port 0 is never given to other peers.
        if (1..1024).contains(&port) || BANNED_PORTS.contains(&port) { Err(Refusal::BannedPort) } else { Ok(()) }
    }
}

fn is_banned_agent(agent: &[u8]) -> bool {
    let agent = String::from_utf8_lossy(agent).to_ascii_lowercase();
    agent.is_empty() || BANNED_AGENTS.iter().any(|part| agent.contains(part))
}

const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Splits `/announce/KEY/PATH`.
pub(crate) fn split_api_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("/announce/")?.split_once('/').filter(|(key, rest)| !key.is_empty() && !rest.is_empty())
}

impl SiteApi for Private {
    fn is_authentic(&self, client: Option<IpAddr>, path: &str) -> bool {
        split_api_path(path).is_some_and(|(key, _)| self.authenticate_site(key.as_bytes(), client).is_ok())
    }

    fn handle(&self, client: Option<IpAddr>, request: Request<Body>) -> BoxFuture<'_, (StatusCode, String)> {
        Box::pin(handle(self, client, request))
    }
}

/// Handles a request whose path [`split_api_path`] accepts. Returns the status and the body.
async fn handle(private: &Private, client: Option<IpAddr>, request: Request<Body>) -> (StatusCode, String) {
    let (parts, body) = request.into_parts();
    let (key, path) = split_api_path(parts.uri.path()).unwrap_or_default();
    if (key, path) == ("health", "ping") {
        return (StatusCode::OK, "PONG".into());
    }
    let site = match private.authenticate_site(key.as_bytes(), client) {
        Ok(site) => site,
        Err(denial) => {
            let status = match denial {
                SiteDenial::Network => StatusCode::FORBIDDEN,
                SiteDenial::Key => StatusCode::NOT_FOUND,
                SiteDenial::Excluded => StatusCode::SERVICE_UNAVAILABLE,
            };
            return (status, format!(r#"{{"error":"{denial}"}}"#));
        }
    };
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await else {
        return (StatusCode::BAD_REQUEST, r#"{"error":"the body is incomplete or too large"}"#.into());
    };
    (site.api)(SiteRequest { method: parts.method.clone(), path: path.trim_end_matches('/').into(), body }).await
}
