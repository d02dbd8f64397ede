//! Health conditions: the problems that nodes find in themselves and in each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A problem that needs an operator's attention. It is reported for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Condition {
    /// Type of the problem, such as `node_down`. The runbook has a section for each.
    pub name: String,
    /// Whether the service or its redundancy is affected now.
    pub severity: Severity,
    /// What has the problem: a node, a region, `cluster`, or the link between two nodes, such as `eu-1/eu-2`.
    pub subject: String,
    /// What was observed, as a sentence without a final full stop.
    pub cause: String,
    /// URL of the runbook's section.
    pub runbook: String,
    /// Id of the node that raised the condition.
    pub reported_by: String,
    /// Whether that node fails its readiness check because of it.
    pub unready: bool,
}

/// Urgency of a [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients are affected, or data has fewer copies than it should.
    Error,
    /// Clients may be affected under load or after another fault.
    Warning,
}

impl Severity {
    /// Returns the name used in JSON and metric labels.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

impl Condition {
    /// Returns whether this is the condition `demoted` about `node`.
    pub fn is_demotion_of(&self, node: &str) -> bool {
        self.name == "demoted" && self.subject == node
    }

    /// Keeps one condition for each name and subject, preferring the most severe and then the subject's own report.
    /// Errors come first; the order is otherwise kept.
    pub fn deduplicate(mut conditions: Vec<Self>) -> Vec<Self> {
        let mut by_preference: Vec<usize> = (0..conditions.len()).collect();
        by_preference
            .sort_by_key(|at| (conditions[*at].severity, conditions[*at].reported_by != conditions[*at].subject));
        let mut seen = BTreeSet::new();
        let is_first = |at: &usize| seen.insert((&conditions[*at].name, &conditions[*at].subject));
        let kept: BTreeSet<usize> = by_preference.into_iter().filter(is_first).collect();
        conditions = kept.into_iter().map(|at| conditions[at].clone()).collect();
        conditions.sort_by_key(|condition| condition.severity);
        conditions
    }

    /// Returns the nodes or the region in the subject: two ids for a link, and otherwise one.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.subject.split('/')
    }
}
