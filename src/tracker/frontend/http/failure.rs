//! Failure reasons of HTTP announces and scrapes.

use tidings_protocol::query::QueryError;
use tidings_telemetry::outcome::{Outcome, Reason};

use super::forwarded::ProxyHeaderError;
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
    pub(super) fn reason(&self) -> Reason {
        match self {
            Self::Query(_) | Self::WrongPath | Self::WrongPrivatePath => Reason::Malformed,
            Self::Proxy(_) => Reason::BadProxy,
            Self::Unavailable(_) | Self::FullScrape(FullScrapeError::Unavailable(_)) => Reason::Overloaded,
            // Clients can trigger the second at will, so it must not count against availability.
            Self::FullScrapeDisabled | Self::FullScrape(FullScrapeError::Busy) => Reason::FullScrape,
            Self::Rejected(rejection) => rejection.reason(),
            Self::Denied(denial) => denial.reason(),
        }
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        let reason = self.reason();
        reason.outcome() == Outcome::Failed
            || matches!(reason, Reason::ClientRateLimit | Reason::TorrentRateLimit)
            || matches!(self, Self::FullScrape(_))
            || matches!(self, Self::Denied(denial) if denial.is_provisional())
    }
}
