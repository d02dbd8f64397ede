//! Changes of the lists that all nodes share, and what may be in these lists.

use std::fmt;
use std::str::{self, FromStr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use utoipa::ToSchema;

use tidings_protocol::InfoHash;

/// The most entries of a change.
pub const MAX_ENTRIES: usize = 32_768;
/// The most characters of the author of a change.
pub const MAX_AUTHOR: usize = 64;
/// The most characters of its reason.
pub const MAX_REASON: usize = 256;
/// The most bytes of a play.
pub const MAX_PLAY: usize = 16_384;

/// In the list of blocked clients, marks an entry as the beginning of a user agent rather than of a peer id.
pub(super) const AGENT: &str = "agent:";
/// The longest beginning of a user agent, in bytes.
const MAX_AGENT: usize = 64;

/// What operators change while nodes run: the lists, and with them the end of emergency mode, the certificate for
/// HTTPS, and plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ListName {
    /// Info hashes that are not served.
    DeniedTorrents,
    /// Info hashes that are served while `access_list.mode` is `allow`.
    AllowedTorrents,
    /// Networks whose clients are not served.
    BlockedNetworks,
    /// Client programs that are not served, by the first bytes of their peer ids or user agents.
    BlockedClients,
    /// Has one entry while the nodes are in emergency mode: when it ends.
    Emergency,
    /// Has the certificate for HTTPS as its one entry.
    Certificate,
    /// What operators and the agents of sites have published (`tidings edge`).
    Plays,
}

/// What a change does with its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListAction {
    /// Puts them into the list.
    Add,
    /// Takes them out.
    Remove,
    /// Makes them the whole list.
    Replace,
}

/// The time of a change in milliseconds since the Unix epoch, and a random number. Later changes have greater ids, and
/// of two changes to an entry the one with the greater id holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct ChangeId(pub [u8; 16]);

/// A change as it is stored, and as it goes from node to node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Change {
    pub id: ChangeId,
    pub list: ListName,
    pub action: ListAction,
    /// Who made it.
    pub author: String,
    /// Why.
    pub reason: String,
    /// See [`Entries::pack`].
    pub entries: ByteBuf,
    /// In a replacement of several parts, of which this is the last one: its first part, before which changes are void.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<ChangeId>,
}

impl Change {
    /// If it replaces the list: changes to the list before this id are void.
    pub fn voids_before(&self) -> Option<ChangeId> {
        (self.action == ListAction::Replace).then(|| self.since.map_or(self.id, |since| since.min(self.id)))
    }

    /// Whether its author and reason are as short as those that a node accepts from operators.
    pub fn has_short_texts(&self) -> bool {
        self.author.chars().count() <= MAX_AUTHOR && self.reason.chars().count() <= MAX_REASON
    }
}

/// Entries of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entries {
    InfoHashes(Vec<InfoHash>),
    Networks(Vec<IpNet>),
    /// First bytes of peer ids, in printable ASCII, and of user agents, after [`AGENT`].
    Clients(Vec<String>),
    /// Times in milliseconds since the Unix epoch.
    Times(Vec<u64>),
    /// Hexadecimal digits that only the nodes can read.
    Sealed(Vec<String>),
    /// Lines that only the agents of sites understand.
    Plays(Vec<String>),
}

/// The text is not the name of a list.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("there are the lists denied-torrents, allowed-torrents, blocked-networks and blocked-clients")]
pub struct NoSuchList;

/// A text is not an entry of the list.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{entry:?} is not {expected}")]
pub struct NotAnEntry {
    entry: String,
    expected: &'static str,
}

impl ListName {
    /// The lists whose entries operators write.
    pub const ALL: [Self; 4] =
        [Self::DeniedTorrents, Self::AllowedTorrents, Self::BlockedNetworks, Self::BlockedClients];

    /// As in commands, paths and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DeniedTorrents => "denied-torrents",
            Self::AllowedTorrents => "allowed-torrents",
            Self::BlockedNetworks => "blocked-networks",
            Self::BlockedClients => "blocked-clients",
            Self::Emergency => "emergency",
            Self::Certificate => "certificate",
            Self::Plays => "plays",
        }
    }
}

impl fmt::Display for ListName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ListName {
    type Err = NoSuchList;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|list| list.as_str() == text).ok_or(NoSuchList)
    }
}

impl ChangeId {
    pub fn new(millis: u64, random: u64) -> Self {
        Self(u128::to_be_bytes(u128::from(millis) << 64 | u128::from(random)))
    }

    /// When the change was made, in milliseconds since the Unix epoch.
    pub fn millis(self) -> u64 {
        (u128::from_be_bytes(self.0) >> 64) as u64
    }

    /// Its part in the digest of a set of changes, which shows nodes whether they have the same set.
    pub fn digest(self) -> u64 {
        // The random half is enough to tell sets apart, as no node gains by hiding a change from others, which trust it.
        self.millis().rotate_left(32) ^ u128::from_be_bytes(self.0) as u64
    }
}

impl Entries {
    /// Reads entries as operators write them.
    ///
    /// # Errors
    /// When one of the texts is not an entry of the list.
    pub fn parse<'a>(list: ListName, texts: impl Iterator<Item = &'a str>) -> Result<Self, NotAnEntry> {
        fn all<'a, T>(
            mut texts: impl Iterator<Item = &'a str>,
            expected: &'static str,
            parse: impl Fn(&str) -> Option<T>,
        ) -> Result<Vec<T>, NotAnEntry> {
            let parse = |text: &str| parse(text.trim()).ok_or_else(|| NotAnEntry { entry: text.into(), expected });
            texts.try_fold(Vec::new(), |mut all, text| {
                all.push(parse(text)?);
                Ok(all)
            })
        }
        Ok(match list {
            ListName::DeniedTorrents | ListName::AllowedTorrents => {
                Self::InfoHashes(all(texts, "an info hash of 40 hexadecimal digits", |text| text.parse().ok())?)
            }
            ListName::BlockedNetworks => Self::Networks(all(texts, "a network or an address", parse_network)?),
            ListName::BlockedClients => Self::Clients(all(
                texts,
                "the beginning of a peer id, such as -XX0012-, of 1 to 20 printable characters, or of a user agent, such as agent:Bad/1",
                parse_client,
            )?),
            ListName::Emergency => Self::Times(all(texts, "a time in milliseconds", |text| text.parse().ok())?),
            ListName::Certificate => {
                let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
                Self::Sealed(all(texts, "a sealed certificate", |text| is_hex(text).then(|| text.to_owned()))?)
            }
            ListName::Plays => Self::Plays(all(texts, "a line of at most 16 KiB", parse_play)?),
        })
    }

    /// Info hashes of 20 bytes one after the other, or lines of text.
    pub fn pack(&self) -> Vec<u8> {
        match self {
            Self::InfoHashes(hashes) => hashes.iter().flat_map(|hash| hash.0).collect(),
            Self::Networks(nets) => nets.iter().map(IpNet::to_string).collect::<Vec<_>>().join("\n").into(),
            Self::Clients(_) | Self::Times(_) | Self::Sealed(_) | Self::Plays(_) => self.texts().join("\n").into(),
        }
    }

    /// The inverse of [`Entries::pack`]; `None` if these are not entries of the list.
    pub fn unpack(list: ListName, packed: &[u8]) -> Option<Self> {
        if matches!(list, ListName::DeniedTorrents | ListName::AllowedTorrents) {
            let (hashes, rest) = packed.as_chunks::<20>();
            return rest.is_empty().then(|| Self::InfoHashes(hashes.iter().copied().map(InfoHash).collect()));
        }
        Self::parse(list, str::from_utf8(packed).ok()?.lines()).ok()
    }

    pub fn len(&self) -> usize {
        match self {
            Self::InfoHashes(hashes) => hashes.len(),
            Self::Networks(nets) => nets.len(),
            Self::Clients(clients) => clients.len(),
            Self::Times(times) => times.len(),
            Self::Sealed(texts) | Self::Plays(texts) => texts.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// As operators read them.
    pub fn texts(&self) -> Vec<String> {
        match self {
            Self::InfoHashes(hashes) => hashes.iter().map(InfoHash::to_string).collect(),
            Self::Networks(nets) => nets.iter().map(IpNet::to_string).collect(),
            Self::Clients(clients) => clients.clone(),
            Self::Times(times) => times.iter().map(u64::to_string).collect(),
            Self::Sealed(texts) | Self::Plays(texts) => texts.clone(),
        }
    }
}

fn parse_network(text: &str) -> Option<IpNet> {
    let net = text.parse().ok().or_else(|| Some(IpNet::from(text.parse::<std::net::IpAddr>().ok()?)))?;
    Some(net.trunc())
}

fn parse_client(text: &str) -> Option<String> {
    let is_client = match text.strip_prefix(AGENT) {
        Some(agent) => {
            (1..=MAX_AGENT).contains(&agent.len()) && agent.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        }
        None => (1..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()),
    };
    is_client.then(|| text.to_owned())
}

fn parse_play(text: &str) -> Option<String> {
    ((1..=MAX_PLAY).contains(&text.len()) && !text.chars().any(char::is_control)).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_are_read_as_operators_write_them() {
        let parsed = |list, text: &str| Entries::parse(list, text.split(' ')).map(|entries| entries.texts());
        let hash = "ab".repeat(20);
        assert_eq!(parsed(ListName::DeniedTorrents, &hash.to_uppercase()).unwrap(), [hash]);
        let nets = parsed(ListName::BlockedNetworks, "203.0.113.7/24 203.0.113.7 2001:db8::1").unwrap();
        assert_eq!(nets, ["203.0.113.0/24", "203.0.113.7/32", "2001:db8::1/128"]);
        assert_eq!(parsed(ListName::BlockedClients, "-XX0012-").unwrap(), ["-XX0012-"]);
        let error = parsed(ListName::BlockedNetworks, "203.0.113.0/24 example.org").unwrap_err().to_string();
        assert_eq!(error, r#""example.org" is not a network or an address"#);
        assert!(parsed(ListName::BlockedClients, &"x".repeat(21)).is_err());
        assert!(parsed(ListName::BlockedClients, "").is_err());
        assert_eq!(parsed(ListName::BlockedClients, "agent:Bad/1").unwrap(), ["agent:Bad/1"]);
        assert!(parsed(ListName::BlockedClients, "agent:").is_err());
    }

    proptest! {
        #[test]
        fn what_is_packed_can_be_unpacked(hashes in prop::collection::vec(prop::array::uniform20(any::<u8>()), 0..5), clients in prop::collection::vec("[!-~]{1,20}", 0..5)) {
            for (list, entries) in [
                (ListName::DeniedTorrents, Entries::InfoHashes(hashes.into_iter().map(InfoHash).collect())),
                (ListName::BlockedClients, Entries::Clients(clients)),
            ] {
                prop_assert_eq!(Entries::unpack(list, &entries.pack()), Some(entries));
            }
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = ListName::ALL.map(|list| Entries::unpack(list, &bytes));
        }
    }
}
