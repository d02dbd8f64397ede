//! `tidings generate`: generates Prometheus rules and Grafana dashboards.

mod rules;

pub use rules::rules;

/// A Grafana dashboard.
pub struct Dashboard {
    pub file_name: &'static str,
    pub json: &'static str,
}

macro_rules! dashboard {
    ($file_name:literal) => {
        Dashboard { file_name: $file_name, json: include_str!(concat!("dashboards/", $file_name)) }
    };
}

/// The dashboards that `tidings generate dashboards` writes.
pub const DASHBOARDS: [Dashboard; 6] = [
    dashboard!("tidings-overview.json"),
    dashboard!("tidings-regions.json"),
    dashboard!("tidings-edge.json"),
    dashboard!("tidings-swarms.json"),
    dashboard!("tidings-cluster.json"),
    dashboard!("tidings-nodes.json"),
];
