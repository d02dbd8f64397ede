//! Changes of replicated data, and which members have them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response header with the [`ChangeId`] of a request that has written replicated data.
pub const CHANGE_HEADER: &str = "tidings-change";
/// Followed by a node's ID, it names that node's revocation in a [`ChangeId`]. No table has such a name.
const REVOCATION_PREFIX: &str = "revoked/";

/// Identifies what one or more requests have written, so that `GET /api/v1/copies` can say which members have it.
///
/// It has a stamp for each table, as in `users:17,revocations:4`. A member has the change once it has all writes up to
/// these stamps, so later writes by others cannot keep it from being confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeId(BTreeMap<String, u64>);

/// One part of a [`ChangeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangePart<'a> {
    /// The writes to a table up to a stamp.
    Table {
        /// The table's name.
        name: &'a str,
        /// The stamp of the last write.
        stamp: u64,
    },
    /// The revocation of a node's certificates, which travels by gossip.
    Revocation {
        /// The node's ID.
        node: &'a str,
        /// Certificates from before this time are revoked, in seconds since the Unix epoch.
        until: u64,
    },
}

/// The text is not a [`ChangeId`].
#[derive(Debug, thiserror::Error)]
#[error("invalid change: expected the value of the response header {CHANGE_HEADER}")]
pub struct InvalidChangeId;

impl ChangeId {
    /// Returns the ID of a change with only this part.
    pub fn of(part: ChangePart<'_>) -> Self {
        let mut change = Self::default();
        change.add(part);
        change
    }

    /// Adds a part. Of two stamps for one table, the greater covers the other.
    pub fn add(&mut self, part: ChangePart<'_>) {
        let (name, stamp) = match part {
            ChangePart::Table { name, stamp } => (name.to_owned(), stamp),
            ChangePart::Revocation { node, until } => (format!("{REVOCATION_PREFIX}{node}"), until),
        };
        let known = self.0.entry(name).or_default();
        *known = stamp.max(*known);
    }

    /// Returns the parts, sorted by name.
    pub fn parts(&self) -> impl Iterator<Item = ChangePart<'_>> {
        self.0.iter().map(|(name, &stamp)| match name.strip_prefix(REVOCATION_PREFIX) {
            Some(node) => ChangePart::Revocation { node, until: stamp },
            None => ChangePart::Table { name, stamp },
        })
    }

    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for ChangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.0.iter().map(|(name, stamp)| format!("{name}:{stamp}")).collect();
        f.write_str(&parts.join(","))
    }
}

impl FromStr for ChangeId {
    type Err = InvalidChangeId;

    fn from_str(text: &str) -> Result<Self, InvalidChangeId> {
        let mut change = Self::default();
        for part in text.split(',') {
            let (name, stamp) = part.split_once(':').ok_or(InvalidChangeId)?;
            change.add(ChangePart::Table { name, stamp: stamp.parse().map_err(|_| InvalidChangeId)? });
        }
        Ok(change)
    }
}

/// Which of the other members have a change.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Copies {
    /// Empty on a standalone node.
    pub copies: Vec<MemberCopy>,
}

/// One member's copy of the replicated data.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct MemberCopy {
    /// ID of the member.
    pub node: String,
    /// Whether its copy has the change.
    pub state: CopyState,
}

/// Whether a member's copy has a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// It has the change.
    Confirmed,
    /// It lacks the change, and has made progress within five seconds.
    Copying,
    /// It lacks the change or is unknown, although the member is up.
    Behind,
    /// The member is down, and fetches the change when it returns.
    Down,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_keeps_the_latest_stamp_of_each_part() {
        let revocation = ChangePart::Revocation { node: "eu-1", until: 5 };
        let mut change = ChangeId::of(revocation);
        for stamp in [3, 9, 4] {
            change.add(ChangePart::Table { name: "users", stamp });
        }
        let parsed: ChangeId = change.to_string().parse().unwrap();
        assert_eq!(Vec::from_iter(parsed.parts()), [revocation, ChangePart::Table { name: "users", stamp: 9 }]);
        for invalid in ["", "users", "users:", "users:-1", "users:1,"] {
            assert!(invalid.parse::<ChangeId>().is_err(), "{invalid}");
        }
    }
}
