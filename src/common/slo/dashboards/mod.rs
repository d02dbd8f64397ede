//! Dashboards for Grafana.

mod cluster;
mod edge;
mod node;
mod overview;
mod panel;
mod regions;
mod swarms;

pub use panel::{Dashboard, Query};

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
