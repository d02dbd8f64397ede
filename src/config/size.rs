//! Serde support for byte counts written with a unit, such as `"64MiB"`.

use bytesize::ByteSize;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

/// Formats `bytes` in the largest binary unit that divides it. [`ByteSize`] rounds, so it would not round-trip.
pub(super) fn format(bytes: u64) -> String {
    [("GiB", bytesize::GIB), ("MiB", bytesize::MIB), ("KiB", bytesize::KIB)]
        .into_iter()
        .find(|&(_, factor)| bytes != 0 && bytes.is_multiple_of(factor))
        .map_or_else(|| format!("{bytes}B"), |(unit, factor)| format!("{}{unit}", bytes / factor))
}

pub(super) fn serialize<S: Serializer>(bytes: &usize, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format(*bytes as u64))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    let text = String::deserialize(deserializer)?;
    let size: ByteSize = text.parse().map_err(|_| D::Error::custom("expected a size in B, KiB, MiB or GiB"))?;
    size.as_u64().try_into().map_err(D::Error::custom)
}
