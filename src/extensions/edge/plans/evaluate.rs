//! Deterministic replay of published plans.

use std::collections::{BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::state::DesiredState;

/// The published form of a plan: its exact text and its approvers' SSH signatures.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Submission {
    pub plan: String,
    pub signatures: Vec<String>,
}

/// Result of signature verification: the approvers' names, or the reason that a signature is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Approvals {
    By(BTreeSet<String>),
    Invalid(String),
}

/// Whether a plan took effect, or the reason for its rejection.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlanOutcome {
    Executed,
    Rejected(String),
}

/// Result of evaluating one submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Evaluation {
    /// The submission as published.
    pub text: String,
    /// Publication time, in Unix milliseconds.
    pub published: u64,
    pub approvals: Approvals,
    pub outcome: PlanOutcome,
    /// `None` unless it was executed.
    pub plan: Option<Plan>,
    /// Whether a previous evaluation executed the plan. An older plan that arrives late can reverse that outcome.
    pub was_executed: bool,
}

/// Replays `(publication time, text)` pairs in order, using `approvals` to verify the signatures of each.
pub(crate) fn evaluate<E>(
    plans: impl IntoIterator<Item = (u64, String)>,
    mut approvals: impl FnMut(&str, &Submission, u64) -> Result<Approvals, E>,
) -> Result<(DesiredState, Vec<Evaluation>), E> {
    let mut state = DesiredState::default();
    let mut evaluations = Vec::new();
    let mut seen = HashSet::new();
    for (published, text) in plans {
        // Nodes store plans as opaque text, so this may be anything.
        let Ok(submission) = serde_json::from_str::<Submission>(&text) else { continue };
        // Both sides of a network partition may have accepted the same submission.
        if !seen.insert(text.clone()) {
            continue;
        }
        let approvals = approvals(&text, &submission, published)?;
        let executed = match &approvals {
            Approvals::By(approvers) => {
                state.execute(&submission.plan, published, approvers).map_err(|rejection| rejection.to_string())
            }
            Approvals::Invalid(reason) => Err(reason.clone()),
        };
        let (plan, outcome) = match executed {
            Ok(plan) => (Some(plan), PlanOutcome::Executed),
            Err(reason) => (None, PlanOutcome::Rejected(reason)),
        };
        evaluations.push(Evaluation { text, published, approvals, outcome, plan, was_executed: false });
    }
    Ok((state, evaluations))
}
