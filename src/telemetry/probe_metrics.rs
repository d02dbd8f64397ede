//! The metric catalogue of the prober (`tidings probe --listen`). The configured targets bound label cardinality.

use super::metrics::{Metric, catalogue, counter, gauge};

catalogue! {
pub const SUCCESS: Metric =
    gauge("tidings_probe_success", &["vantage", "module", "target"], "Whether the last probe of a target passed.");
pub const DURATION: Metric = gauge(
    "tidings_probe_duration_seconds",
    &["vantage", "module", "target"],
    "Duration of the last probe of a target.",
);
pub const PHASE_DURATION: Metric = gauge(
    "tidings_probe_phase_duration_seconds",
    &["vantage", "module", "target", "phase"],
    "Duration of each phase of the last probe.",
);
pub const FAILURE: Metric = gauge(
    "tidings_probe_failure",
    &["vantage", "module", "target", "reason"],
    "1 for each failure reason of the last probe, as named by `tidings probe --json`; absent on success.",
);
pub const RETRANSMISSIONS: Metric = gauge(
    "tidings_probe_retransmissions",
    &["vantage", "module", "target"],
    "UDP requests that the last probe had to send again.",
);
pub const LOSS: Metric = gauge(
    "tidings_probe_loss_ratio",
    &["vantage", "module", "target"],
    "Fraction of the last probe's 64 sampled UDP requests that got no reply.",
);
pub const NODE: Metric = gauge(
    "tidings_probe_node_info",
    &["vantage", "module", "target", "node", "region"],
    "Nodes that identified themselves in the last probe; always 1.",
);
pub const ADDRESSES: Metric = gauge(
    "tidings_probe_addresses",
    &["vantage", "module", "target", "family"],
    "Number of the target's addresses that were probed.",
);
pub const ADDRESS_SUCCESS: Metric = gauge(
    "tidings_probe_address_success",
    &["vantage", "module", "target", "address"],
    "Whether the last probe of a resolved address passed.",
);
pub const ADDRESS_UNTRIED: Metric = gauge(
    "tidings_probe_address_untried",
    &["vantage", "module", "target", "address"],
    "1 for an address of the target that was not probed, because the prober has no route to it.",
);
pub const CERTIFICATE_EXPIRY: Metric = gauge(
    "tidings_probe_certificate_expiry_timestamp_seconds",
    &["vantage", "module", "target"],
    "Earliest expiry in the target's certificate chain, as Unix time.",
);
pub const CERTIFICATE_LIFETIME: Metric = gauge(
    "tidings_probe_certificate_lifetime_seconds",
    &["vantage", "module", "target"],
    "Length of the validity period of the target's certificate.",
);
pub const ROUNDS: Metric =
    counter("tidings_probe_rounds_total", &["vantage", "module", "target", "outcome"], "Probes by outcome.");
}
