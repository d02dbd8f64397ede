//! Why a request is not served, in the words that its client gets.

use tidings_protocol::TrackerMessage;
use tidings_protocol::private::MissingParameter;
use tidings_protocol::query::QueryError;
use tidings_telemetry::outcome::{Outcome, Reason};

/// A request that is not served, on any transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum Refusal {
    BlockedNetwork,
    ClientRateLimit,
    PrefixRateLimit,
    UserRateLimit,
    /// The node-wide request rate limit of emergency mode is exceeded.
    EmergencyRateLimit,
    TorrentRateLimit,
    /// The peer id or user agent has a blocked prefix.
    BlockedClient,
    /// The info hash is on a deny list.
    DeniedTorrent,
    /// The info hash is missing from the allow list, to which it may be added at any moment.
    UnlistedTorrent,
    /// Nothing shows that the sender is a tracker client.
    Malformed(TrackerMessage),
    BadParameter(TrackerMessage),
    /// A trusted proxy has sent no usable client address.
    BadProxy(TrackerMessage),
    BadConnectionId,
    ForeignConnectionId,
    UntrustedProxyHeader,
    /// The client asks for a WebSocket, but the HTTP frontend has no upgrade handler.
    UpgradesOff,
    /// The page that opens the WebSocket is not among the allowed origins.
    DeniedOrigin,
    UpgradeStripped,
    TlsOff,
    FullScrapeDisabled,
    FullScrapeBusy,
    /// No owner has replied in time.
    Unavailable,
    Unrecorded,

    // Private mode.
    WrongPath,
    NoCredential,
    UnknownPasskey,
    ExpiredPasskey,
    InvalidToken,
    TokenLifetime,
    ExpiredToken,
    Revoked,
    WrongTorrent,
    TlsRequired,
    UnknownUser,
    Disabled,
    SeedOnly,
    UnknownTorrent,
    /// Makes Transmission stop announcing, and clean-up tools delete the data.
    DeletedTorrent,
    BannedClient,
    BannedPort,
    Loading,
    Excluded,
}

impl From<QueryError> for Refusal {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NoInfoHash => Self::Malformed(error.message()),
            QueryError::InfoHashLength => Self::BadParameter(error.message()),
        }
    }
}

impl From<MissingParameter> for Refusal {
    fn from(MissingParameter(message): MissingParameter) -> Self {
        Self::BadParameter(message)
    }
}

impl Refusal {
    /// Returns what the client is told.
    pub const fn message(self) -> TrackerMessage {
        match self {
            Self::Malformed(message) | Self::BadParameter(message) | Self::BadProxy(message) => message,
            Self::EmergencyRateLimit | Self::Unavailable => TrackerMessage::Overloaded,
            Self::BadConnectionId | Self::ForeignConnectionId => TrackerMessage::BadConnectionId,
            Self::Unrecorded => TrackerMessage::Unrecorded,
            Self::BlockedNetwork => TrackerMessage::BlockedNetwork,
            Self::ClientRateLimit => TrackerMessage::ClientRateLimit,
            Self::PrefixRateLimit => TrackerMessage::PrefixRateLimit,
            Self::UserRateLimit => TrackerMessage::UserRateLimit,
            Self::TorrentRateLimit => TrackerMessage::TorrentRateLimit,
            Self::BlockedClient => TrackerMessage::BlockedClient,
            Self::DeniedTorrent | Self::UnlistedTorrent => TrackerMessage::DeniedTorrent,
            Self::UntrustedProxyHeader => TrackerMessage::UntrustedProxyHeader,
            Self::UpgradesOff => TrackerMessage::WebTorrentOff,
            Self::DeniedOrigin => TrackerMessage::DeniedOrigin,
            Self::UpgradeStripped => TrackerMessage::UpgradeStripped,
            Self::TlsOff => TrackerMessage::TlsOff,
            Self::FullScrapeDisabled => TrackerMessage::FullScrapeDisabled,
            Self::FullScrapeBusy => TrackerMessage::FullScrapeBusy,
            Self::WrongPath => TrackerMessage::WrongPath,
            Self::NoCredential => TrackerMessage::NoCredential,
            Self::UnknownPasskey => TrackerMessage::UnknownPasskey,
            Self::ExpiredPasskey => TrackerMessage::ExpiredPasskey,
            Self::InvalidToken => TrackerMessage::InvalidToken,
            Self::TokenLifetime => TrackerMessage::TokenLifetime,
            Self::ExpiredToken => TrackerMessage::ExpiredToken,
            Self::Revoked => TrackerMessage::Revoked,
            Self::WrongTorrent => TrackerMessage::WrongTorrent,
            Self::TlsRequired => TrackerMessage::TlsRequired,
            Self::UnknownUser => TrackerMessage::UnknownUser,
            Self::Disabled => TrackerMessage::Disabled,
            Self::SeedOnly => TrackerMessage::SeedOnly,
            Self::UnknownTorrent => TrackerMessage::UnknownTorrent,
            Self::DeletedTorrent => TrackerMessage::DeletedTorrent,
            Self::BannedClient => TrackerMessage::BannedClient,
            Self::BannedPort => TrackerMessage::BannedPort,
            Self::Loading => TrackerMessage::Loading,
            Self::Excluded => TrackerMessage::Excluded,
        }
    }

    /// Whether the sender is refused whatever it asks for.
    pub const fn is_about_sender(self) -> bool {
        matches!(self.reason(), Reason::BlockedNetwork | Reason::ClientRateLimit)
    }

    /// Whether the rule protects against floods. Such refusals must stay cheap: they get no UDP reply.
    pub(crate) const fn is_flood_control(self) -> bool {
        self.is_about_sender() || matches!(self, Self::EmergencyRateLimit | Self::TorrentRateLimit)
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(self) -> bool {
        let reason = self.reason();
        reason.outcome() == Outcome::Failed
            || matches!(reason, Reason::ClientRateLimit | Reason::TorrentRateLimit)
            || self == Self::FullScrapeBusy
            || self.is_provisional()
    }

    /// Whether a change that has not reached this node yet could lift the refusal.
    const fn is_provisional(self) -> bool {
        matches!(
            self,
            Self::UnknownPasskey
                | Self::InvalidToken
                | Self::UnknownUser
                | Self::Disabled
                | Self::SeedOnly
                | Self::UnknownTorrent
                | Self::DeniedTorrent
                | Self::UnlistedTorrent
        )
    }

    /// Returns the reason with which the request is counted.
    pub const fn reason(self) -> Reason {
        match self {
            Self::BlockedNetwork => Reason::BlockedNetwork,
            Self::ClientRateLimit | Self::PrefixRateLimit | Self::UserRateLimit => Reason::ClientRateLimit,
            Self::EmergencyRateLimit => Reason::EmergencyRateLimit,
            Self::TorrentRateLimit => Reason::TorrentRateLimit,
            Self::BlockedClient | Self::BannedClient => Reason::BlockedClient,
            Self::DeniedTorrent | Self::UnlistedTorrent => Reason::DeniedTorrent,
            Self::Malformed(_) => Reason::Malformed,
            Self::BadParameter(_) => Reason::BadParameter,
            Self::WrongPath => Reason::WrongPath,
            Self::BadProxy(_) => Reason::BadProxy,
            Self::BadConnectionId => Reason::BadConnectionId,
            Self::ForeignConnectionId => Reason::ForeignConnectionId,
            Self::UntrustedProxyHeader => Reason::UntrustedProxyHeader,
            Self::UpgradesOff => Reason::WebTorrentOff,
            Self::DeniedOrigin => Reason::DeniedOrigin,
            Self::UpgradeStripped => Reason::UpgradeStripped,
            Self::TlsOff => Reason::TlsOff,
            // Clients can cause the second at will, so it must not count against availability.
            Self::FullScrapeDisabled | Self::FullScrapeBusy => Reason::FullScrape,
            Self::Unavailable => Reason::Overloaded,
            Self::Unrecorded => Reason::Unrecorded,
            Self::NoCredential => Reason::NoCredential,
            Self::UnknownPasskey | Self::InvalidToken | Self::TokenLifetime => Reason::WrongCredential,
            Self::ExpiredPasskey | Self::ExpiredToken | Self::Revoked => Reason::ExpiredCredential,
            Self::WrongTorrent => Reason::WrongTorrent,
            Self::TlsRequired => Reason::TlsRequired,
            Self::UnknownUser => Reason::UnknownUser,
            Self::Disabled => Reason::DisabledUser,
            Self::SeedOnly => Reason::SeedOnly,
            Self::UnknownTorrent | Self::DeletedTorrent => Reason::UnregisteredTorrent,
            Self::BannedPort => Reason::BlockedPort,
            Self::Loading | Self::Excluded => Reason::Loading,
        }
    }
}
