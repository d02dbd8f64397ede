//! The interface to a site adapter, and the client rules of sites.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Method, StatusCode};
use ipnet::IpNet;
use parking_lot::Mutex;

use super::{Private, PrivateAnnounce};
use crate::access::{RawAnnounce, Refusal};
use crate::tables::directory::{PasskeyDigest, passkey_digest};

/// Ports of other services and file-sharing networks, which UNIT3D rejects along with all below 1024.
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
    /// Updates that were skipped because the user or torrent is not in the database.
    pub orphaned: AtomicU64,
    /// Updates that the database refused.
    pub rejected: AtomicU64,
    /// Failed database operations.
    pub errors: AtomicU64,
}

impl Private {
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

    pub(super) fn check_client(&self, request: &PrivateAnnounce<'_>, peer_id: &[u8; 20]) -> Result<(), Refusal> {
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
        if port < 1024 || BANNED_PORTS.contains(&port) { Err(Refusal::BannedPort) } else { Ok(()) }
    }
}

fn is_banned_agent(agent: &[u8]) -> bool {
    let agent = String::from_utf8_lossy(agent).to_ascii_lowercase();
    agent.is_empty() || BANNED_AGENTS.iter().any(|part| agent.contains(part))
}
