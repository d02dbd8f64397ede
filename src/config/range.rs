//! Valid ranges of integer, duration and size settings.

use std::fmt;
use std::time::Duration;

use super::declare::Key;
use super::error::ValidationError;
use super::settings::Settings;
use super::size;

/// The inclusive bounds of one setting. Displays as `1s to 1h`.
pub(super) struct Range {
    /// The setting, as `section.key`.
    pub(super) key: &'static str,
    pub(super) unit: Unit,
    pub(super) min: u64,
    pub(super) max: u64,
    /// Reads the setting as a count, bytes or nanoseconds.
    pub(super) get: fn(&Settings) -> i128,
}

/// The unit of a range's bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    Bytes,
    Millis,
    Seconds,
    /// Seconds without a fraction, for values that the protocol or the store represents as integers.
    WholeSeconds,
}

impl Unit {
    /// Converts a bound to a count, bytes or nanoseconds.
    fn scale(self, bound: u64) -> i128 {
        let factor = match self {
            Self::Count | Self::Bytes => 1,
            Self::Millis => 1_000_000,
            Self::Seconds | Self::WholeSeconds => 1_000_000_000,
        };
        i128::from(bound) * factor
    }

    /// Formats a scaled value in configuration syntax.
    fn format(self, value: i128) -> String {
        match self {
            Self::Count => value.to_string(),
            Self::Bytes => size::format(value as u64),
            Self::Millis | Self::Seconds | Self::WholeSeconds => {
                format_duration(Duration::from_nanos_u128(value.unsigned_abs()))
            }
        }
    }
}

impl Range {
    pub(super) fn all() -> impl Iterator<Item = &'static Self> {
        Key::all().filter_map(|key| key.range.as_ref())
    }

    pub(super) fn check(&'static self, settings: &Settings) -> Result<(), ValidationError> {
        self.check_value((self.get)(settings))
    }

    /// Checks a count, bytes or nanoseconds.
    pub(super) fn check_value(&'static self, value: i128) -> Result<(), ValidationError> {
        let Self { key, unit, min, max, .. } = self;
        let is_fractional = *unit == Unit::WholeSeconds && value % unit.scale(1) != 0;
        if (unit.scale(*min)..=unit.scale(*max)).contains(&value) && !is_fractional {
            return Ok(());
        }
        let value = unit.format(value);
        let default = unit.format((self.get)(&Settings::default()));
        let message = format!("{key} cannot be {value}: expected {self}, for example {default}");
        Err(ValidationError::new(std::slice::from_ref(key), message))
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [min, max] = [self.min, self.max].map(|bound| self.unit.format(self.unit.scale(bound)));
        let step = if self.unit == Unit::WholeSeconds { " in whole seconds" } else { "" };
        write!(f, "{min} to {max}{step}")
    }
}

/// Formats a duration with days as the largest unit, because humantime's months are 30.44 days long.
pub(super) fn format_duration(duration: Duration) -> String {
    let days = duration.as_secs() / 86_400;
    let rest = duration - Duration::from_secs(days * 86_400);
    match days {
        0..30 => humantime::format_duration(duration).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", humantime::format_duration(rest)),
    }
}
