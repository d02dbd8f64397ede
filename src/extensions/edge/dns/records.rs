//! Provider-independent DNS records.

use std::collections::{BTreeMap, BTreeSet};

/// Supported record types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
pub enum RecordType {
    A,
    Aaaa,
    Txt,
}

/// Identifies a record set. `name` has no trailing dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey {
    pub name: String,
    pub kind: RecordType,
}

/// All records of one name and type. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSet {
    /// In seconds.
    pub ttl: u32,
    /// IP addresses, or TXT data in zone file syntax without the outermost quotes (RFC 1035, section 5.1), which
    /// preserves the escapes and string boundaries of foreign records.
    pub values: BTreeSet<String>,
    /// Relative weight of each value. Empty if all weights are equal.
    pub weights: BTreeMap<String, u8>,
}

impl RecordSet {
    /// Creates an unweighted set.
    pub fn new(ttl: u32, values: impl IntoIterator<Item = String>) -> Self {
        Self { ttl, values: values.into_iter().collect(), weights: BTreeMap::new() }
    }

    /// Formats each value with its weight, if any.
    pub fn texts(&self) -> BTreeSet<String> {
        let text = |value: &String| match self.weights.get(value) {
            Some(weight) => format!("{value} (weight {weight})"),
            None => value.clone(),
        };
        self.values.iter().map(text).collect()
    }
}

impl RecordType {
    pub const ALL: [Self; 3] = [Self::A, Self::Aaaa, Self::Txt];
}
