//! Durations in request bodies.

use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Accepts `60.0` as well as `60`, since JSON Schema counts both as integers.
pub(crate) fn whole_seconds<'de, D: Deserializer<'de>>(input: D) -> Result<u32, D::Error> {
    let number = f64::deserialize(input)?;
    let whole = number as u32;
    if f64::from(whole) == number {
        Ok(whole)
    } else {
        Err(D::Error::custom("duration_seconds must be a whole number"))
    }
}
