//! Why clients get a failure instead of what they asked for.

use super::forwarded::ProxyHeaderError;
use super::metrics::Outcome;
use crate::access::Refusal;
use crate::router::{self, FullScrapeError};
use tidings_protocol::query::QueryError;

/// Why a request is answered with a failure.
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
    #[error("this tracker does not serve this torrent")]
    Denied,
    #[error("this tracker does not serve your BitTorrent program")]
    DeniedClient,
    #[error("this tracker does not serve your network")]
    Blocked,
    #[error("too many requests from your address")]
    TooMany,
    #[error("too many announces for this torrent, try again later")]
    BusyTorrent,
    #[error("this tracker does not list all of its torrents: scrape single ones")]
    NoFullScrape,
    #[error("this is not the tracker's announce URL: its path is /announce")]
    WrongPath,
}

impl Failure {
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Query(_) | Self::WrongPath => Outcome::Invalid,
            Self::Proxy(_) => Outcome::BadProxy,
            Self::Unavailable(_) | Self::FullScrape(FullScrapeError::Unavailable(_)) => Outcome::Unavailable,
            Self::Denied | Self::DeniedClient | Self::NoFullScrape => Outcome::Denied,
            Self::Blocked => Outcome::Blocked,
            // Clients can cause as many of these as they like, so they do not count against the tracker.
            Self::TooMany | Self::BusyTorrent | Self::FullScrape(FullScrapeError::Busy) => Outcome::Limited,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Blocked => Self::Blocked,
            Refusal::TooMany => Self::TooMany,
            Refusal::Emergency => router::Unavailable.into(),
        }
    }
}
