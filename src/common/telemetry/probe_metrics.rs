//! Every metric of a prober (`tidings probe --listen`) by name. Operators choose the targets, and so bound the labels.

use super::metrics::{Metric, catalogue, counter, gauge};

catalogue! {
pub const SUCCESS: Metric = gauge(
    "tidings_probe_success",
    &["vantage", "module", "target"],
    "Whether the last probe of a target passed.",
);
pub const DURATION: Metric = gauge(
    "tidings_probe_duration_seconds",
    &["vantage", "module", "target"],
    "How long the last probe of a target took.",
);
pub const PHASE_DURATION: Metric = gauge(
    "tidings_probe_phase_duration_seconds",
    &["vantage", "module", "target", "phase"],
    "How long a phase of the last probe took: resolve, connect, announce, re-announce, scrape, share, stopped, replication.",
);
pub const FAILURE: Metric = gauge(
    "tidings_probe_failure",
    &["vantage", "module", "target", "reason"],
    "1 for each reason why the last probe failed, by the words of `tidings probe --json`; absent if it passed.",
);
pub const NODE: Metric = gauge(
    "tidings_probe_node_info",
    &["vantage", "module", "target", "node", "region"],
    "The nodes that answered the last probe, as far as they identified themselves; always 1.",
);
pub const ADDRESSES: Metric = gauge(
    "tidings_probe_addresses",
    &["vantage", "module", "target", "family"],
    "Addresses of the target's name.",
);
pub const ADDRESS_SUCCESS: Metric = gauge(
    "tidings_probe_address_success",
    &["vantage", "module", "target", "address"],
    "Whether the last probe of one address of the target's name passed.",
);
pub const CERTIFICATE_EXPIRY: Metric = gauge(
    "tidings_probe_certificate_expiry_timestamp_seconds",
    &["vantage", "module", "target"],
    "When the first certificate of the target's chain expires, in seconds since the Unix epoch.",
);
pub const ROUNDS: Metric = counter(
    "tidings_probe_rounds_total",
    &["vantage", "module", "target", "outcome"],
    "Probes of a target that passed or failed, since the prober started.",
);
}
