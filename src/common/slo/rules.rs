//! The file of rules for Prometheus.

use std::fmt::Write as _;

use super::alert::{Alert, Severity};
use super::alerts::{alerts, drained};
use super::burn::{BURNS, WINDOWS};
use super::objectives::{Objective, decimal, objectives};
use crate::config::Settings;

/// Where the runbook is; each alert links to the section with its name.
pub const RUNBOOK: &str = "https://github.com/tidings-tracker/tidings/blob/main/docs/runbook.md";

const HEAD: &str = "\
# Rules for Prometheus, as `tidings slo rules` writes them from the objectives in [slo].
# The jobs that scrape nodes and probers are called tidings and tidings-probe.
groups:
";

/// All rules as a YAML file, whose alerts link to the runbook at `runbook`.
pub fn rules(settings: &Settings, runbook: &str) -> String {
    let objectives = objectives(&settings.slo);
    let mut file = HEAD.to_owned();
    group(&mut file, "tidings-slo");
    objectives.iter().for_each(|objective| measure(&mut file, objective));
    let [bad, total] = ["bad", "total"].map(|kind| format!("tidings:slo_{kind}:rate5m"));
    record(&mut file, "tidings:slo_bad:ratio_rate5m", None, &format!("{bad} / {total}"));
    for window in WINDOWS {
        let expr = format!("sum_over_time({bad}[{window}]) / sum_over_time({total}[{window}])");
        record(&mut file, &format!("tidings:slo_bad:ratio_rate{window}"), None, &expr);
    }
    group(&mut file, "tidings-slo-alerts");
    objectives.iter().flat_map(burns).for_each(|(alert, window)| put(&mut file, &alert, Some(window), runbook));
    group(&mut file, "tidings-alerts");
    let (name, expr) = drained();
    record(&mut file, name, None, &expr);
    alerts(settings).iter().for_each(|alert| put(&mut file, alert, None, runbook));
    file
}

/// Records what an objective counts.
fn measure(file: &mut String, objective: &Objective) {
    let slo = Some(objective.id);
    record(file, "tidings:slo_objective:ratio", slo, &format!("vector({})", decimal(objective.share)));
    record(file, "tidings:slo_bad:rate5m", slo, &objective.bad);
    record(file, "tidings:slo_total:rate5m", slo, &objective.total);
}

/// The alerts of an objective, each with its long window.
fn burns(objective: &Objective) -> Vec<(Alert, &'static str)> {
    let budget = decimal(1.0 - objective.share);
    let alert = BURNS.map(|burn| {
        let above = |window: &str| {
            let id = objective.id;
            format!("tidings:slo_bad:ratio_rate{window}{{slo=\"{id}\"}} > {} * {budget}", burn.rate)
        };
        let happens = match burn.severity {
            Severity::Page => "At this rate the budget of a month is gone within days: users notice now.",
            Severity::Ticket => "At this rate the objective is missed at the end of the month.",
        };
        let alert = Alert {
            name: objective.alert,
            severity: burn.severity,
            hold: "0s",
            expr: format!("{}\nand {}", above(burn.long), above(burn.short)),
            summary: format!("Objective in danger: {}", objective.promise),
            description: happens,
        };
        (alert, burn.long)
    });
    alert.into()
}

// Writing to a string does not fail.

fn group(file: &mut String, name: &str) {
    let _ = writeln!(file, "- name: {name}\n  interval: 30s\n  rules:");
}

fn record(file: &mut String, name: &str, slo: Option<&str>, expr: &str) {
    let _ = writeln!(file, "  - record: {name}");
    expression(file, expr);
    if let Some(slo) = slo {
        let _ = writeln!(file, "    labels:\n      slo: {slo}");
    }
}

fn put(file: &mut String, alert: &Alert, window: Option<&str>, runbook: &str) {
    let _ = writeln!(file, "  - alert: {}", alert.name);
    expression(file, &alert.expr);
    if alert.hold != "0s" {
        let _ = writeln!(file, "    for: {}", alert.hold);
    }
    let _ = writeln!(file, "    labels:\n      severity: {}", alert.severity.label());
    if let Some(window) = window {
        let _ = writeln!(file, "      window: {window}");
    }
    let url = format!("{runbook}#{}", alert.name.to_lowercase());
    let _ = writeln!(file, "    annotations:");
    for (name, text) in [("summary", &*alert.summary), ("description", alert.description), ("runbook_url", &url)] {
        // Every JSON string is a valid YAML string.
        let _ = writeln!(file, "      {name}: {}", serde_json::Value::from(text));
    }
}

fn expression(file: &mut String, expr: &str) {
    let _ = writeln!(file, "    expr: |-");
    for line in expr.lines() {
        let _ = writeln!(file, "      {line}");
    }
}
