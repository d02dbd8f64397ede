//! The service-level objectives.

use documented::{Documented, DocumentedFields};
use serde::{Deserialize, Serialize};

/// The bounds that a latency objective can have, in milliseconds: those of the histogram of announces.
pub const LATENCY_BOUNDS: [u32; 10] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500];
/// Below this, 14.4 times the error budget would be more than 100 %, so that the fastest alert could never fire.
const LEAST: f64 = 0.94;
/// Above this, even a busy tracker has too few failures in a month to count.
const MOST: f64 = 0.999_999;

/// Service-level objectives, over 30 days. `tidings slo rules` turns them into rules for Prometheus; a node itself does
/// nothing with them.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Slo {
    /// The share of requests that must be answered, 0.94 to 0.999999: neither dropped by the kernel or the node, nor
    /// refused for lack of capacity.
    pub availability: f64,
    /// The share of announces that must be answered right, 0.94 to 0.999999: without an error of the tracker, and not from
    /// a state that may be out of date.
    pub correctness: f64,
    /// The share of announces that must be answered in time, 0.94 to 0.999999.
    pub latency: f64,
    /// The time within which a node of the region answers, in milliseconds, 1 to 2500: 1, 5, 10, 25, 50, 100, 250, 500,
    /// 1000 or 2500, by which announces are counted.
    pub latency_region: u32,
    /// The time within which an announce is answered that only another region could answer, in milliseconds, 1 to 2500:
    /// one of the same numbers.
    pub latency_cross_region: u32,
}

impl Default for Slo {
    fn default() -> Self {
        Self { availability: 0.9995, correctness: 0.999, latency: 0.95, latency_region: 100, latency_cross_region: 250 }
    }
}

/// A key with a value that makes no objective, and what to set instead.
type Problem = (&'static [&'static str], String);

impl Slo {
    pub(super) fn check(&self) -> Result<(), Problem> {
        let Self { availability, correctness, latency, latency_region, latency_cross_region } = *self;
        let shares: [(&'static [&'static str], f64); 3] =
            [(&["slo.availability"], availability), (&["slo.correctness"], correctness), (&["slo.latency"], latency)];
        for (key, share) in shares {
            if !(LEAST..=MOST).contains(&share) {
                let [key_name] = key else { continue };
                return Err((key, format!("{key_name} cannot be {share}: set it to {LEAST} to {MOST}")));
            }
        }
        let times: [(&'static [&'static str], u32); 2] =
            [(&["slo.latency_region"], latency_region), (&["slo.latency_cross_region"], latency_cross_region)];
        for (key, time) in times {
            if !LATENCY_BOUNDS.contains(&time) {
                let [key_name] = key else { continue };
                let bounds = LATENCY_BOUNDS.map(|bound| bound.to_string()).join(", ");
                let message = format!("{key_name} cannot be {time}: announces are counted by the bounds {bounds} (ms)");
                return Err((key, message));
            }
        }
        Ok(())
    }
}
