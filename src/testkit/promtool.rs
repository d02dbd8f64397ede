//! Metric linting with `promtool`.

use std::io::Write;
use std::process::{Command, Stdio};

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
