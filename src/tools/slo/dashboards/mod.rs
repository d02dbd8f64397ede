//! Grafana dashboards.

mod cluster;
mod edge;
mod node;
mod overview;
mod panel;
mod regions;
mod swarms;

use panel::Dashboard;

/// Returns the dashboards written by `tidings slo dashboards`.
pub fn dashboards() -> Vec<Dashboard> {
    vec![
        overview::dashboard(),
        regions::dashboard(),
        edge::dashboard(),
        swarms::dashboard(),
        cluster::dashboard(),
        node::dashboard(),
    ]
}
