//! Metric linting and alert evaluation with `promtool`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;

use super::binary::command;
use super::metrics::Metrics;

/// Asserts that a `/metrics` response has valid syntax, names, units and help texts.
pub fn check(metrics: &str) {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool is not installed");
    promtool.stdin.take().unwrap().write_all(metrics.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let findings = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && findings.is_empty(), "promtool check metrics: {findings}");
}

/// Replays one node's scrapes, each with its time since the start, and returns the shipped alerts that fire.
///
/// Only series that start with one of `prefixes` are replayed.
pub fn fired_alerts(scrapes: &[(Duration, &Metrics)], prefixes: &[&str]) -> BTreeSet<String> {
    let seconds = scrapes.last().unwrap().0.as_secs() as usize + 2;
    let mut series = BTreeMap::new();
    for (time, metrics) in scrapes {
        for (name, value) in metrics.samples().filter(|(name, _)| prefixes.iter().any(|it| name.starts_with(it))) {
            let values = series.entry(name).or_insert_with(|| vec!["_".to_owned(); seconds]);
            // Rounding up keeps the first scrape, from which counters increase.
            values[time.as_secs_f64().ceil() as usize] = value.to_string();
        }
    }
    let input = series.iter().map(|(name, values)| {
        let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
        json!({ "series": format!("{name}{{job=\"tidings\",instance=\"node\",{labels}"), "values": values.join(" ") })
    });
    // promtool prints the result of a query only if it is unexpected, so the test expects no alerts.
    let query = json!({
        "expr": "count by (alertname) (count_over_time(ALERTS{alertstate=\"firing\"}[1d]))",
        "eval_time": format!("{seconds}s"),
    });
    let test = json!({
        "rule_files": ["rules.yml"],
        "evaluation_interval": "5s",
        "tests": [{ "interval": "1s", "input_series": Vec::from_iter(input), "promql_expr_test": [query] }],
    });
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("rules.yml"), command(None).args(["generate", "rules"]).output().unwrap().stdout)
        .unwrap();
    fs::write(dir.path().join("test.yml"), test.to_string()).unwrap();
    let output = Command::new("promtool").args(["test", "rules", "test.yml"]).current_dir(&dir).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() || text.contains("got:"), "promtool test rules: {text}");
    text.split("alertname=\"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect()
}
