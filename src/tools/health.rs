//! Text for health conditions and recent changes, shared by `status`, `lookup` and `doctor`.

use anyhow::anyhow;
use tidings_api::NodesReport;
use tidings_api::{Condition, MergedChange, RecentChange, Severity, UnservedRequests};

use crate::failure::Failure;
use crate::output::counted;

/// Decides the exit code of `status` and `doctor`.
///
/// # Errors
/// If a condition is an error.
pub fn verdict(conditions: &[Condition]) -> Result<(), Failure> {
    let causes = conditions.iter().filter(|condition| condition.caused_by.is_none());
    match causes.filter(|cause| cause.severity == Severity::Error).count() {
        0 => Ok(()),
        errors => Err(anyhow!("the cluster is degraded: {} above", counted(errors, "error", "errors")).into()),
    }
}

/// Lists the conditions, or says that there are none.
pub fn summary(conditions: &[Condition]) -> String {
    if conditions.is_empty() { "No health condition is raised.\n".into() } else { list(conditions) }
}

/// Formats a condition on one line.
fn line(condition: &Condition) -> String {
    format!("{}: {} ({}): {}", condition.severity.as_str(), condition.name, condition.subject, condition.cause)
}

/// Lists the causes, each followed by its runbook link and its effects. Similar ones without effects share an entry.
pub(crate) fn list(conditions: &[Condition]) -> String {
    let groups = Condition::groups(conditions);
    let alone = fold(groups.iter().filter(|group| group.effects.is_empty()).map(|group| group.cause));
    let mut out = String::new();
    for group in &groups {
        if !group.effects.is_empty() {
            out += &format!("{}.\n  {}\n  Effects:\n", line(group.cause), group.cause.runbook);
            for effect in fold(group.effects.iter().copied()) {
                out += &format!("    {}.\n", effect.line());
            }
        } else if let Some(similar) = alone.iter().find(|similar| similar.first == group.cause) {
            out += &format!("{}.\n  {}\n", similar.line(), group.cause.runbook);
        }
    }
    out
}

/// Conditions that differ only in their subjects and numbers.
struct Similar<'a> {
    first: &'a Condition,
    other_subjects: Vec<&'a str>,
}

impl Similar<'_> {
    fn line(&self) -> String {
        if self.other_subjects.is_empty() {
            line(self.first)
        } else {
            format!("{}; likewise {}", line(self.first), self.other_subjects.join(", "))
        }
    }
}

fn fold<'a>(conditions: impl Iterator<Item = &'a Condition>) -> Vec<Similar<'a>> {
    let pattern = |it: &Condition| (it.name.clone(), it.severity, it.wording().replace(char::is_numeric, ""));
    let mut sets: Vec<Similar<'a>> = Vec::new();
    for condition in conditions {
        match sets.iter_mut().find(|set| pattern(set.first) == pattern(condition)) {
            Some(set) => set.other_subjects.push(&condition.subject),
            None => sets.push(Similar { first: condition, other_subjects: Vec::new() }),
        }
    }
    sets
}

/// Summarises the requests that were not served on one line; empty if there were none.
pub fn unserved(requests: &[UnservedRequests]) -> String {
    if requests.is_empty() {
        return String::new();
    }
    let counts: Vec<_> = requests.iter().map(|it| format!("{} {}", it.count, it.reason)).collect();
    format!("Not served in the last minute: {}. See `tidings trace --refused --failed`.\n", counts.join(", "))
}

const MAX_CHANGES: usize = 5;
/// Further nodes are only counted.
const MAX_NAMED_NODES: usize = 4;

/// Lists the first few changes after a blank line and a heading; empty if there are none.
pub fn recent_changes(changes: &[MergedChange]) -> String {
    if changes.is_empty() {
        return String::new();
    }
    let mut out = String::from("\nChanged in the last hour:\n");
    for merged in changes.iter().take(MAX_CHANGES) {
        let RecentChange { name, description, age_seconds } = &merged.change;
        out += &format!("  {name}: {description}, on {}, {} ago\n", nodes(merged), age(*age_seconds));
    }
    if changes.len() > MAX_CHANGES {
        out += &format!("  and {} more, listed by /api/v1/nodes\n", changes.len() - MAX_CHANGES);
    }
    out
}

/// Lists the values of the nodes' own settings that stored ones override, if there are any.
pub fn overridden(report: &NodesReport) -> String {
    let mut lines = String::new();
    for node in &report.nodes {
        for value in node.report.iter().flat_map(|report| &report.overridden) {
            lines += &format!("  {}: {value}\n", node.id);
        }
    }
    if lines.is_empty() { lines } else { format!("\nOverridden by the cluster's settings:\n{lines}") }
}

fn nodes(merged: &MergedChange) -> String {
    match merged.nodes.len() {
        2.. if merged.on_all_nodes => "all nodes".into(),
        ..=MAX_NAMED_NODES => merged.nodes.join(", "),
        count => format!("{count} nodes"),
    }
}

fn age(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds} s") } else { format!("{} min", seconds / 60) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(name: &str, subject: &str, cause: Option<&Condition>) -> Condition {
        Condition {
            name: name.into(),
            severity: Severity::Error,
            subject: subject.into(),
            cause: format!("{subject} fails"),
            runbook: format!("#{name}"),
            reported_by: "a".into(),
            unready: false,
            caused_by: cause.map(Condition::id),
        }
    }

    #[test]
    fn fault_of_several_nodes_is_listed_once() {
        let all = ["eu-1", "eu-2", "us-1"].map(|node| condition("clients_affected", node, None));
        assert_eq!(
            list(&all),
            "error: clients_affected (eu-1): eu-1 fails; likewise eu-2, us-1.\n  #clients_affected\n"
        );
    }

    #[test]
    fn effects_follow_their_cause_and_similar_ones_share_a_line() {
        let clock = condition("clock_skew", "eu-1", None);
        let effect = |name, subject| condition(name, subject, Some(&clock));
        let all = [effect("node_down", "eu-2"), effect("loading", "eu-1"), effect("node_down", "us-1"), clock.clone()];
        let expected = [
            "error: clock_skew (eu-1): eu-1 fails.",
            "  #clock_skew",
            "  Effects:",
            "    error: node_down (eu-2): eu-2 fails; likewise us-1.",
            "    error: loading (eu-1): eu-1 fails.",
        ];
        assert_eq!(list(&all).lines().collect::<Vec<_>>(), expected);
        assert_eq!(Condition::groups(&all[..2]).len(), 2, "without their cause, effects stand alone");
    }

    #[test]
    fn list_of_changes_is_short() {
        let change = RecentChange { name: "a.b".into(), description: "50 to 2".into(), age_seconds: 61 };
        let merged = MergedChange { change, nodes: vec!["eu-1".into(), "eu-2".into()], on_all_nodes: true };
        let many = vec![merged; 7];
        assert_eq!(recent_changes(&[]), "");
        assert_eq!(
            recent_changes(&many[..1]),
            "\nChanged in the last hour:\n  a.b: 50 to 2, on all nodes, 1 min ago\n"
        );
        assert_eq!(recent_changes(&many).matches("a.b").count(), MAX_CHANGES);
        assert!(recent_changes(&many).contains("and 2 more"));
    }
}
