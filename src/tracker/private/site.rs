//! The interface to a site adapter, and the client rules of sites.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Method, StatusCode};
use tidings_protocol::InfoHash;

use super::{Denial, Private, PrivateAnnounce};
use crate::tables::directory::{PasskeyDigest, passkey_digest};

/// Maximum number of unregistered torrents that wait for the site. Further ones are reported at their next announce.
const MAX_UNREGISTERED: usize = 1024;
/// Ports of other services and file-sharing networks, which UNIT3D rejects along with all below 1024.
const BANNED_PORTS: [u16; 8] = [1214, 3389, 4662, 6346, 6347, 6699, 8080, 8081];
/// Parts of a `User-Agent` that UNIT3D rejects.
const BANNED_AGENTS: [&str; 10] =
    ["applewebkit", "bot", "browser", "chrome", "links", "lynx", "mozilla", "opera", "safari", "unknown"];

/// A site adapter, whose API is served below `/announce/KEY/` on the HTTP listeners.
pub struct Site {
    /// The digest of the key.
    pub key: PasskeyDigest,
    /// Handles an authenticated request, and returns the status and a JSON body.
    pub api: Box<dyn Fn(SiteRequest) -> BoxFuture<'static, (StatusCode, String)> + Send + Sync>,
    pub metrics: Arc<SiteMetrics>,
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
    /// Returns the site adapter if `key` is its key. Wrong keys count as guesses.
    pub(crate) fn authenticate_site(&self, key: &[u8], ip: IpAddr) -> Option<&Site> {
        let (site, digest, now) = (self.site.get()?, passkey_digest(key), self.clock.now());
        if site.key != digest {
            self.wrong_guess(Denial::UnknownPasskey, digest, ip, now);
        }
        (site.key == digest && self.access.may_guess(ip, now.uptime)).then_some(site)
    }

    /// Takes the unregistered torrents that users have announced at this node since the last call.
    pub fn take_unregistered(&self) -> BTreeSet<(u32, InfoHash)> {
        std::mem::take(&mut self.unregistered.lock())
    }

    pub(super) fn note_unregistered(&self, user: u32, info_hash: InfoHash) {
        let mut unregistered = self.unregistered.lock();
        if self.site.get().is_some() && unregistered.len() < MAX_UNREGISTERED {
            unregistered.insert((user, info_hash));
        }
    }

    pub(super) fn check_client(&self, request: &PrivateAnnounce<'_>, peer_id: &[u8; 20]) -> Result<(), Denial> {
        let is_banned_agent = |agent: &[u8]| {
            let agent = String::from_utf8_lossy(agent).to_ascii_lowercase();
            agent.is_empty() || BANNED_AGENTS.iter().any(|part| agent.contains(part))
        };
        let prefixes = self.directory.banned_clients.snapshot();
        if request.agent.is_some_and(is_banned_agent) || prefixes.index().iter().any(|(it, ())| peer_id.starts_with(it))
        {
            return Err(Denial::BannedClient);
        }
        let port = request.announce.peer.port();
        if port < 1024 || BANNED_PORTS.contains(&port) { Err(Denial::BannedPort) } else { Ok(()) }
    }
}
