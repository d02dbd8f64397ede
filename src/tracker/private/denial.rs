//! Reasons for denying a request in private mode.

use tidings_accounting::Unrecorded;
use tidings_protocol::private::MissingParameter;
use tidings_telemetry::outcome::Reason;

use crate::access::Rejection;
use crate::router::Unavailable;

/// A denied request. The message is sent to the client, and has at most 90 bytes so that it fits a UDP reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("this tracker is private: use the announce URL with your passkey")]
    NoCredential,
    #[error("unknown or revoked passkey: download the torrent from the site again")]
    UnknownPasskey,
    #[error("your passkey was replaced and has expired: download the torrent from the site again")]
    ExpiredPasskey,
    #[error("invalid token: download the torrent from the site again")]
    InvalidToken,
    #[error("your token is valid for longer than this tracker allows")]
    TokenLifetime,
    #[error("your token has expired: download the torrent from the site again")]
    ExpiredToken,
    #[error("your token or certificate was revoked: get a new one from the site")]
    Revoked,
    #[error("your token is for another torrent")]
    WrongTorrent,
    #[error("too many wrong passkeys from your address, try again later")]
    TooManyGuesses,
    #[error("your account does not exist")]
    UnknownUser,
    #[error("your account is disabled")]
    Disabled,
    #[error("your account may seed, but not download")]
    SeedOnly,
    #[error("unregistered torrent")]
    UnknownTorrent,
    #[error("this site does not allow your BitTorrent client")]
    BannedClient,
    #[error("this site does not allow your port: choose one from 49152 to 65535")]
    BannedPort,
    #[error("the tracker is starting, try again later")]
    Loading,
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
    /// Returns the reason with which the request is counted.
    pub(crate) const fn reason(self) -> Reason {
        match self {
            Self::NoCredential => Reason::NoCredential,
            Self::UnknownPasskey | Self::InvalidToken | Self::TokenLifetime => Reason::WrongCredential,
            Self::ExpiredPasskey | Self::ExpiredToken | Self::Revoked => Reason::ExpiredCredential,
            Self::WrongTorrent => Reason::WrongTorrent,
            Self::TooManyGuesses => Reason::TooManyGuesses,
            Self::UnknownUser => Reason::UnknownUser,
            Self::Disabled => Reason::DisabledUser,
            Self::SeedOnly => Reason::SeedOnly,
            Self::UnknownTorrent => Reason::UnregisteredTorrent,
            Self::BannedClient => Reason::BlockedClient,
            Self::BannedPort => Reason::BlockedPort,
            Self::Loading => Reason::Loading,
            Self::Parameter(_) => Reason::Malformed,
            Self::Rejected(rejection) => rejection.reason(),
            Self::Unavailable(_) => Reason::Overloaded,
            Self::Unrecorded(_) => Reason::Unrecorded,
        }
    }
}
