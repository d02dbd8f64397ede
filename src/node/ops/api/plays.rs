//! `/api/v1/plays`: what operators publish for the agents of sites. Nodes pass it on without interpreting it.
//! `/api/v1/site`: what the agent of this site has done.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::lists::{ListsError, check_note};
use crate::access::shared::{ChangeLog, ChangeRequest, Entries, ListAction, ListName};

/// Everything that was published, in the same order on all nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct PlaysReport {
    pub plays: Vec<PublishedPlay>,
}

/// A play, who published it, and when.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct PublishedPlay {
    /// In milliseconds since the Unix epoch.
    pub wall_millis: u64,
    pub author: String,
    pub text: String,
}

/// A play to publish. Publishing it again changes nothing.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PlayRequest {
    /// A line of at most 16 KiB.
    #[schema(min_length = 1, max_length = 16384, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub text: String,
    /// Who does this: 1 to 64 characters, without line breaks.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Why: 1 to 256 characters, without line breaks.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}

/// What `tidings edge run` has done at the site of a node.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteReport {
    /// The last wanted state of all sites that this site has applied, as a digest in hexadecimal digits. Empty if unknown.
    #[schema(pattern = "^([0-9a-f]{64})?$")]
    pub plays: String,
    /// Whether its clients are sent to other sites.
    #[serde(default)]
    pub avoided: bool,
}

impl SiteReport {
    pub(in crate::ops) fn read(body: &[u8]) -> Result<Self, ListsError> {
        let report: Self = serde_json::from_slice(body)?;
        let is_digest =
            report.plays.len() == 64 && report.plays.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        if is_digest || report.plays.is_empty() { Ok(report) } else { Err(ListsError::Digest) }
    }
}

impl PlaysReport {
    /// Blocks on the disk.
    pub(in crate::ops) fn new(log: &ChangeLog) -> Result<Self, ListsError> {
        let published = |(id, author, text): (crate::access::shared::ChangeId, _, _)| PublishedPlay {
            wall_millis: id.millis(),
            author,
            text,
        };
        Ok(Self { plays: log.additions(ListName::Plays)?.into_iter().map(published).collect() })
    }
}

impl PlayRequest {
    /// Publishes it. Blocks on the disk.
    pub(in crate::ops) fn make(log: &ChangeLog, body: &[u8]) -> Result<PlaysReport, ListsError> {
        let Self { text, author, reason } = serde_json::from_slice(body)?;
        check_note(&author, &reason)?;
        let entries = Entries::parse(ListName::Plays, [&*text].into_iter())?;
        let request = ChangeRequest { list: ListName::Plays, action: ListAction::Add, entries, author, reason };
        log.change(request, rand::random(), false)?;
        PlaysReport::new(log)
    }
}

#[cfg(test)]
mod tests {
    use super::SiteReport;

    #[test]
    fn a_report_has_a_digest_or_nothing() {
        let read = |plays: &str| SiteReport::read(serde_json::json!({ "plays": plays }).to_string().as_bytes());
        for plays in ["", &"0a".repeat(32)] {
            assert_eq!(read(plays).unwrap().plays, plays);
        }
        for plays in ["0a", &"0A".repeat(32), &"é".repeat(32), "\u{19}"] {
            assert!(read(plays).is_err(), "{plays:?}");
        }
    }
}
