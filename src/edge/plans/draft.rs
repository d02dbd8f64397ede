//! Drafting of plans from operator commands.

use std::time::Duration;

use super::error::PlanError;
use super::plan::{Plan, Routes, SiteChange};
use super::settings::PlanSettings;
use super::state::{DesiredState, MAX_EMERGENCY_SECS, PLAN_TTL_MILLIS, PlanRejection};
use super::store::SavedState;

/// A change requested by an operator.
#[derive(Debug)]
pub enum Operation {
    /// Sets the routes of the named sites.
    SetRoutes(Routes, Vec<String>),
    /// Prefers the named sites with weight 100, and depreferences all others with weight 0.
    Promote(Vec<String>),
    /// Sets the DNS weights of the named sites.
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
    fn change_for(&self, site: &String) -> SiteChange {
        let (routes, weight) = match self {
            Self::SetRoutes(routes, sites) => (sites.contains(site).then_some(*routes), None),
            Self::Promote(sites) if sites.contains(site) => (Some(Routes::Preferred), Some(100)),
            Self::Promote(_) => (Some(Routes::Depreferenced), Some(0)),
            Self::SetWeights(weights) => {
                (None, weights.iter().find(|(name, _)| name == site).map(|(_, weight)| *weight))
            }
            Self::Emergency(_) => (None, None),
        };
        SiteChange { routes, weight }
    }

    fn named_sites(&self) -> Vec<&String> {
        match self {
            Self::SetRoutes(_, sites) | Self::Promote(sites) => sites.iter().collect(),
            Self::SetWeights(weights) => weights.iter().map(|(site, _)| site).collect(),
            Self::Emergency(_) => Vec::new(),
        }
    }
}

impl Draft {
    /// Drafts a plan against this site's desired state as of `now`, in Unix milliseconds.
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
        let sites = settings.sites();
        if let Some(unknown) = operation.named_sites().into_iter().find(|site| !sites.contains(*site)) {
            return Err(PlanRejection::UnknownSite(unknown.clone()).into());
        }
        let before = SavedState::read(&settings.state_file())?.state.at(now);
        // Making a break-glass override permanent also counts as a change.
        let has_effect = |(site, change): &(String, SiteChange)| {
            [before.permanent(site), before.site(site)].into_iter().any(|state| state.changed(change) != state)
        };
        let changes = sites.iter().map(|site| (site.clone(), operation.change_for(site))).filter(has_effect).collect();
        let emergency = match operation {
            Operation::Emergency(duration) => duration.as_secs().clamp(1, MAX_EMERGENCY_SECS.into()) as u32,
            _ => 0,
        };
        let plan = Plan {
            author,
            reason,
            sites,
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
