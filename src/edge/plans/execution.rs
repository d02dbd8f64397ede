//! Publishes a signed plan and waits for the PoPs to apply it. Every step is idempotent.

use std::time::Duration;

use tidings_api::{ApiClient, PlanRequest, Token};
use tidings_common::clock::Clock;
use tidings_common::format;
use tokio::time::{sleep, timeout};

use super::audit::AuditLog;
use super::error::PlanError;
use super::evaluate::{Approvals, PlanOutcome, Submission};
use super::plan::Plan;
use super::settings::PlanSettings;
use super::store::SavedState;
use crate::settings::EdgeSettings;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A locally validated submission, ready to publish.
pub struct Execution<'a> {
    settings: &'a PlanSettings,
    clock: &'a dyn Clock,
    client: ApiClient,
    plan: Plan,
    /// The serialized submission.
    text: String,
}

impl<'a> Execution<'a> {
    /// Validates a submission without publishing it. Blocks while `ssh-keygen` runs.
    ///
    /// # Errors
    /// Returns [`PlanError::Rejected`] if this PoP would reject the plan.
    pub fn new(edge: &'a EdgeSettings, submission: &Submission, clock: &'a dyn Clock) -> Result<Self, PlanError> {
        let settings = edge.plans()?;
        format::check_dir(&settings.state_dir)?;
        let text = serde_json::to_string(submission)?;
        let plan = if recorded_outcome(settings, &text)? == Some(PlanOutcome::Executed) {
            // An interrupted run already published the plan. Validating it again would report a replay.
            serde_json::from_str(&submission.plan)?
        } else {
            let now = clock.now().wall_millis;
            let approvers = match settings.signers().approvals(submission, now)? {
                Approvals::By(approvers) => approvers,
                Approvals::Invalid(reason) => return Err(PlanError::Rejected(reason)),
            };
            SavedState::read(&settings.state_file())?.state.execute(&submission.plan, now, &approvers)?
        };
        if plan.pops != settings.pops() {
            return Err(PlanError::Rejected("its PoP list differs from plans.sites".into()));
        }
        let client = ApiClient::new(&edge.admin, Some(Token::read(&settings.token_file)?));
        Ok(Self { settings, clock, client, plan, text })
    }

    /// Publishes the plan and returns it once all affected PoPs have applied it.
    ///
    /// # Errors
    /// Fails if the plan is rejected or still pending after `wait`. PoPs apply a published plan regardless.
    pub async fn run(self, wait: Duration) -> Result<Plan, PlanError> {
        let Plan { author, reason, .. } = self.plan.clone();
        self.client.publish_plan(&PlanRequest { text: self.text.clone(), author, reason }).await?;
        match timeout(wait, self.wait_applied()).await {
            Ok(result) => result?,
            Err(_) => self.check_applied().await?,
        }
        Ok(self.plan)
    }

    async fn wait_applied(&self) -> Result<(), PlanError> {
        loop {
            match self.check_applied().await {
                Err(PlanError::NotEvaluated | PlanError::EmergencyPending | PlanError::PopsPending(_)) => {}
                result => return result,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails with the first step that is still pending.
    async fn check_applied(&self) -> Result<(), PlanError> {
        if let Some(PlanOutcome::Rejected(reason)) = recorded_outcome(self.settings, &self.text)? {
            return Err(PlanError::Rejected(reason));
        }
        // The state file is written after the audit log, so an audit record does not imply that it is current.
        let state = SavedState::read(&self.settings.state_file())?.state;
        if !state.has_executed(&self.plan) {
            return Err(PlanError::NotEvaluated);
        }
        if self.plan.emergency > 0 && self.client.emergency().await?.remaining_seconds == 0 {
            return Err(PlanError::EmergencyPending);
        }
        let nodes = self.client.nodes().await?.nodes;
        let digest = state.at(self.clock.now().wall_millis).digest();
        let has_applied = |pop: &String| {
            let report = nodes.iter().find(|node| node.id == *pop).and_then(|node| node.report.as_ref());
            report.and_then(|report| report.site.as_ref()).is_some_and(|pop| pop.state_digest == digest)
        };
        let pending: Vec<_> = self.plan.changes.keys().filter(|pop| !has_applied(pop)).cloned().collect();
        if pending.is_empty() { Ok(()) } else { Err(PlanError::PopsPending(pending)) }
    }
}

/// Returns the latest outcome of a submission in this PoP's audit log.
fn recorded_outcome(settings: &PlanSettings, text: &str) -> Result<Option<PlanOutcome>, PlanError> {
    if !settings.audit_file().exists() {
        return Ok(None);
    }
    let records = AuditLog::verify(&settings.audit_file(), None)?;
    Ok(records.into_iter().rev().find(|record| record.text == text).map(|record| record.outcome))
}
