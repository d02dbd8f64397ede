//! Authorization of announces and scrapes.

use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use siphasher::sip::SipHasher13;
use tidings_accounting::{AccountId, Client, Counters, Factors, Report, UploadRate};
use tidings_common::clock::Now;
use tidings_protocol::private::{MissingParameter, Transfer, UserClient};
use tidings_protocol::{Event, InfoHash, TrackerMessage};
use tidings_telemetry::outcome::Reason;
use tidings_tracker::access::{Admission, Cost, Payer, RawAnnounce, Refusal};
use tidings_tracker::gate::{
    AnnounceUrl, Authorization, Authorizer, ClientAnnounce, ClientCertificate, Credential, Permit, SiteApi,
};
use tidings_tracker::metadata::Index;

use crate::authenticate::Identity;
use crate::directory::{Grant, Torrent, TorrentStatus};
use crate::permit::{Effect, UserPermit};
use crate::slots::Downloader;
use crate::{Private, parse_certificate, site};

const MAX_AGENT_BYTES: usize = 64;
const FEATURED: Factors = Factors { upload: 200, download: 0 };

/// A request with an authentic credential, after it has been charged.
struct Charged {
    identity: Identity,
    /// The result of flood control. A `stopped` succeeds despite it.
    refusal: Option<Refusal>,
}

/// What to do for an authorized announce.
pub(crate) struct Decision {
    /// Whose peer it is.
    pub client: UserClient,
    pub effect: Effect,
    /// What to record, if anything.
    pub entry: Option<(AccountId, Report)>,
}

/// Tells apart the URLs under which one client announces.
fn fingerprint(url: AnnounceUrl<'_>) -> u16 {
    let mut hasher = SipHasher13::new();
    hasher.write(url.host);
    hasher.write(url.path);
    hasher.finish() as u16
}

fn parse_transfer<'a>(request: &ClientAnnounce<'a>) -> Result<Transfer<'a>, MissingParameter> {
    match request.raw {
        RawAnnounce::Udp { datagram } => Transfer::from_datagram(datagram),
        RawAnnounce::Http { query, .. } => Transfer::from_query(query),
        // Private mode has no WebSockets.
        RawAnnounce::WebSocket { .. } => Err(MissingParameter(TrackerMessage::BadPeerId)),
    }
}

fn describe_client(request: &ClientAnnounce<'_>, transfer: &Transfer<'_>, is_visible: bool) -> Client {
    let agent = request.raw.user_agent().unwrap_or_default();
    let printable = agent.iter().filter(|byte| matches!(byte, b' '..=b'~'));
    Client {
        peer_id: transfer.peer_id,
        addr: SocketAddr::new(request.announce.peer.ip(), request.announce.peer.port()),
        agent: printable.take(MAX_AGENT_BYTES).copied().map(char::from).collect(),
        is_visible,
    }
}

fn stream(transfer: &Transfer<'_>, torrent: &Torrent) -> u64 {
    Report::stream(&transfer.peer_id, &transfer.key) ^ u64::from(torrent.generation)
}

impl Authorizer for Private {
    fn authorize(
        self: Arc<Self>,
        request: &ClientAnnounce<'_>,
        admission: &Admission<'_>,
    ) -> Authorization<Box<dyn Permit>> {
        let ClientAnnounce { announce, raw, ip, credential, .. } = *request;
        let now = self.clock.now();
        let cost = Cost::of_announce(announce.event);
        let Charged { identity, mut refusal } = match self.charge(credential, ip, cost, admission, now) {
            Ok(charged) => charged,
            Err(refusal) => return Authorization { user: None, verdict: Err(refusal) },
        };
        // A request that fails anyway costs its torrent nothing.
        if refusal.is_none() && identity.restriction.is_none() {
            refusal = admission.check_announce(ip, &announce.info_hash, announce.event, raw).err();
        }
        let verdict = match self.decide(request, &identity, refusal, now) {
            Ok(decision) => Ok(Box::new(UserPermit { private: self, decision, recorded: None }) as Box<dyn Permit>),
            Err(refusal) => Err(refusal),
        };
        Authorization { user: identity.user, verdict }
    }

    fn authorize_scrape(
        &self,
        credential: Credential<'_>,
        ip: IpAddr,
        admission: &Admission<'_>,
        info_hashes: &mut Vec<InfoHash>,
    ) -> Authorization<()> {
        let cost = Cost::Scrape(info_hashes.len());
        let Charged { identity, refusal } = match self.charge(credential, ip, cost, admission, self.clock.now()) {
            Ok(charged) => charged,
            Err(refusal) => return Authorization { user: None, verdict: Err(refusal) },
        };
        if let Some(refusal) = refusal.or(identity.restriction) {
            return Authorization { user: identity.user, verdict: Err(refusal) };
        }
        let is_approved = |torrent: Torrent| torrent.status == TorrentStatus::Approved;
        info_hashes.retain(|hash| self.torrent_for(&identity, *hash).is_ok_and(is_approved));
        Authorization { user: identity.user, verdict: Ok(()) }
    }

    fn parse_certificate(&self, der: &[u8]) -> Option<ClientCertificate> {
        parse_certificate(der)
    }

    fn fill(&self) -> f32 {
        self.accounting.fill()
    }

    fn site_api(&self, path: &str) -> Option<&dyn SiteApi> {
        site::split_api_path(path).is_some().then_some(self)
    }
}

impl Private {
    /// Authenticates a request and charges it: to its user, or else to its host.
    fn charge(
        &self,
        credential: Credential<'_>,
        ip: IpAddr,
        cost: Cost,
        admission: &Admission<'_>,
        now: Now,
    ) -> Result<Charged, Refusal> {
        match self.authenticate(credential, now) {
            Ok(identity) => {
                let payer = match (identity.user, identity.restriction) {
                    (Some(user), None) => Payer::User(user),
                    (Some(user), Some(_)) => Payer::RestrictedUser(user),
                    (None, _) => Payer::Host,
                };
                Ok(Charged { identity, refusal: admission.charge(ip, payer, cost).err() })
            }
            Err(refusal) => {
                admission.charge(ip, Payer::Host, cost)?;
                Err(refusal)
            }
        }
    }

    pub(crate) fn decide(
        &self,
        request: &ClientAnnounce<'_>,
        identity: &Identity,
        refusal: Option<Refusal>,
        now: Now,
    ) -> Result<Decision, Refusal> {
        if request.announce.event == Event::Stopped {
            return self.decide_stop(request, identity, refusal, now);
        }
        if let Some(refusal) = refusal.or(identity.restriction) {
            return Err(refusal);
        }
        let transfer = parse_transfer(request)?;
        let info_hash = request.announce.info_hash;
        let torrent = self.torrent_for(identity, info_hash);
        let is_unregistered = matches!(torrent, Err(Refusal::UnknownTorrent | Refusal::DeletedTorrent));
        if is_unregistered
            && let Some(user) = identity.user
            && self.directory.has_site()
        {
            self.unregistered.note(user, info_hash);
        }
        let torrent = torrent?;
        if self.directory.has_site() {
            self.check_client(request, &transfer.peer_id)?;
        }
        let moderation = match torrent.status {
            TorrentStatus::Approved => None,
            TorrentStatus::Pending => Some(TrackerMessage::Pending),
            TorrentStatus::Rejected => Some(TrackerMessage::Rejected),
            TorrentStatus::Postponed => Some(TrackerMessage::Postponed),
            TorrentStatus::Unknown | TorrentStatus::Removed => return Err(Refusal::UnknownTorrent),
        };
        let client = UserClient::new(identity.user.unwrap_or_default(), &transfer.peer_id);
        if let Some(warning) = moderation {
            return Ok(Decision { client, effect: Effect::Withhold(warning), entry: None });
        }
        if transfer.left > 0 && identity.is_seed_only {
            return Err(Refusal::SeedOnly);
        }
        let may_join = self.update_slot(request, &transfer, identity, &torrent, now);
        // Another node may have admitted the peer.
        let effect = if may_join { Effect::Join } else { Effect::Expel };
        Ok(Decision { client, effect, entry: self.entry(request, &transfer, identity, &torrent, effect) })
    }

    /// A known user's `stopped` always succeeds: libtorrent and rtorrent do not repeat it, and Transmission adds its
    /// counters to the next run.
    fn decide_stop(
        &self,
        request: &ClientAnnounce<'_>,
        identity: &Identity,
        refusal: Option<Refusal>,
        now: Now,
    ) -> Result<Decision, Refusal> {
        let transfer = parse_transfer(request);
        // Without a peer ID, the user's peer is still found by its address.
        let peer_id = transfer.as_ref().map(|transfer| transfer.peer_id).unwrap_or_default();
        let client = UserClient::new(identity.user.unwrap_or_default(), &peer_id);
        let ignored = Decision { client, effect: Effect::IgnoreStop, entry: None };
        // Otherwise one user could fill the journal.
        if refusal.is_some_and(Refusal::is_about_sender) {
            return Ok(ignored);
        }
        let torrent = match self.torrent_for(identity, request.announce.info_hash) {
            Ok(torrent) => torrent,
            // Some clients repeat it, and a success would end that.
            Err(Refusal::Loading) => return Err(Refusal::Loading),
            Err(_) => return Ok(ignored),
        };
        let is_approved = torrent.status == TorrentStatus::Approved;
        let may_see_swarm = is_approved && identity.restriction.is_none() && refusal.is_none();
        let effect = if may_see_swarm { Effect::Leave } else { Effect::LeaveUninformed };
        let entry = match transfer {
            Ok(transfer) if is_approved && identity.may_report(now) => {
                self.update_slot(request, &transfer, identity, &torrent, now);
                self.entry(request, &transfer, identity, &torrent, effect)
            }
            _ => None,
        };
        Ok(Decision { client, effect, entry })
    }

    fn torrent_for(&self, identity: &Identity, info_hash: InfoHash) -> Result<Torrent, Refusal> {
        let torrents = self.directory.torrents.snapshot();
        let find = |hash: InfoHash| torrents.index().get(&hash.0.into());
        let row = find(info_hash);
        if let Some(scope) = identity.scope
            && scope != info_hash
        {
            // A token covers both hashes of a hybrid torrent.
            let is_same_torrent = match (find(scope), row) {
                (Some(covered), Some(announced)) => covered.exists() && covered.id == announced.id,
                _ => false,
            };
            if !is_same_torrent {
                return Err(Refusal::WrongTorrent);
            }
        }
        match row {
            Some(torrent) if torrent.exists() => Ok(torrent.clone()),
            _ if self.is_loading() => Err(Refusal::Loading),
            Some(_) if self.is_known_to_be_removed(info_hash) => Err(Refusal::DeletedTorrent),
            _ => Err(Refusal::UnknownTorrent),
        }
    }

    /// Whether no other node can have registered a removed torrent again.
    fn is_known_to_be_removed(&self, info_hash: InfoHash) -> bool {
        if !self.has_current_torrents() {
            return false;
        }
        // The row is read afterwards, because a pull may end at any moment.
        let torrents = self.directory.torrents.snapshot();
        torrents.index().get(&info_hash.0.into()).is_some_and(|row| !row.exists())
    }

    /// Takes a download slot if the announce needs one, and otherwise frees its client's. Returns `false` if it needs one
    /// and none is free.
    fn update_slot(
        &self,
        request: &ClientAnnounce<'_>,
        transfer: &Transfer<'_>,
        identity: &Identity,
        torrent: &Torrent,
        now: Now,
    ) -> bool {
        let (Some(user), Some(limit)) = (identity.user, identity.download_slots) else { return true };
        let account = AccountId::new(user, torrent.id);
        let client = Downloader { stream: stream(transfer, torrent), addr: request.announce.peer.into() };
        if transfer.left > 0 && request.announce.event != Event::Stopped {
            return self.slots.request(account, client, limit, now.wall_seconds());
        }
        self.slots.release(account, client);
        true
    }

    /// Returns what to record for an announce; `None` for the bearer of an invite token.
    fn entry(
        &self,
        request: &ClientAnnounce<'_>,
        transfer: &Transfer<'_>,
        identity: &Identity,
        torrent: &Torrent,
        effect: Effect,
    ) -> Option<(AccountId, Report)> {
        let account = AccountId { user: identity.user?, torrent: torrent.id, incarnation: identity.incarnation };
        let mut factors = self.site_factors().best(identity.factors).best(torrent.factors);
        let mut client = None;
        if self.directory.has_site() {
            factors = self.with_freeleech(account, factors);
            let is_visible = effect != Effect::Expel;
            client = Some(Box::new(describe_client(request, transfer, is_visible)));
        }
        let stream = stream(transfer, torrent);
        let report = Report {
            stream,
            url: fingerprint(request.url),
            event: request.announce.event,
            counters: Counters::new(transfer.uploaded, transfer.downloaded, transfer.corrupt),
            left: transfer.left,
            factors,
            max_rate: UploadRate::from_bytes(self.settings.max_upload_rate),
            echo: self.tracker_ids.verify(account, stream, transfer.tracker_id),
            will_echo: matches!(request.raw, RawAnnounce::Http { .. }) && Report::is_echoing_client(&transfer.peer_id),
            client,
        };
        Some((account, report))
    }

    /// Applies a site's featured torrents, freeleech tokens and personal freeleech.
    fn with_freeleech(&self, account: AccountId, factors: Factors) -> Factors {
        let grants = self.directory.freeleech.snapshot();
        let is_granted = |grant: Grant| grants.index().get(&grant.key()).is_some();
        let torrent = Torrent::site_number(account.torrent);
        if is_granted(Grant::Featured(torrent)) {
            factors.best(FEATURED)
        } else if is_granted(Grant::Token { user: account.user, torrent }) || is_granted(Grant::Personal(account.user))
        {
            Factors { download: 0, ..factors }
        } else {
            factors
        }
    }

    /// Returns why no user gets peers for a torrent, or `None` if it is registered and approved.
    pub fn torrent_verdict(&self, info_hash: &InfoHash) -> Option<Reason> {
        let torrents = self.directory.torrents.snapshot();
        match torrents.index().get(&info_hash.0.into()).map(|torrent| torrent.status) {
            Some(TorrentStatus::Approved) => None,
            Some(TorrentStatus::Pending | TorrentStatus::Rejected | TorrentStatus::Postponed) => {
                Some(Reason::Moderation)
            }
            Some(TorrentStatus::Unknown | TorrentStatus::Removed) | None => Some(Reason::UnregisteredTorrent),
        }
    }

    /// Returns [`Reason::DownloadSlots`] if a user has no slot for downloading a torrent.
    pub(crate) fn slot_verdict(&self, user: u32, info_hash: &InfoHash) -> Option<Reason> {
        let limit = self.directory.download_slots(user)?;
        let torrent = self.directory.torrents.snapshot().index().get(&info_hash.0.into())?.id;
        let is_granted = self.slots.would_grant(AccountId::new(user, torrent), limit, self.clock.now().wall_seconds());
        (!is_granted).then_some(Reason::DownloadSlots)
    }
}
