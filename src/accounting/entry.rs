//! The accounting data of one announce.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use tidings_protocol::Event;

/// A reading of the ledger's clock, in microseconds. It increases with each entry of a node, and advances at the rate of
/// real time. It is ahead of Unix time if any node has ever started with a clock that was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct LedgerTime(pub u64);

impl LedgerTime {
    /// The time before every entry.
    pub const ZERO: Self = Self(0);

    /// Converts milliseconds since the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1000))
    }

    /// Rounds down to a whole second.
    pub(crate) const fn floor(self) -> Self {
        Self(self.0 - self.0 % 1_000_000)
    }

    /// Rounds up to a whole second.
    pub(crate) const fn ceil(self) -> Self {
        Self(self.0.saturating_add(999_999)).floor()
    }

    /// Returns a later time, saturating at the maximum.
    pub const fn plus(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time.as_micros() as u64))
    }

    /// Returns an earlier time, saturating at zero.
    pub const fn minus(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time.as_micros() as u64))
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// The key of an account: one user on one torrent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct AccountId {
    /// The user's ID.
    pub user: u32,
    /// The torrent's ID, which the two info hashes of a hybrid torrent share.
    pub torrent: u64,
}

impl AccountId {
    /// The greatest key.
    pub const MAX: Self = Self { user: u32::MAX, torrent: u64::MAX };

    /// Returns the next key; `None` for [`Self::MAX`].
    pub fn successor(self) -> Option<Self> {
        match self.torrent.checked_add(1) {
            Some(torrent) => Some(Self { torrent, ..self }),
            None => Some(Self { user: self.user.checked_add(1)?, torrent: 0 }),
        }
    }
}

/// A client's byte counters, in a form that only grows until the client resets them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Counters {
    /// The `uploaded` parameter.
    pub uploaded: u64,
    /// `downloaded + corrupt`. libtorrent moves a piece that fails its hash check from the first to the second.
    pub received: u64,
    /// The `corrupt` parameter.
    pub corrupt: u64,
}

impl Counters {
    /// Converts the parameters of an announce.
    pub const fn new(uploaded: u64, downloaded: u64, corrupt: u64) -> Self {
        Self { uploaded, received: downloaded.saturating_add(corrupt), corrupt }
    }

    /// Returns the `downloaded` parameter.
    pub const fn downloaded(self) -> u64 {
        self.received.saturating_sub(self.corrupt)
    }

    pub(crate) fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            uploaded: combine(self.uploaded, other.uploaded),
            received: combine(self.received, other.received),
            corrupt: combine(self.corrupt, other.corrupt),
        }
    }

    /// Returns by how much each counter exceeds that in `other`.
    pub(crate) fn above(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    pub(crate) fn largest(self) -> u64 {
        self.uploaded.max(self.received).max(self.corrupt)
    }
}

/// The percentages at which transferred bytes are credited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Factors {
    /// 200 is double upload.
    pub upload: u8,
    /// 0 is freeleech.
    pub download: u8,
}

impl Default for Factors {
    fn default() -> Self {
        Self { upload: 100, download: 100 }
    }
}

impl Factors {
    /// Returns the factors that favour the user most. Factors are never multiplied.
    pub fn best(self, other: Self) -> Self {
        Self { upload: self.upload.max(other.upload), download: self.download.min(other.download) }
    }
}

/// Details of a client, recorded only for sites that list their peers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Client {
    /// The `peer_id` parameter.
    #[serde(with = "serde_bytes")]
    pub peer_id: [u8; 20],
    /// The source address and the announced port.
    pub addr: SocketAddr,
    /// The HTTP `User-Agent`; empty for UDP.
    pub agent: String,
    /// Whether the client was admitted to the swarm.
    pub is_visible: bool,
}

/// What a client reported in one announce.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Report {
    /// Identifies the client within the account; see [`Report::stream`].
    pub stream: u64,
    /// A hash of the announce URL. Clients keep a separate `tracker id` for each URL.
    pub url: u16,
    /// The `event` parameter.
    #[serde(with = "event_code")]
    pub event: Event,
    /// The absolute counters.
    pub counters: Counters,
    /// Bytes left to download.
    pub left: u64,
    /// The factors in effect at the time of the announce.
    pub factors: Factors,
    /// The stamp of the earlier announce whose `tracker id` the client sent back.
    pub echo: Option<LedgerTime>,
    /// Present only if the site lists its peers.
    pub client: Option<Box<Client>>,
}

impl Report {
    /// Derives a stream ID from the peer ID. Transmission 3 changes its peer ID without resetting its counters, so
    /// Transmission is identified by its `key` parameter instead.
    pub fn stream(peer_id: &[u8; 20], key: &[u8]) -> u64 {
        SipHasher13::new().hash(if peer_id.starts_with(b"-TR") && !key.is_empty() { key } else { peer_id })
    }
}

/// A stamped report.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Entry {
    /// The account to which the report belongs.
    pub account: AccountId,
    /// Assigned once, by the node that received the announce.
    pub stamp: LedgerTime,
    /// That node's wall-clock time, in seconds since the Unix epoch. It is shown, but never decides the order.
    pub time: u32,
    /// The client's report.
    pub report: Report,
}

/// Serializes an event as its number in BEP 15.
pub(crate) mod event_code {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use tidings_protocol::Event;

    const EVENTS: [Event; 5] = [Event::None, Event::Completed, Event::Started, Event::Stopped, Event::Paused];

    pub(crate) fn of(event: Event) -> u8 {
        EVENTS.iter().position(|it| *it == event).unwrap_or_default() as u8
    }

    pub(crate) fn serialize<S: Serializer>(event: &Event, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_u8(of(*event))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Event, D::Error> {
        EVENTS.get(usize::from(u8::deserialize(input)?)).copied().ok_or_else(|| D::Error::custom("unknown event"))
    }
}
