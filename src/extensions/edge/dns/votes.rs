//! Lets DNS agents agree on an address through the name servers, which they reach even if they cannot reach each other.
//!
//! An agent that wants to remove an address says so at its first failed check, with the TXT value
//! `down ADDRESS EXPIRY`. Any agent that still reaches the address objects with `up ADDRESS EXPIRY`, long before the
//! last failed check. Votes exist only during a dispute, and those of a dead agent expire.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::records::RecordSet;

/// In seconds. Agents read the authoritative servers, so caching does not delay a vote.
const TTL: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Vote {
    Up,
    Down,
}

/// The votes on one name server, each with its expiry in Unix seconds.
#[derive(Debug, Default)]
pub(super) struct Votes(BTreeMap<(Vote, IpAddr), u32>);

impl Votes {
    /// Reads the votes that have not expired by `now`, and ignores any other value.
    pub(super) fn read(set: Option<&RecordSet>, now: u32) -> Self {
        let parse = |value: &String| match value.split(' ').collect::<Vec<_>>()[..] {
            [vote, address, expiry] => Some(((vote.parse().ok()?, address.parse().ok()?), expiry.parse().ok()?)),
            _ => None,
        };
        let values = set.into_iter().flat_map(|set| &set.values);
        Self(values.filter_map(parse).filter(|(_, expiry)| *expiry > now).collect())
    }

    pub(super) fn has(&self, vote: Vote, address: IpAddr) -> bool {
        self.0.contains_key(&(vote, address))
    }

    pub(super) fn cast(&mut self, vote: Vote, address: IpAddr, expiry: u32) {
        self.0.insert((vote, address), expiry);
    }

    /// Returns `None` if there is no vote.
    pub(super) fn record_set(&self) -> Option<RecordSet> {
        let values = self.0.iter().map(|((vote, address), expiry)| format!("{vote} {address} {expiry}"));
        (!self.0.is_empty()).then(|| RecordSet::new(TTL, values))
    }
}
