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
    /// What was observed, as a sentence without a final full stop. If it can name a torrent or a user, a closed or
    /// private tracker replaces it for readers without a token.
    pub cause: String,
    /// URL of the runbook's section. Nodes send it relative to their admin address, as in `/runbook#node_down`, and
    /// the command line prints it in full.
    pub runbook: String,
    /// Id of the node that raised the condition.
    pub reported_by: String,
    /// Whether that node fails its readiness check because of it.
    pub unready: bool,
    /// The condition of which this one is probably an effect. That one precedes it in the same list, has no cause
    /// itself, and is at least as severe. Null in the list of a single node.
    pub caused_by: Option<ConditionId>,
}

/// Identifies a [`Condition`] within a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
pub struct ConditionId {
    /// Type of the problem, such as `clock_skew`.
    pub name: String,
    /// What has the problem, such as `eu-1`.
    pub subject: String,
}

/// The conditions that one fault has raised.
#[derive(Clone, Debug)]
pub struct ConditionGroup<'a> {
    /// The condition to act on. Its severity is that of the group.
    pub cause: &'a Condition,
    /// The conditions that should clear with it.
    pub effects: Vec<&'a Condition>,
}

/// Urgency of a [`Condition`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema, strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// Clients are affected, or data has fewer copies than it should.
    Error,
    /// Clients may be affected under load or after another fault.
    Warning,
}

impl Severity {
    /// Returns the name used in JSON and metric labels.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl Condition {
    /// Keeps one condition for each name and subject, preferring the most severe and then the subject's own report.
    /// The result is [in causal order](Self::in_causal_order).
    pub fn deduplicate(conditions: Vec<Self>) -> Vec<Self> {
        let mut by_preference: Vec<usize> = (0..conditions.len()).collect();
        by_preference
            .sort_by_key(|at| (conditions[*at].severity, conditions[*at].reported_by != conditions[*at].subject));
        let mut seen = BTreeSet::new();
        let is_first = |at: &usize| seen.insert((&conditions[*at].name, &conditions[*at].subject));
        let kept: BTreeSet<usize> = by_preference.into_iter().filter(is_first).collect();
        Self::in_causal_order(&kept.into_iter().map(|at| conditions[at].clone()).collect::<Vec<_>>())
    }

    /// Returns each cause followed by its effects. Groups with an error come first; the order is otherwise kept.
    pub fn in_causal_order(conditions: &[Self]) -> Vec<Self> {
        let mut ordered = Vec::new();
        for ConditionGroup { cause, effects } in Self::groups(conditions) {
            ordered.push(Self { caused_by: None, ..cause.clone() });
            ordered.extend(effects.into_iter().cloned());
        }
        ordered
    }

    /// Groups conditions by `caused_by`, errors first. One whose cause is missing or less severe stands alone, as can
    /// happen in a list that combines the reports of several nodes.
    pub fn groups(conditions: &[Self]) -> Vec<ConditionGroup<'_>> {
        let alone = |cause| ConditionGroup { cause, effects: Vec::new() };
        let mut groups: Vec<_> = conditions.iter().filter(|it| it.caused_by.is_none()).map(alone).collect();
        for effect in conditions {
            let Some(ConditionId { name, subject }) = &effect.caused_by else { continue };
            let is_cause = |it: &Self| it.name == *name && it.subject == *subject && it.severity <= effect.severity;
            match groups.iter_mut().find(|group| is_cause(group.cause)) {
                Some(group) => group.effects.push(effect),
                None => groups.push(alone(effect)),
            }
        }
        groups.sort_by_key(|group| group.cause.severity);
        groups
    }

    /// Returns the name and the subject.
    pub fn id(&self) -> ConditionId {
        ConditionId { name: self.name.clone(), subject: self.subject.clone() }
    }

    /// Returns `cause` without the subject's IDs, to compare what is said about different nodes.
    pub fn wording(&self) -> String {
        self.subjects().fold(self.cause.clone(), |text, subject| text.replace(subject, ""))
    }

    /// Returns the nodes or the region in the subject: two ids for a link, and otherwise one.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.subject.split('/')
    }
}
