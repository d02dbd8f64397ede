//! `tidings generate`: generates Prometheus rules and Grafana dashboards.

mod dashboards;
mod rules;

pub use dashboards::{DASHBOARDS, Dashboard};
pub use rules::rules;
