//! Authorization of announces and scrapes.

use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::{OptionFuture, join};
use siphasher::sip::SipHasher13;
use tidings_accounting::{AccountId, Client, Counters, Factors, Recorded, Report};
use tidings_protocol::private::{MissingParameter, Transfer, UserCounters};
use tidings_protocol::{Announce, Event, InfoHash, health_check};
use tidings_telemetry::outcome::Reason;

use super::authenticate::Identity;
use super::{Credential, Denial, Private};
use crate::access::Rejection;
use crate::metadata::Index;
use crate::router::Unavailable;
use crate::tables::directory::{Torrent, TorrentStatus};

const MAX_AGENT_BYTES: usize = 64;

/// An announce to authorize.
pub(crate) struct PrivateAnnounce<'a> {
    pub announce: &'a Announce,
    /// The client's address, before any translation.
    pub ip: IpAddr,
    pub credential: Credential<'a>,
    pub transfer: Result<Transfer<'a>, MissingParameter>,
    /// Host and path of the announce URL, as far as they are known.
    pub url: [&'a [u8]; 2],
    /// The `User-Agent`, which is empty if an HTTP request has none. `None` for UDP.
    pub agent: Option<&'a [u8]>,
    /// The result of admission.
    pub rejection: Option<Rejection>,
}

/// What to do for an authorized announce.
pub(crate) struct Permit {
    private: Arc<Private>,
    pub(super) entry: Option<(AccountId, Report)>,
    /// Whether the announce reaches the swarm.
    pub(super) is_routed: bool,
    /// Whether the client may see the swarm's peers and counts.
    pub(super) sees_swarm: bool,
    is_stop: bool,
    pub(super) warning: Option<Warning>,
    /// `None` for the holder of an invite token.
    pub(crate) user: Option<u32>,
}

/// Why a client is kept out of a swarm although its announce succeeds.
#[derive(Clone, Copy)]
pub(super) struct Warning {
    reason: Reason,
    /// Sent to the client.
    message: &'static str,
}

/// A denied announce.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub denial: Denial,
    /// Known if the credential was authentic.
    pub user: Option<u32>,
}

/// The result of an authorized announce.
pub(crate) struct Served<T> {
    /// `None` if the client gets an empty reply.
    pub reply: Option<T>,
    pub tracker_id: Option<String>,
    pub warning: Option<&'static str>,
    /// Why the announce has had less effect than its success suggests.
    pub shortfall: Option<Reason>,
}

impl<T> Served<T> {
    /// Wraps the reply to an announce that needs no permit.
    pub(crate) const fn public(reply: T) -> Self {
        Self { reply: Some(reply), tracker_id: None, warning: None, shortfall: None }
    }
}

impl Private {
    /// Authorizes an announce. A known user's `stopped` always succeeds: libtorrent and rtorrent do not repeat it, and
    /// Transmission adds its counters to the next run.
    pub(crate) fn authorize(self: &Arc<Self>, request: &PrivateAnnounce<'_>) -> Result<Permit, Refusal> {
        let is_stop = request.announce.event == Event::Stopped;
        let permit = Permit {
            private: self.clone(),
            entry: None,
            is_routed: false,
            sees_swarm: false,
            is_stop,
            warning: None,
            user: None,
        };
        let mut user = None;
        let result = if is_stop {
            self.authorize_stop(request, permit, &mut user)
        } else {
            self.authorize_peer(request, permit, &mut user)
        };
        match result {
            Ok(permit) => Ok(Permit { user, ..permit }),
            Err(denial) => Err(Refusal { denial, user }),
        }
    }

    /// Sets `user` as soon as it is known, as does [`Self::authorize_stop`].
    fn authorize_peer(
        &self,
        request: &PrivateAnnounce<'_>,
        permit: Permit,
        user: &mut Option<u32>,
    ) -> Result<Permit, Denial> {
        if let Some(rejection) = request.rejection {
            return Err(rejection.into());
        }
        let identity = self.authenticate(request.credential, request.ip, self.clock.now())?;
        *user = identity.user;
        if let Some(denial) = identity.restriction {
            return Err(denial);
        }
        let transfer = request.transfer.as_ref().map_err(|missing| *missing)?;
        let info_hash = request.announce.info_hash;
        let torrent = self.torrent_for(&identity, info_hash).inspect_err(|denial| {
            if let (Denial::UnknownTorrent, Some(user)) = (denial, identity.user) {
                self.note_unregistered(user, info_hash);
            }
        })?;
        if self.directory.has_site() {
            self.check_client(request, &transfer.peer_id)?;
        }
        let warning = match torrent.status {
            TorrentStatus::Approved => None,
            TorrentStatus::Pending => Some("this torrent is awaiting moderation"),
            TorrentStatus::Rejected => Some("this torrent was rejected by a moderator"),
            TorrentStatus::Postponed => Some("this torrent was postponed by a moderator"),
            TorrentStatus::Unknown => return Err(Denial::UnknownTorrent),
        };
        if let Some(message) = warning {
            return Ok(Permit { warning: Some(Warning { reason: Reason::Moderation, message }), ..permit });
        }
        let is_downloading = transfer.left > 0;
        if is_downloading && identity.is_seed_only {
            return Err(Denial::SeedOnly);
        }
        let has_slot = !is_downloading || self.has_slot(&identity, torrent.id);
        Ok(Permit {
            entry: self.entry(request, transfer, &identity, torrent, has_slot),
            is_routed: has_slot,
            sees_swarm: has_slot,
            warning: (!has_slot)
                .then_some(Warning { reason: Reason::DownloadSlots, message: "all your download slots are in use" }),
            ..permit
        })
    }

    fn authorize_stop(
        &self,
        request: &PrivateAnnounce<'_>,
        permit: Permit,
        user: &mut Option<u32>,
    ) -> Result<Permit, Denial> {
        let (now, ip) = (self.clock.now(), request.ip);
        // A guesser gets the same empty reply whether or not the credential is right.
        let may_guess = self.access.may_guess(ip, now.uptime);
        let identity = match self.identify(request.credential, ip, now) {
            Ok(identity) => identity,
            Err(_) if !may_guess => return Ok(permit),
            Err(denial) => return Err(request.rejection.map_or(denial, Denial::Rejected)),
        };
        *user = identity.user;
        // Otherwise one user could fill the journal.
        if matches!(request.rejection, Some(Rejection::ClientRateLimit | Rejection::BlockedNetwork)) {
            return Ok(permit);
        }
        let torrent = match self.torrent_for(&identity, request.announce.info_hash) {
            Ok(torrent) => torrent,
            // Some clients repeat it, and a success would end that.
            Err(Denial::Loading) if may_guess => return Err(Denial::Loading),
            Err(_) => return Ok(permit),
        };
        let is_approved = torrent.status == TorrentStatus::Approved;
        let transfer = request.transfer.as_ref().ok().filter(|_| is_approved && identity.may_report(now));
        let entry = transfer.and_then(|transfer| self.entry(request, transfer, &identity, torrent, true));
        if !may_guess {
            // Waiting for it, or returning a tracker ID, would reveal a right guess.
            let accounting = self.accounting.clone();
            drop(entry.map(|(account, report)| tokio::spawn(async move { accounting.record(account, report).await })));
            return Ok(permit);
        }
        let sees_swarm = is_approved && identity.restriction.is_none() && request.rejection.is_none();
        Ok(Permit { entry, is_routed: true, sees_swarm, ..permit })
    }

    /// Removes the torrents that the client may not see. The health check swarms need no credential.
    pub(crate) fn authorize_scrape(
        &self,
        credential: Credential<'_>,
        ip: IpAddr,
        info_hashes: &mut Vec<InfoHash>,
    ) -> Result<(), Denial> {
        if info_hashes.iter().all(health_check::is_reserved) {
            return Ok(());
        }
        let identity = self.authenticate(credential, ip, self.clock.now())?;
        if let Some(denial) = identity.restriction {
            return Err(denial);
        }
        info_hashes
            .retain(|hash| self.torrent_for(&identity, *hash).is_ok_and(|it| it.status == TorrentStatus::Approved));
        Ok(())
    }

    fn torrent_for(&self, identity: &Identity, info_hash: InfoHash) -> Result<Torrent, Denial> {
        let torrents = self.directory.torrents.snapshot();
        let find = |hash: InfoHash| torrents.index().get(&hash.0.into()).copied();
        let torrent = find(info_hash);
        // By ID, so that a token covers both hashes of a hybrid torrent.
        let is_other = |scope| scope != info_hash && find(scope).zip(torrent).is_none_or(|(a, b)| a.id != b.id);
        if identity.scope.is_some_and(is_other) {
            return Err(Denial::WrongTorrent);
        }
        torrent.ok_or_else(|| self.unless_loading(Denial::UnknownTorrent))
    }

    fn has_slot(&self, identity: &Identity, torrent: u64) -> bool {
        let (Some(user), Some(slots)) = (identity.user, identity.download_slots) else { return true };
        let full = self.directory.full_slots.snapshot();
        slots > 0 && full.index().get(&user).is_none_or(|it| it.len() < slots as usize || it.contains(&torrent))
    }

    fn entry(
        &self,
        request: &PrivateAnnounce<'_>,
        transfer: &Transfer<'_>,
        identity: &Identity,
        torrent: Torrent,
        is_visible: bool,
    ) -> Option<(AccountId, Report)> {
        let account = AccountId { user: identity.user?, torrent: torrent.id };
        let site_wide = Factors { upload: self.settings.upload_factor, download: self.settings.download_factor };
        let (mut factors, mut client) = (site_wide.best(identity.factors).best(torrent.factors), None);
        if self.directory.has_site() {
            let freeleech = self.directory.freeleech.snapshot();
            let is_free = |id| freeleech.index().get(&id).is_some();
            if is_free(AccountId { user: 0, ..account }) {
                factors = Factors { upload: 200, download: 0 };
            } else if is_free(account) || is_free(AccountId { torrent: 0, ..account }) {
                factors.download = 0;
            }
            let printable = request.agent.unwrap_or_default().iter().filter(|byte| matches!(byte, b' '..=b'~'));
            let agent = printable.take(MAX_AGENT_BYTES).copied().map(char::from).collect();
            let addr = SocketAddr::new(request.announce.peer.ip(), request.announce.peer.port());
            client = Some(Box::new(Client { peer_id: transfer.peer_id, addr, agent, is_visible }));
        }
        let mut url = SipHasher13::new();
        request.url.iter().for_each(|part| url.write(part));
        let stream = Report::stream(&transfer.peer_id, &transfer.key);
        let report = Report {
            stream,
            url: url.finish() as u16,
            event: request.announce.event,
            counters: Counters::new(transfer.uploaded, transfer.downloaded, transfer.corrupt),
            left: transfer.left,
            factors,
            echo: self.tracker_ids.verify(account, stream, transfer.tracker_id),
            client,
        };
        Some((account, report))
    }
}

impl Permit {
    /// Records the announce and, at the same time, sends it to its swarm with `route`, which gets the user if
    /// the event stream is enabled. Also returns the result of accounting, for traces.
    pub(crate) async fn serve<T, F>(
        self,
        route: impl FnOnce(Option<Box<UserCounters>>) -> F,
    ) -> (Result<Served<T>, Denial>, Option<Recorded>)
    where
        F: Future<Output = Result<T, Unavailable>>,
    {
        let Self { private, entry, is_routed, sees_swarm, is_stop, warning, .. } = self;
        let user = entry.as_ref().filter(|_| private.has_events).map(|(account, Report { counters, left, .. })| {
            let (uploaded, downloaded) = (counters.uploaded, counters.downloaded());
            Box::new(UserCounters { user: account.user, uploaded, downloaded, left: *left })
        });
        let stream = entry.as_ref().map(|(account, report)| (*account, report.stream));
        let recording = entry.map(|(account, report)| private.accounting.record_timed(account, report));
        let (recorded, routed) =
            join(OptionFuture::from(recording), OptionFuture::from(is_routed.then(|| route(user)))).await;

        let stamp = recorded.as_ref().map(|recorded| recorded.result).transpose();
        let (stamp, reply, shortfall) = match (stamp, routed.transpose()) {
            (Ok(stamp), Ok(reply)) => (stamp, reply, (is_stop && !is_routed).then_some(Reason::StopIgnored)),
            (stamp, reply) if is_stop => (stamp.ok().flatten(), reply.ok().flatten(), Some(Reason::StopIgnored)),
            (Err(unrecorded), _) => return (Err(unrecorded.into()), recorded),
            (_, Err(unavailable)) => return (Err(unavailable.into()), recorded),
        };
        let issue = |((account, stream), stamp)| private.tracker_ids.issue(account, stream, stamp);
        let served = Served {
            reply: reply.filter(|_| sees_swarm),
            tracker_id: stream.zip(stamp).map(issue),
            warning: warning.map(|warning| warning.message),
            shortfall: shortfall.or(warning.map(|warning| warning.reason)),
        };
        (Ok(served), recorded)
    }
}
