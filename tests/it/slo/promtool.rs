//! Unit tests for the Prometheus rules, run by promtool.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::process::Run;

use crate::slo::cases::{Case, cases};
use crate::slo::{alert_names, rules};

fn promtool(arguments: &[&str], file: &Path) {
    Command::new("promtool").args(arguments).arg(file).succeed();
}

#[test]
fn every_alert_has_a_test_case() {
    assert_covered(&cases());
}

#[test]
#[ignore = "needs promtool"]
fn alerts_fire_and_resolve() {
    let cases = cases();
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("rules.yml"), rules()).unwrap();
    promtool(&["check", "rules"], &dir.path().join("rules.yml"));
    let tests = dir.path().join("tests.yml");
    let groups: Vec<Value> = cases.iter().map(group).collect();
    let file = json!({"rule_files": ["rules.yml"], "evaluation_interval": "1m", "tests": groups});
    fs::write(&tests, file.to_string()).unwrap();
    promtool(&["test", "rules"], &tests);
}

/// Converts a case to a promtool test group.
fn group(case: &Case) -> Value {
    let series = case.series.iter().map(|(series, values)| json!({"series": series, "values": values}));
    let tests = case.expected.iter().map(|(minute, alerts)| {
        let samples = alerts.iter().map(|alert| json!({"labels": sample(alert), "value": 1}));
        json!({
            "expr": "ALERTS{alertstate=\"firing\"}",
            "eval_time": format!("{minute}m"),
            "exp_samples": samples.collect::<Vec<_>>(),
        })
    });
    json!({
        "name": case.name,
        "interval": "30s",
        "input_series": series.collect::<Vec<_>>(),
        "promql_expr_test": tests.collect::<Vec<_>>(),
    })
}

/// Converts `page TidingsStoreFull{limit="peers"}` to the corresponding `ALERTS` series.
fn sample(alert: &str) -> String {
    let (severity, rest) = alert.split_once(' ').unwrap();
    let (name, labels) = rest.split_once('{').unwrap_or((rest, "}"));
    let comma = if labels == "}" { "" } else { "," };
    format!("ALERTS{{alertname=\"{name}\",alertstate=\"firing\",severity=\"{severity}\"{comma}{labels}")
}

/// Asserts that each alert fires and resolves in some case, and that its annotations only use labels that it has.
fn assert_covered(cases: &[Case]) {
    let rules = rules();
    let mut covered = BTreeSet::new();
    for case in cases {
        let fires = |at: usize, alert: &String| case.expected[at].1.contains(alert);
        for (at, (_, alerts)) in case.expected.iter().enumerate() {
            for alert in alerts {
                let name = name_of(alert);
                let ends = case.expected.len();
                if (0..at).any(|earlier| !fires(earlier, alert)) && (at..ends).any(|later| !fires(later, alert)) {
                    covered.insert(name.to_owned());
                }
                let severity = alert.split(' ').next().unwrap();
                for label in labels_of_annotations(&rules, name, severity) {
                    assert!(
                        alert.contains(&format!("{label}=\"")),
                        "{alert} lacks the label {label} used by its annotations"
                    );
                }
            }
        }
    }
    let missing: Vec<&str> = alert_names(&rules).into_iter().filter(|name| !covered.contains(*name)).collect();
    assert!(missing.is_empty(), "alerts without a fire-and-resolve case: {missing:?}");
}

fn name_of(alert: &str) -> &str {
    alert.split([' ', '{']).nth(1).unwrap()
}

/// The labels in the summary of an alert.
fn labels_of_annotations<'a>(rules: &'a str, name: &str, severity: &str) -> Vec<&'a str> {
    let matching = rules
        .split("  - alert: ")
        .skip(1)
        .filter(|text| text.lines().next() == Some(name) && text.contains(&format!("severity: {severity}\n")));
    let labels = matching.flat_map(|text| text.split("$labels.").skip(1));
    labels.map(|rest| rest.split([' ', '}']).next().unwrap()).collect()
}
