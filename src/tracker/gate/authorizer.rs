//! The seam for trackers that serve only known users.

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use futures_util::future::BoxFuture;
use hyper::{Request, StatusCode};
use tidings_common::clock::Uptime;
use tidings_protocol::{Announce, AnnounceReply, InfoHash, TrackerMessage};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::RequestTrace;

use super::Exchange;
use crate::access::{Admission, RawAnnounce, Refusal, ReplyKind};
use crate::router::Router;

/// Decides which clients may announce and scrape. A public tracker has none.
///
/// Its methods run on the serving thread that has received the request, and must not block.
pub trait Authorizer: Send + Sync {
    /// Authenticates an announce, charges it to its user through `admission`, and decides what it may do.
    fn authorize(
        self: Arc<Self>,
        request: &ClientAnnounce<'_>,
        admission: &Admission<'_>,
    ) -> Authorization<Box<dyn Permit>>;

    /// Authenticates and charges a scrape, and removes from `info_hashes` the torrents that the client may not see.
    fn authorize_scrape(
        &self,
        credential: Credential<'_>,
        ip: IpAddr,
        admission: &Admission<'_>,
        info_hashes: &mut Vec<InfoHash>,
    ) -> Authorization<()>;

    /// Reads a client certificate in DER, after the TLS handshake has verified it. Returns `None` if it is malformed.
    fn parse_certificate(&self, der: &[u8]) -> Option<ClientCertificate>;

    /// Returns how full the authorizer's queues are, from 0 to 1. Rate limits tighten as they fill.
    fn fill(&self) -> f32;

    /// Returns the API through which a site manages its users, if `path` belongs to it.
    fn site_api(&self, path: &str) -> Option<&dyn SiteApi>;
}

/// The right to serve one announce. It wraps the routing, so that it can record the announce or keep it from its swarm.
pub trait Permit: Send + Sync {
    /// Serves the announce. It is called once, and calls [`Exchange::route`] if the announce is to reach its swarm.
    fn serve<'a>(
        &'a mut self,
        announce: Announce,
        exchange: &'a mut Exchange,
        router: &'a Router,
    ) -> BoxFuture<'a, Result<Served, Refusal>>;

    /// Returns true if a step of [`serve`](Self::serve) has failed, which deserves a trace even if the client got a reply.
    fn has_failed(&self) -> bool;

    /// Adds spans for what [`serve`](Self::serve) has waited for beside the routing. `dispatched` is the uptime of its start.
    fn add_spans(&self, trace: &mut RequestTrace, dispatched: Uptime);
}

/// The routes that a site calls on the HTTP listeners. `client` is `None` if a proxy may be hiding the caller's address.
pub trait SiteApi: Sync {
    /// Returns true if a request comes from the site, which exempts it from rate limits.
    fn is_authentic(&self, client: Option<IpAddr>, path: &str) -> bool;

    /// Authenticates and handles an admitted request. Returns the status and the body.
    fn handle(&self, client: Option<IpAddr>, request: Request<Body>) -> BoxFuture<'_, (StatusCode, String)>;
}

/// An announce to authorize.
pub struct ClientAnnounce<'a> {
    pub announce: &'a Announce,
    pub raw: RawAnnounce<'a>,
    /// The client's address, before any translation.
    pub ip: IpAddr,
    pub credential: Credential<'a>,
    pub url: AnnounceUrl<'a>,
}

/// The URL to which a client has announced. A part that is unknown is empty.
#[derive(Clone, Copy)]
pub struct AnnounceUrl<'a> {
    pub host: &'a [u8],
    pub path: &'a [u8],
}

/// The answer of an [`Authorizer`] to a request.
pub struct Authorization<T> {
    /// Known if the credential was authentic.
    pub user: Option<u32>,
    pub verdict: Result<T, Refusal>,
}

/// The result of an admitted announce.
#[derive(Default)]
pub struct Served {
    /// `None` if the client gets an empty reply.
    pub reply: Option<AnnounceReply>,
    pub tracker_id: Option<String>,
    pub warning: Option<TrackerMessage>,
    /// Why the announce has had less effect than its success suggests.
    pub shortfall: Option<Reason>,
}

impl Served {
    pub(crate) fn reply_kind(&self) -> ReplyKind {
        match &self.reply {
            // The client has been kept out of the swarm.
            _ if self.warning.is_some() => ReplyKind::Stale,
            Some(reply) => ReplyKind::of(reply.source, reply.awaits_seeder),
            None => ReplyKind::Normal,
        }
    }
}

/// What a client presents to identify itself.
#[derive(Clone, Copy)]
pub enum Credential<'a> {
    None,
    /// A passkey or, if it contains a dot, a token.
    Secret(&'a [u8], Channel),
    Certificate(ClientCertificate),
}

/// How a request has travelled from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    Cleartext,
    Tls,
}

impl<'a> Credential<'a> {
    pub(crate) fn in_url(path: &'a [u8], query: &'a [u8], channel: Channel) -> Self {
        match tidings_protocol::private::credential(path, query) {
            Some(secret) => Self::Secret(secret, channel),
            None => Self::None,
        }
    }
}

/// The relevant fields of a verified client certificate.
#[derive(Clone, Copy, Debug)]
pub struct ClientCertificate {
    /// The common name; zero, which no user has, if that is not a number.
    pub user: u32,
    /// The serial number of the key ID in an organizational unit; zero, which precedes all revocations, without one.
    pub serial: u64,
}
