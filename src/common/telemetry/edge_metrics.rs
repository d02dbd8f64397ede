//! Every metric of a site's agent (`tidings edge run`) by name.

use super::metrics::{Metric, catalogue, counter, gauge};

catalogue! {
pub const HEALTHY: Metric = gauge("tidings_edge_healthy", &[], "Whether the tracker of this site serves clients.");
pub const PREFERRED: Metric =
    gauge("tidings_edge_preferred", &[], "Whether the site's preferred routes are on, so that traffic comes.");
pub const DRAINED: Metric = gauge("tidings_edge_drained", &[], "Whether an operator keeps traffic away.");
pub const CHECKS: Metric = counter("tidings_edge_checks_total", &["outcome"], "Checks that passed and failed.");
pub const CHANGES: Metric =
    counter("tidings_edge_changes_total", &[], "How often the preferred routes were turned on or off.");
pub const BIRD_ERRORS: Metric =
    counter("tidings_edge_bird_errors_total", &[], "Commands that BIRD did not carry out; they are sent again.");
}
