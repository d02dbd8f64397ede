//! The value of `telemetry.sample_ratio`.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The default of a setting that otherwise takes a number.
pub(super) const AUTO: &str = "auto";

/// Which announces are traced on arrival.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SampleRatio {
    /// One in 10,000, and at least a few a minute.
    Auto,
    /// Exactly this fraction, from 0 to 1.
    #[serde(untagged)]
    Fixed(f64),
}

impl<'de> Deserialize<'de> for SampleRatio {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) if text == AUTO => Ok(Self::Auto),
            toml::Value::Float(ratio) => Ok(Self::Fixed(ratio)),
            toml::Value::Integer(ratio) => Ok(Self::Fixed(ratio as f64)),
            _ => Err(D::Error::custom("it takes a number, or \"auto\"")),
        }
    }
}
