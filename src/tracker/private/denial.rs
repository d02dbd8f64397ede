//! Reasons for denying a request in private mode.

use tidings_accounting::Unrecorded;
use tidings_protocol::private::MissingParameter;
use tidings_telemetry::outcome::Reason;

use crate::access::Rejection;
use crate::router::Unavailable;

/// A denied request. The message is sent to the client, and has at most 90 bytes so that it fits a UDP reply.
///
/// Tools act on the wording: see "Refusals" in docs/guide/private.md. A node that lacks a row cannot tell whether it is on
/// its way, so it asks the client to try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("this tracker is private: use the announce URL with your passkey")]
    NoCredential,
    #[error("unknown passkey: try again later, or download the torrent from the site again")]
    UnknownPasskey,
    #[error("your passkey was replaced and has expired: download the torrent from the site again")]
    ExpiredPasskey,
    #[error("invalid token: try again later, or download the torrent from the site again")]
    InvalidToken,
    #[error("your token is valid for longer than this tracker allows")]
    TokenLifetime,
    #[error("your token has expired: download the torrent from the site again")]
    ExpiredToken,
    #[error("your token or certificate was revoked: get a new one from the site")]
    Revoked,
    #[error("your token is for another torrent")]
    WrongTorrent,
    #[error("this tracker requires HTTPS: download the torrent from the site again")]
    TlsRequired,
    #[error("the tracker does not know your account, try again later")]
    UnknownUser,
    #[error("your account is disabled")]
    Disabled,
    #[error("your account may seed, but not download")]
    SeedOnly,
    #[error("the tracker does not know this torrent, try again later")]
    UnknownTorrent,
    /// Makes Transmission 4.1 stop announcing, and qbit_manage delete the data.
    #[error("unregistered torrent")]
    DeletedTorrent,
    #[error("this site does not allow your BitTorrent client")]
    BannedClient,
    #[error("this site does not allow your port: choose one from 49152 to 65535")]
    BannedPort,
    #[error("the tracker is starting, try again later")]
    Loading,
    #[error("this server is out of service, try again later")]
    Excluded,
    #[error(transparent)]
    Parameter(#[from] MissingParameter),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Unrecorded(#[from] Unrecorded),
}

impl Denial {
    /// Whether a change that has not reached this node yet could lift the denial.
    pub(crate) const fn is_provisional(self) -> bool {
        matches!(
            self,
            Self::UnknownPasskey
                | Self::InvalidToken
                | Self::UnknownUser
                | Self::Disabled
                | Self::SeedOnly
                | Self::UnknownTorrent
        )
    }

    /// Returns the reason with which the request is counted.
    pub(crate) const fn reason(self) -> Reason {
        match self {
            Self::NoCredential => Reason::NoCredential,
            Self::UnknownPasskey | Self::InvalidToken | Self::TokenLifetime => Reason::WrongCredential,
            Self::ExpiredPasskey | Self::ExpiredToken | Self::Revoked => Reason::ExpiredCredential,
            Self::WrongTorrent => Reason::WrongTorrent,
            Self::TlsRequired => Reason::TlsRequired,
            Self::UnknownUser => Reason::UnknownUser,
            Self::Disabled => Reason::DisabledUser,
            Self::SeedOnly => Reason::SeedOnly,
            Self::UnknownTorrent | Self::DeletedTorrent => Reason::UnregisteredTorrent,
            Self::BannedClient => Reason::BlockedClient,
            Self::BannedPort => Reason::BlockedPort,
            Self::Loading | Self::Excluded => Reason::Loading,
            Self::Parameter(_) => Reason::Malformed,
            Self::Rejected(rejection) => rejection.reason(),
            Self::Unavailable(_) => Reason::Overloaded,
            Self::Unrecorded(_) => Reason::Unrecorded,
        }
    }
}

#[cfg(test)]
mod tests {
    const GUIDE: &str = include_str!("../../../docs/guide/private.md");

    /// Returns the message of each variant that has its own.
    fn messages() -> Vec<&'static str> {
        let attributes = include_str!("denial.rs").lines().map(str::trim);
        let messages: Vec<_> =
            attributes.filter_map(|it| it.strip_prefix("#[error(\"")?.strip_suffix("\")]")).collect();
        assert!(messages.len() > 10);
        messages
    }

    #[test]
    fn each_message_is_documented_and_fits_a_udp_reply() {
        for message in messages() {
            assert!(GUIDE.contains(&format!("| `{message}` |")), "{message}");
            assert!(message.len() <= 90, "{message}");
        }
    }

    #[test]
    fn only_one_message_sounds_like_a_deletion() {
        let phrases = ["unregistered", "not registered", "not exist", "not found", "unknown torrent", "deleted"];
        let mut messages = messages();
        messages.retain(|message| phrases.iter().any(|phrase| message.contains(phrase)));
        assert_eq!(messages, [super::Denial::DeletedTorrent.to_string()]);
    }
}
