//! Valid ranges of integer, duration and size settings.

use std::fmt;
use std::time::Duration;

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
    get: fn(&Settings) -> i128,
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
    /// Looks up the range of `section.key`.
    pub(super) fn of(key: &str) -> Option<&'static Self> {
        RANGES.iter().find(|range| range.key == key)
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

/// Builds a [`Range`] whose key and accessor are derived from the same field path.
macro_rules! range {
    (@value Count, $field:expr) => { $field as i128 };
    (@value Bytes, $field:expr) => { $field as i128 };
    (@value $time:ident, $field:expr) => { $field.as_nanos() as i128 };
    ($section:ident.$key:ident, $unit:ident, $min:expr, $max:expr) => {
        Range {
            key: concat!(stringify!($section), ".", stringify!($key)),
            unit: Unit::$unit,
            min: $min,
            max: $max,
            get: |settings| range!(@value $unit, settings.$section.$key),
        }
    };
}

pub(super) static RANGES: &[Range] = &[
    range!(node.snapshot_interval, Seconds, 1, 3600),
    range!(node.startup_timeout, Seconds, 0, 3600),
    range!(node.shutdown_delay, Seconds, 0, 3600),
    range!(announce.interval, WholeSeconds, 1, 28_000),
    range!(announce.min_interval, WholeSeconds, 0, 28_000),
    range!(announce.max_numwant, Count, 1, 10_000),
    // The store keeps ages in 15 bits; the longest interval plus jitter must fit.
    range!(announce.peer_ttl, WholeSeconds, 1, 32_000),
    range!(announce.threads, Count, 0, 1024),
    range!(announce.batch_delay, Millis, 0, 10),
    range!(announce.webtorrent_interval, WholeSeconds, 1, 3600),
    range!(limits.max_udp_reply_size, Bytes, 256, 65_507),
    range!(limits.max_in_flight, Count, 16, 1_048_576),
    range!(limits.max_swarms, Count, 0, 1_000_000_000),
    range!(limits.max_peers, Count, 0, 1_000_000_000),
    range!(limits.max_peers_per_host, Count, 0, 1_000_000_000),
    // Counts in large swarms are approximate.
    range!(limits.max_swarm_peers_per_host, Count, 128, 16_000_000),
    range!(limits.max_hint_queue_size, Bytes, 0, 4 << 30),
    range!(limits.max_http_connections, Count, 1, 1_048_576),
    range!(limits.max_connection_memory, Bytes, 0, 1 << 40),
    range!(limits.max_connection_memory_per_prefix, Bytes, 256 << 10, 1 << 40),
    range!(limits.http_idle_timeout, Seconds, 1, 3600),
    range!(rate_limit.requests_per_second, Count, 0, 10_000),
    range!(rate_limit.burst, WholeSeconds, 1, 3600),
    range!(rate_limit.torrent_announces_per_second, Count, 0, 1_000_000),
    range!(private.upload_factor, Count, 0, 255),
    range!(private.download_factor, Count, 0, 255),
    range!(private.max_upload_rate, Bytes, 1 << 20, 1 << 40),
    range!(private.token_key_rotation, WholeSeconds, 1, 365 * 86_400),
    range!(private.max_token_lifetime, WholeSeconds, 60, 3650 * 86_400),
    range!(private.checkpoint_interval, Seconds, 1, 3600),
    range!(unit3d.flush_interval, Millis, 100, 5000),
    range!(unit3d.sync_interval, Seconds, 1, 86_400),
    range!(events.max_size, Bytes, 1 << 20, 1 << 40),
    range!(events.retention, Seconds, 60, 365 * 86_400),
    range!(emergency.interval, WholeSeconds, 1, 10_800),
    range!(emergency.max_requests_per_second, Count, 0, 100_000_000),
    range!(cluster.certificate_validity, WholeSeconds, 20, 315_576_000),
    range!(cluster.partitions, Count, 1, 32_768),
    range!(cluster.replicas_per_region, Count, 1, 16),
    range!(cluster.advertise_gossip_port, Count, 0, 65_535),
    range!(cluster.advertise_rpc_port, Count, 0, 65_535),
    range!(cluster.weight, Count, 0, 100),
    range!(cluster.hedge_delay, Millis, 1, 10_000),
    range!(cluster.request_timeout, Millis, 10, 10_000),
    // Gossip retains a dead node for longer than the maximum.
    range!(cluster.rebalance_delay, Seconds, 1, 300),
    range!(cluster.leave_timeout, Seconds, 0, 3600),
    range!(telemetry.trace_buffer_size, Bytes, 0, 1 << 30),
    range!(telemetry.slow_threshold, Millis, 1, 60_000),
    range!(slo.region_latency_threshold, Millis, 1, 2500),
    range!(slo.cross_region_latency_threshold, Millis, 1, 2500),
];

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
