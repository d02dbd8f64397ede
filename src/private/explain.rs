//! The verdicts of private mode on a torrent or user, for lookups.

use tidings_accounting::AccountId;
use tidings_protocol::InfoHash;
use tidings_telemetry::outcome::Reason;
use tidings_tracker::metadata::Index;

use super::Private;
use crate::directory::TorrentStatus;

impl Private {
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
