//! Service-level objectives, alerts and dashboards: tables from which the files for Prometheus and Grafana are generated.
//!
//! `objectives` says what is promised and how it is measured; `burn` when an error budget is spent too fast; the `alerts`
//! cover what objectives cannot show. `rules` writes them all for Prometheus, `dashboards` draws them for Grafana.

mod alert;
mod alerts;
mod burn;
mod dashboards;
mod objectives;
mod rules;

pub use alert::{Alert, Severity};
pub use alerts::alerts;
pub use burn::{BURNS, Burn};
pub use dashboards::{Dashboard, Query, dashboards};
pub use objectives::{Objective, objectives};
pub use rules::{RUNBOOK, rules};
