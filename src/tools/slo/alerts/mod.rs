//! Alerts for conditions that the SLOs do not cover.
//!
//! None fires during a graceful leave, for three hours after one, or during a restart: expressions exclude nodes
//! reported by `tidings_cluster_node_leaving`, and conditions that are transient after a restart have a `for` clause.

mod cluster;
mod edge;
mod events;
mod node;
mod private;
mod probes;

pub(super) use probes::drained;
use tidings_config::Settings;

use super::alert::Alert;

/// PromQL: 1 for each node that was stopped or has left, otherwise 0.
///
/// Gossip forgets a node after 15 minutes, so the last sample is used for up to three hours. Samples from targets that
/// are down are ignored because they may never be updated.
const LEFT: &str = "max by (node) (last_over_time(tidings_cluster_node_leaving[3h]) and on (job, instance) up == 1)";

/// Returns all alerts except the SLO burn-rate alerts.
pub(crate) fn alerts(settings: &Settings) -> Vec<Alert> {
    let mut alerts = probes::alerts();
    alerts.extend(edge::alerts());
    alerts.extend(cluster::alerts());
    alerts.extend(node::alerts(settings));
    alerts.extend(private::alerts());
    alerts.extend(events::alerts());
    alerts
}
