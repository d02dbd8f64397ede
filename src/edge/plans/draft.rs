//! Drafting of plans from operator commands.

use std::time::Duration;

use super::error::PlanError;
use super::plan::{Plan, PopChange, Routes};
use super::settings::PlanSettings;
use super::state::{DesiredState, MAX_EMERGENCY_SECS, PLAN_TTL_MILLIS, PlanRejection};
use super::store::SavedState;

/// A change requested by an operator.
#[derive(Debug)]
pub enum Operation {
    /// Sets the routes of the named PoPs.
    SetRoutes(Routes, Vec<String>),
    /// Prefers the named PoPs with weight 100, and depreferences all others with weight 0.
    Promote(Vec<String>),
    /// Sets the DNS weights of the named PoPs.
    SetWeights(Vec<(String, u8)>),
    /// Starts emergency mode. The duration is clamped to between one second and one day.
    Emergency(Duration),
}

/// An unsigned plan and a preview of its effect.
#[derive(Debug)]
pub struct Draft {
    pub plan: Plan,
    pub required_approvals: usize,
    pub before: DesiredState,
    pub after: DesiredState,
}

impl Operation {
    fn change_for(&self, pop: &String) -> PopChange {
        let (routes, weight) = match self {
            Self::SetRoutes(routes, pops) => (pops.contains(pop).then_some(*routes), None),
            Self::Promote(pops) if pops.contains(pop) => (Some(Routes::Preferred), Some(100)),
            Self::Promote(_) => (Some(Routes::Depreferenced), Some(0)),
            Self::SetWeights(weights) => {
                (None, weights.iter().find(|(name, _)| name == pop).map(|(_, weight)| *weight))
            }
            Self::Emergency(_) => (None, None),
        };
        PopChange { routes, weight }
    }

    fn named_pops(&self) -> Vec<&String> {
        match self {
            Self::SetRoutes(_, pops) | Self::Promote(pops) => pops.iter().collect(),
            Self::SetWeights(weights) => weights.iter().map(|(pop, _)| pop).collect(),
            Self::Emergency(_) => Vec::new(),
        }
    }
}

impl Draft {
    /// Drafts a plan against this PoP's desired state as of `now`, in Unix milliseconds.
    ///
    /// # Errors
    /// Fails if the state is unreadable, or if the plan would be rejected even with enough approvals.
    pub fn new(
        settings: &PlanSettings,
        operation: &Operation,
        author: String,
        reason: String,
        break_glass: bool,
        now: u64,
    ) -> Result<Self, PlanError> {
        let pops = settings.pops();
        if let Some(unknown) = operation.named_pops().into_iter().find(|pop| !pops.contains(*pop)) {
            return Err(PlanRejection::UnknownPop(unknown.clone()).into());
        }
        let before = SavedState::read(&settings.state_file())?.state.at(now);
        // Making a break-glass override permanent also counts as a change.
        let has_effect = |(pop, change): &(String, PopChange)| {
            [before.permanent(pop), before.pop(pop)].into_iter().any(|state| state.changed(change) != state)
        };
        let changes = pops.iter().map(|pop| (pop.clone(), operation.change_for(pop))).filter(has_effect).collect();
        let emergency = match operation {
            Operation::Emergency(duration) => duration.as_secs().clamp(1, MAX_EMERGENCY_SECS.into()) as u32,
            _ => 0,
        };
        let plan = Plan {
            author,
            reason,
            pops,
            changes,
            emergency,
            break_glass,
            after: before.last().into(),
            nonce: format!("{:032x}", rand::random::<u128>()),
            created: now,
            expires: now + PLAN_TTL_MILLIS,
        };
        let required_approvals = before.required_approvals(&plan);
        // A dry run with placeholder approvers finds any other problem before anyone signs.
        let approvers = (0..required_approvals).map(|index| index.to_string()).collect();
        let mut after = before.clone();
        after.execute(&plan.text(), now, &approvers)?;
        Ok(Self { plan, required_approvals, before, after })
    }
}
