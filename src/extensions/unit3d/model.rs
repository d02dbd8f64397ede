//! The site's records, as its API sends them, and their translation into directory rows.

use serde::Deserialize;
use tidings_accounting::Factors;
use tidings_api::UserAccess;
use tidings_config::{DonorBenefits, Unit3d};
use tidings_private::directory::{
    Group, Passkey, Restrictions, Torrent, TorrentKey, TorrentStatus, User, passkey_digest,
};

const PASSKEY_LEN: usize = 32;
const DISABLED_GROUPS: [&str; 3] = ["banned", "disabled", "validating"];

#[derive(Deserialize)]
pub(crate) struct SiteUser {
    pub id: u32,
    pub group_id: u32,
    pub passkey: String,
    /// Replaces `passkey` at once. The site sends it before it updates its database.
    pub new_passkey: Option<String>,
    pub can_download: bool,
    pub is_donor: bool,
    pub is_lifetime: bool,
}

#[derive(Deserialize)]
pub(crate) struct SiteTorrent {
    pub id: u32,
    pub status: i16,
    pub download_factor: u8,
    pub upload_factor: u8,
}

#[derive(Deserialize)]
pub(crate) struct SiteGroup {
    pub id: u32,
    pub slug: String,
    pub download_slots: Option<u32>,
    pub is_freeleech: bool,
    pub is_double_upload: bool,
}

/// Returns a user's benefits as a donor. Lifetime donors do not fall back to those of other donors.
pub(crate) fn donor_benefits(settings: &Unit3d, is_donor: bool, is_lifetime: bool) -> DonorBenefits {
    match (is_lifetime, is_donor) {
        (true, _) => settings.donors.lifetime,
        (false, true) => settings.donors.regular,
        (false, false) => DonorBenefits::default(),
    }
}

pub(crate) const fn upload_factor(is_double: bool) -> u8 {
    if is_double { 200 } else { 100 }
}

/// Converts the column `torrents.free`, which is a percentage.
pub(crate) fn download_factor(free: u64) -> u8 {
    100_u64.saturating_sub(free) as u8
}

impl SiteUser {
    /// Whether this is certainly the user that the tracker knows under this ID.
    pub(crate) fn is(&self, known: &User) -> bool {
        let mut digests = [&self.passkey].into_iter().chain(&self.new_passkey).map(|it| passkey_digest(it.as_bytes()));
        digests.any(|digest| known.passkeys.iter().any(|passkey| passkey.digest == digest))
    }

    /// Returns `None` if the passkey is malformed.
    pub(crate) fn to_row(&self, name: String, incarnation: u32, settings: &Unit3d) -> Option<User> {
        let passkey = Some(self.new_passkey.as_ref().unwrap_or(&self.passkey)).filter(|it| it.len() == PASSKEY_LEN)?;
        let benefits = donor_benefits(settings, self.is_donor, self.is_lifetime);
        Some(User {
            name,
            incarnation,
            access: if self.can_download { UserAccess::Full } else { UserAccess::SeedOnly },
            factors: Factors { upload: benefits.upload_factor, download: benefits.download_factor },
            group: Some(self.group_id),
            passkeys: vec![Passkey { digest: passkey_digest(passkey.as_bytes()), grace: None, generation: 0 }],
            ..User::default()
        })
    }
}

impl SiteTorrent {
    pub(crate) const fn status(&self) -> TorrentStatus {
        match self.status {
            0 => TorrentStatus::Pending,
            1 => TorrentStatus::Approved,
            2 => TorrentStatus::Rejected,
            3 => TorrentStatus::Postponed,
            _ => TorrentStatus::Unknown,
        }
    }

    pub(crate) fn to_row(&self, info_hash: &TorrentKey) -> Torrent {
        let id = Torrent::site_id(self.id, info_hash);
        let factors = Factors { upload: self.upload_factor, download: self.download_factor };
        Torrent { id, status: self.status(), factors, revision: 0, removals: Restrictions::default(), generation: 0 }
    }
}

/// Orders the torrents that share an info hash. The least one is served.
pub(crate) fn precedence(torrent: &Torrent) -> impl Ord + use<> {
    (!torrent.exists(), torrent.status != TorrentStatus::Approved, torrent.id)
}

impl SiteGroup {
    pub(crate) fn to_row(&self) -> Group {
        let download = if self.is_freeleech { 0 } else { 100 };
        Group {
            is_disabled: DISABLED_GROUPS.contains(&&*self.slug),
            factors: Factors { upload: upload_factor(self.is_double_upload), download },
            download_slots: self.download_slots,
        }
    }
}
