//! Failure reasons of HTTP announces and scrapes.

use tidings_protocol::query::QueryError;

use super::forwarded::ProxyHeaderError;
use super::metrics::HttpOutcome;
use crate::access::Rejection;
use crate::private::Denial;
use crate::router::{self, FullScrapeError};

/// An error whose message is sent to the client as `failure reason`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Proxy(#[from] ProxyHeaderError),
    #[error(transparent)]
    Unavailable(#[from] router::Unavailable),
    #[error(transparent)]
    FullScrape(#[from] FullScrapeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error("full scrape is disabled; scrape single torrents instead")]
    FullScrapeDisabled,
    #[error("wrong announce URL: its path is /announce")]
    WrongPath,
    #[error("wrong announce URL: its path is /announce/ followed by your passkey")]
    WrongPrivatePath,
}

impl Failure {
    pub(super) fn outcome(&self) -> HttpOutcome {
        match self {
            Self::Query(_) | Self::WrongPath | Self::WrongPrivatePath => HttpOutcome::Invalid,
            Self::Proxy(_) => HttpOutcome::BadProxy,
            Self::Unavailable(_) | Self::FullScrape(FullScrapeError::Unavailable(_)) => HttpOutcome::Unavailable,
            Self::FullScrapeDisabled => HttpOutcome::Denied,
            // Clients can trigger this at will, so it must not count against availability.
            Self::FullScrape(FullScrapeError::Busy) => HttpOutcome::Limited,
            Self::Denied(Denial::Parameter(_)) => HttpOutcome::Invalid,
            Self::Denied(Denial::TooManyGuesses) => HttpOutcome::Limited,
            Self::Denied(Denial::Loading | Denial::Unavailable(_) | Denial::Unrecorded(_)) => HttpOutcome::Unavailable,
            Self::Rejected(rejection) | Self::Denied(Denial::Rejected(rejection)) => match rejection {
                Rejection::BlockedNetwork => HttpOutcome::Blocked,
                Rejection::ClientRateLimit | Rejection::TorrentRateLimit => HttpOutcome::Limited,
                Rejection::EmergencyRateLimit => HttpOutcome::Unavailable,
                Rejection::BlockedClient | Rejection::DeniedTorrent => HttpOutcome::Denied,
            },
            Self::Denied(_) => HttpOutcome::Denied,
        }
    }
}
