//! The table of alerts for what objectives cannot show.
//!
//! All of them stay silent while a node leaves, is away for up to three hours after it has left, or restarts: expressions exclude
//! nodes for which others report `tidings_cluster_node_leaving`, and what takes a moment after a restart has a `for`.

mod cluster;
mod edge;
mod left;
mod node;
mod probes;

use super::alert::Alert;
use crate::config::Settings;

pub(super) use probes::drained;

/// All alerts besides those of objectives.
pub fn alerts(settings: &Settings) -> Vec<Alert> {
    let mut alerts = probes::alerts();
    alerts.extend(edge::alerts());
    alerts.extend(cluster::alerts());
    alerts.extend(node::alerts(settings));
    alerts
}
