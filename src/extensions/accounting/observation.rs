//! What the merge rule knows of an announce.

use std::cmp::Ordering;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use tidings_protocol::Event;

use crate::codec::{Reader, Writer};
use crate::entry::{Counters, Factors, LedgerTime, UploadRate};

/// The two clocks of a [`Moment`] may differ by this much through rounding and ordinary skew.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// A stamped announce, without the identity of its client.
///
/// The client gets it as a *receipt* in the `tracker id` of the reply, and sends it back with its next announce. The
/// merge rule then has it even if all nodes have lost it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The announce's position in the order of all announces.
    pub stamp: LedgerTime,
    /// When the announce arrived, in seconds since the Unix epoch.
    pub time: u32,
    /// The `event` parameter.
    pub event: Event,
    /// The absolute counters.
    pub counters: Counters,
    /// Bytes left to download.
    pub left: u64,
    /// The factors in effect.
    pub factors: Factors,
    /// The bound on uploads in effect.
    pub max_rate: UploadRate,
    pub(crate) url: u16,
    /// The stamp in the receipt that it sent back, which is lower than its own.
    pub(crate) echo: Option<LedgerTime>,
}

/// A reading of both clocks. Stamps can jump forward, and a wall clock can be wrong in either direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// The reading of the ledger's clock.
    pub stamp: LedgerTime,
    /// In seconds since the Unix epoch.
    pub time: u32,
}

impl Moment {
    /// Returns the time since `earlier` by the wall clock; `None` if that has gone backwards.
    pub(crate) fn wall_time_since(self, earlier: Self) -> Option<Duration> {
        self.time.checked_sub(earlier.time).map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Returns the stamp, and the seconds by which the wall clock is ahead of it. Those hardly ever change.
    pub(crate) fn fields(self) -> [u64; 2] {
        [self.stamp.0, u64::from(self.time).wrapping_sub(self.stamp.0 / 1_000_000)]
    }

    pub(crate) fn from_fields([stamp, lead]: [u64; 2]) -> Option<Self> {
        Some(Self { stamp: LedgerTime(stamp), time: lead.wrapping_add(stamp / 1_000_000).try_into().ok()? })
    }
}

impl Observation {
    /// Whether the client had the whole torrent and was not leaving.
    pub fn is_seeding(&self) -> bool {
        self.left == 0 && self.event != Event::Stopped
    }

    /// Encodes it in about 20 bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::with_capacity(48));
        writer.record(self.fields(), Self::default().fields());
        writer.0
    }

    /// Decodes the untrusted result of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        Self::from_fields(reader.record(Self::default().fields())?).filter(|_| reader.0.is_empty())
    }

    pub(crate) const fn moment(&self) -> Moment {
        Moment { stamp: self.stamp, time: self.time }
    }

    /// Returns true if a client may send this event first after a reset of its counters. Partial seeds of libtorrent 2
    /// and Transmission 3 and 4 resume with `paused` instead of `started`.
    pub(crate) const fn opens_run(&self) -> bool {
        matches!(self.event, Event::Started | Event::Paused)
    }

    /// Whether the receipts show that the client has sent this announce after `other`, although the stamps do not.
    pub(crate) fn overtakes(&self, other: &Self) -> bool {
        self.stamp <= other.stamp && self.url == other.url && other.echo.is_some() && self.echo > other.echo
    }

    /// Returns a record for delta coding. The stamp comes first.
    pub(crate) fn fields(&self) -> [u64; 11] {
        let [stamp, lead] = self.moment().fields();
        [
            stamp,
            lead,
            self.event as u64,
            self.echo.map_or(0, |echo| stamp.wrapping_sub(echo.0)),
            self.counters.uploaded,
            self.counters.received,
            self.url.into(),
            self.left,
            self.counters.corrupt,
            u16::from_le_bytes([self.factors.upload, self.factors.download]).into(),
            self.max_rate.0.into(),
        ]
    }

    pub(crate) fn from_fields(fields: [u64; 11]) -> Option<Self> {
        let [stamp, lead, event, echo_age, uploaded, received, url, left, corrupt, factors, max_rate] = fields;
        let [upload, download] = u16::try_from(factors).ok()?.to_le_bytes();
        Some(Self {
            stamp: LedgerTime(stamp),
            time: Moment::from_fields([stamp, lead])?.time,
            event: Event::from_code(event)?,
            counters: Counters { uploaded, received, corrupt },
            left,
            factors: Factors { upload, download },
            max_rate: UploadRate(max_rate.try_into().ok()?),
            url: url.try_into().ok()?,
            echo: (echo_age > 0).then_some(LedgerTime(stamp.checked_sub(echo_age)?)),
        })
    }
}

/// Orders by stamp. Two nodes can issue the same stamp, so the contents break ties.
impl Ord for Observation {
    fn cmp(&self, other: &Self) -> Ordering {
        let contents = |observation: &Self| (observation.counters, observation.fields());
        self.stamp.cmp(&other.stamp).then_with(|| contents(self).cmp(&contents(other)))
    }
}

impl PartialOrd for Observation {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for Observation {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Observation {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::decode(&ByteBuf::deserialize(input)?).ok_or_else(|| D::Error::custom("malformed receipt"))
    }
}
