//! Text for health conditions, shared by `status`, `lookup` and `top`.

use tidings_api::{Condition, UnservedRequests};

/// Formats a condition on one line.
pub fn line(condition: &Condition) -> String {
    format!("{}: {} ({}): {}", condition.severity.as_str(), condition.name, condition.subject, condition.cause)
}

/// Lists conditions, each followed by its runbook link.
pub fn list(conditions: &[Condition]) -> String {
    conditions.iter().map(|condition| format!("{}.\n  {}\n", line(condition), condition.runbook)).collect()
}

/// Summarises the requests that were not served on one line; empty if there were none.
pub fn unserved(requests: &[UnservedRequests]) -> String {
    if requests.is_empty() {
        return String::new();
    }
    let counts: Vec<_> = requests.iter().map(|it| format!("{} {}", it.count, it.reason)).collect();
    format!("Not served in the last minute: {}. See `tidings trace --refused --failed`.\n", counts.join(", "))
}
