//! The admission pipeline, shared by all transports.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use tidings_protocol::{Event, InfoHash, health_check, query, udp};
use tidings_telemetry::outcome::Reason;

use super::rate_limits::RequestKind;
use super::{Access, AccessLists};

/// A parsed request, reduced to the fields that access control needs.
#[derive(Clone, Copy)]
pub struct ClientRequest<'a> {
    /// Canonical address of the client, after resolving trusted proxies.
    pub ip: IpAddr,
    pub operation: Operation<'a>,
}

#[derive(Clone, Copy)]
pub enum Operation<'a> {
    /// A datagram whose source address may be spoofed: a BEP 15 connect, or a request with an invalid connection id.
    /// Also the opening of a WebSocket.
    Connect,
    TlsHandshake,
    /// Denied torrents do not fail a scrape. They are filtered from its reply with [`AccessLists::permits`].
    Scrape,
    Announce {
        info_hash: &'a InfoHash,
        event: Event,
        raw: RawAnnounce<'a>,
    },
}

/// An announce in wire form, so that rarely needed fields are parsed only when a rule uses them.
#[derive(Clone, Copy)]
pub enum RawAnnounce<'a> {
    Udp { datagram: &'a [u8] },
    Http { query: &'a [u8], user_agent: Option<&'a [u8]> },
    WebSocket { peer_id: &'a [u8; 20], user_agent: Option<&'a [u8]> },
}

/// The identity of a client whose request passed [`Admission::check`], which is its only public constructor.
#[derive(Clone, Copy)]
pub struct Admitted {
    ip: IpAddr,
}

/// Reason for rejecting a request. The variants are in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum Rejection {
    BlockedNetwork,
    ClientRateLimit,
    /// The node-wide request rate limit of emergency mode is exceeded.
    EmergencyRateLimit,
    TorrentRateLimit,
    /// The peer id or user agent has a blocked prefix.
    BlockedClient,
    /// The info hash is on the deny list, or missing from the allow list.
    DeniedTorrent,
}

/// A snapshot of the access rules, for requests that were received together.
///
/// Creating one costs a single `ArcSwap` load. It holds the guard, so do not keep it across an `.await`.
pub struct Admission<'a> {
    access: &'a Access,
    lists: Guard<Arc<AccessLists>>,
    uptime: Duration,
}

impl<'a> Admission<'a> {
    /// Loads the current rules for requests received at `uptime`.
    #[inline]
    pub fn new(access: &'a Access, uptime: Duration) -> Self {
        Self { access, lists: access.lists(), uptime }
    }

    #[inline]
    pub fn lists(&self) -> &AccessLists {
        &self.lists
    }

    /// Applies all access rules to a request and charges it to the rate limits.
    ///
    /// Exempt clients skip the network blocklist and the rate limits, but not the client and torrent lists.
    ///
    /// # Errors
    /// Returns the first rule that rejects the request.
    // Callers pass a constant operation, so inlining leaves only the checks that apply to it.
    #[inline(always)]
    pub fn check(&self, request: &ClientRequest<'_>) -> Result<Admitted, Rejection> {
        self.check_for(request, None)
    }

    /// Like [`Self::check`], but charges `user` instead of the address, which other users may share.
    #[inline(always)]
    pub(crate) fn check_for(&self, request: &ClientRequest<'_>, user: Option<u32>) -> Result<Admitted, Rejection> {
        let ClientRequest { ip, operation } = *request;
        self.check_client(ip, user, operation.kind())?;
        if let Operation::Announce { info_hash, event, raw } = operation {
            let is_allowed = self.access.rates.allow_torrent(info_hash, event == Event::Stopped, self.uptime);
            // Otherwise anyone could fail the health checks by flooding their swarms.
            if !is_allowed && !self.access.exempt.contains(ip) && !health_check::is_reserved(info_hash) {
                return Err(Rejection::TorrentRateLimit);
            }
            if !self.lists.permits_peer_id(|| raw.peer_id())
                || raw.user_agent().is_some_and(|agent| !self.lists.permits_user_agent(agent))
            {
                return Err(Rejection::BlockedClient);
            }
            if !self.lists.permits(info_hash) {
                return Err(Rejection::DeniedTorrent);
            }
        }
        Ok(Admitted { ip })
    }

    /// Applies only the rules for the address, so that a request that fails anyway costs its torrent nothing.
    pub(crate) fn check_address(&self, request: &ClientRequest<'_>) -> Result<(), Rejection> {
        self.check_client(request.ip, None, request.operation.kind())
    }

    #[inline]
    fn check_client(&self, ip: IpAddr, user: Option<u32>, kind: RequestKind) -> Result<(), Rejection> {
        let Access { exempt, rates, emergency, .. } = self.access;
        let in_emergency = emergency.is_on(self.uptime);
        let unrestricted = self.lists.blocklist_is_empty() && rates.is_unlimited(kind) && !in_emergency;
        if unrestricted || exempt.contains(ip) {
            return Ok(());
        }
        if self.lists.blocks(ip) {
            return Err(Rejection::BlockedNetwork);
        }
        let divisor = emergency.rate_limit_divisor(self.uptime);
        let is_allowed = match user {
            Some(user) => rates.allow_user(kind, user, self.uptime, divisor),
            None => rates.allow(kind, ip, self.uptime, divisor),
        };
        if !is_allowed {
            return Err(Rejection::ClientRateLimit);
        }
        if in_emergency && !emergency.admits(self.uptime) {
            return Err(Rejection::EmergencyRateLimit);
        }
        Ok(())
    }
}

impl Operation<'_> {
    const fn kind(&self) -> RequestKind {
        match self {
            Self::Connect => RequestKind::Connect,
            Self::TlsHandshake => RequestKind::Handshake,
            Self::Scrape => RequestKind::Scrape,
            Self::Announce { event: Event::Stopped, .. } => RequestKind::Stop,
            Self::Announce { .. } => RequestKind::Announce,
        }
    }
}

impl RawAnnounce<'_> {
    /// Parses the peer id; `None` if it is missing or malformed.
    #[inline]
    pub fn peer_id(&self) -> Option<[u8; 20]> {
        match *self {
            Self::Udp { datagram } => udp::announced_peer_id(datagram),
            Self::Http { query, .. } => query::peer_id(query),
            Self::WebSocket { peer_id, .. } => Some(*peer_id),
        }
    }

    /// Returns the `User-Agent` of an HTTP request, if it has one.
    pub(crate) const fn user_agent(&self) -> Option<&[u8]> {
        match *self {
            Self::Udp { .. } => None,
            Self::Http { user_agent, .. } | Self::WebSocket { user_agent, .. } => user_agent,
        }
    }
}

impl Admitted {
    pub const fn ip(self) -> IpAddr {
        self.ip
    }
}

impl Rejection {
    /// The failure reason for the client. At most 90 bytes, so that a BEP 15 error is no longer than the announce.
    pub const fn message(self) -> &'static str {
        match self {
            Self::BlockedNetwork => "this tracker does not serve your network",
            Self::ClientRateLimit => "too many requests from your address",
            Self::EmergencyRateLimit => "the tracker is overloaded, try again later",
            Self::TorrentRateLimit => "too many announces for this torrent, try again later",
            Self::BlockedClient => "this tracker does not serve your BitTorrent client",
            Self::DeniedTorrent => "this tracker does not serve this torrent",
        }
    }

    /// Returns the reason with which the request is counted.
    pub const fn reason(self) -> Reason {
        match self {
            Self::BlockedNetwork => Reason::BlockedNetwork,
            Self::ClientRateLimit => Reason::ClientRateLimit,
            Self::EmergencyRateLimit => Reason::EmergencyRateLimit,
            Self::TorrentRateLimit => Reason::TorrentRateLimit,
            Self::BlockedClient => Reason::BlockedClient,
            Self::DeniedTorrent => Reason::DeniedTorrent,
        }
    }

    /// Whether the rule protects against floods. Such rejections must stay cheap: they get no UDP reply.
    pub(crate) const fn is_flood_control(self) -> bool {
        match self {
            Self::BlockedNetwork | Self::ClientRateLimit | Self::EmergencyRateLimit | Self::TorrentRateLimit => true,
            Self::BlockedClient | Self::DeniedTorrent => false,
        }
    }
}
