//! The access rules, as they apply to one request.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::Guard;
use tidings_common::clock::Uptime;
use tidings_common::faults;
use tidings_protocol::{Announce, Event, InfoHash, health_check, is_private, query, udp};
use tidings_telemetry::trace::Caller;

use super::rate_limits::{Cost, Payer};
use super::shared_address::Arrival;
use super::{Access, AccessLists, Refusal};

/// An announce in wire form, so that rarely needed fields are parsed only when a rule uses them.
#[derive(Clone, Copy)]
pub enum RawAnnounce<'a> {
    Udp { datagram: &'a [u8] },
    Http { query: &'a [u8], user_agent: Option<&'a [u8]> },
    WebSocket { peer_id: &'a [u8; 20], user_agent: Option<&'a [u8]> },
}

/// A snapshot of the access rules, for requests that were received together.
///
/// Creating one costs a single `ArcSwap` load. It holds the guard, so do not keep it across an `.await`.
pub struct Admission<'a> {
    access: &'a Access,
    lists: Guard<Arc<AccessLists>>,
    uptime: Uptime,
}

impl<'a> Admission<'a> {
    /// Loads the current rules for requests received at `uptime`.
    #[inline]
    pub fn new(access: &'a Access, uptime: Uptime) -> Self {
        Self { access, lists: access.lists(), uptime }
    }

    #[inline]
    pub fn lists(&self) -> &AccessLists {
        &self.lists
    }

    /// Applies the rules for torrents and client software to an announce from the canonical address `ip`.
    #[inline(always)]
    pub fn check_announce(
        &self,
        ip: IpAddr,
        info_hash: &InfoHash,
        event: Event,
        raw: RawAnnounce<'_>,
    ) -> Result<(), Refusal> {
        let is_allowed = self.access.rates.allow_torrent(info_hash, event == Event::Stopped, self.uptime);
        // Otherwise anyone could fail the health checks by flooding their swarms.
        if !is_allowed && !self.lists.rules.exempt.contains(ip) && !health_check::is_reserved(info_hash) {
            return Err(Refusal::TorrentRateLimit);
        }
        // A stop gets no peers, and its client would not repeat it.
        if event != Event::Stopped {
            self.check_loaded(&[*info_hash])?;
        }
        self.check_lists(info_hash, raw)
    }

    /// Notes the source of an admitted announce, in case that address stands for many clients. `has_header` tells
    /// whether the request has the header of a proxy that is not trusted.
    #[inline(always)]
    pub(crate) fn note_source(&self, caller: Caller, has_header: bool, announce: &Announce, raw: RawAnnounce<'_>) {
        let addresses = &self.access.shared_addresses;
        if addresses.wants(caller, self.uptime)
            && (has_header || !self.access.local.names(caller.ip))
            && !health_check::is_probe(&announce.info_hash)
            && let Some(peer_id) = raw.peer_id()
        {
            let arrival = Arrival { caller, host: self.access.host(caller.ip), has_header };
            addresses.note(arrival, announce, peer_id, self.uptime);
        }
    }

    /// Notes a request that was refused for the header of a proxy. Anybody can forge those from a public address.
    pub(crate) fn note_untrusted_header(&self, caller: Caller) {
        if is_private(caller.ip) {
            let arrival = Arrival { caller, host: self.access.host(caller.ip), has_header: true };
            self.access.shared_addresses.note_refused(arrival, self.uptime);
        }
    }

    /// Asks the client to retry if the lists that decide about these torrents have not arrived yet.
    #[inline(always)]
    pub(crate) fn check_loaded(&self, info_hashes: &[InfoHash]) -> Result<(), Refusal> {
        let is_undecided = self.lists.refuses_clients() && !info_hashes.iter().all(health_check::is_reserved);
        if is_undecided { Err(Refusal::Loading) } else { Ok(()) }
    }

    /// Applies the lists of torrents and client software, which costs the client nothing.
    #[inline(always)]
    pub fn check_lists(&self, info_hash: &InfoHash, raw: RawAnnounce<'_>) -> Result<(), Refusal> {
        let is_blocked_client = !self.lists.replicated.permits_peer_id(|| raw.peer_id())
            || raw.user_agent().is_some_and(|agent| !self.lists.replicated.permits_user_agent(agent));
        if is_blocked_client {
            return Err(Refusal::BlockedClient);
        }
        if !self.lists.permits(info_hash) {
            return Err(if self.lists.denies(info_hash) { Refusal::DeniedTorrent } else { Refusal::UnlistedTorrent });
        }
        Ok(())
    }

    /// Charges a request from the canonical address `ip`. Exempt clients pay nothing.
    ///
    /// # Errors
    /// If the address is blocked, or a rate limit is exceeded.
    #[inline]
    pub fn charge(&self, ip: IpAddr, payer: Payer, cost: Cost) -> Result<(), Refusal> {
        let Access { rates, emergency, .. } = self.access;
        if !self.lists.blocklist_is_empty() && self.lists.blocks(ip) {
            return Err(Refusal::BlockedNetwork);
        }
        if self.lists.rules.exempt.contains(ip) {
            return Ok(());
        }
        if !faults::FREE_REQUESTS.is_on() {
            let divisor = emergency.rate_limit_divisor(self.uptime);
            rates.charge(self.access.host(ip), payer, cost, self.uptime, divisor)?;
        }
        if cost == Cost::Other { Ok(()) } else { self.check_emergency() }
    }

    /// Charges a request to the node-wide limit of emergency mode.
    #[inline]
    pub(crate) fn check_emergency(&self) -> Result<(), Refusal> {
        let emergency = &self.access.emergency;
        if emergency.is_on(self.uptime) && !emergency.admits(self.uptime) {
            // Otherwise the largest senders would get most of the limit.
            self.access.report_fill(1.0, self.uptime);
            return Err(Refusal::EmergencyRateLimit);
        }
        Ok(())
    }
}

impl RawAnnounce<'_> {
    /// Parses the peer id; `None` if it is missing or malformed.
    #[inline]
    pub(crate) fn peer_id(&self) -> Option<[u8; 20]> {
        match *self {
            Self::Udp { datagram } => udp::announced_peer_id(datagram),
            Self::Http { query, .. } => query::peer_id(query),
            Self::WebSocket { peer_id, .. } => Some(*peer_id),
        }
    }

    /// Returns the `User-Agent` of an HTTP request, if it has one.
    pub const fn user_agent(&self) -> Option<&[u8]> {
        match *self {
            Self::Udp { .. } => None,
            Self::Http { user_agent, .. } | Self::WebSocket { user_agent, .. } => user_agent,
        }
    }
}
