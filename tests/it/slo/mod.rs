//! Checks the alert rules, dashboards and runbook with promtool, amtool, Prometheus and Alertmanager.

mod cases;
mod catalogue;
mod commands;
mod dashboards;
mod inhibition;
mod live;
mod monitoring;
mod promtool;
mod runbook;
mod shipped;

use std::fs;
use std::path::Path;

use tidings_config::Settings;
use tidings_telemetry::slo;

/// The rules with default settings.
fn rules() -> String {
    tidings_tools::slo::rules(&Settings::default(), slo::RUNBOOK)
}

/// Reads a file relative to the repository root.
fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The names of all alerts, without repeats.
fn alert_names(rules: &str) -> Vec<&str> {
    let mut names: Vec<&str> = rules.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")).collect();
    names.dedup();
    names
}
