//! Executes a plan: publishes it, and waits until the sites have done it. Each step can be done again.

use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::output::print;
use tidings_common::clock::{Clock, SystemClock};
use tidings_edge::EdgeSettings;
use tidings_edge::plays::{Approvals, Audit, Known, Outcome, Plan, PlaySettings, Submission};
use tidings_node::ops::{ApiClient, PlayRequest, Token};

/// How often to look whether the sites are done.
const EVERY: Duration = Duration::from_millis(200);

pub(super) struct Execution<'a> {
    settings: &'a PlaySettings,
    client: ApiClient,
    plan: Plan,
    /// What is published.
    text: String,
}

impl<'a> Execution<'a> {
    /// # Errors
    /// When the plan would be refused.
    pub(super) fn new(
        edge: &EdgeSettings,
        settings: &'a PlaySettings,
        submission: &Submission,
    ) -> Result<Self, Failure> {
        let refused = |reason: String| Failure::Settings(anyhow!("the plan is refused: {reason}"));
        let text = serde_json::to_string(submission).context("the plan is not text")?;
        // An earlier run published this plan, but was interrupted.
        let plan = if executed(settings, &text)? == Some(Outcome::Executed) {
            serde_json::from_str(&submission.plan).context("the plan is malformed")?
        } else {
            let now = SystemClock::start().now().wall_millis;
            let approvals = settings.signers().approvals(submission, now).context("approvals cannot be checked")?;
            let people = match approvals {
                Approvals::By(people) => people,
                Approvals::Invalid(reason) => return Err(refused(reason)),
            };
            let executed = read(settings)?.state.execute(&submission.plan, now, &people);
            executed.map_err(|refusal| refused(refusal.to_string()))?
        };
        if plan.sites != settings.sites() {
            return Err(refused("its sites are not those in plays.sites here".into()));
        }
        let token = Token::read(&settings.token_file).map_err(|error| Failure::Settings(error.into()))?;
        Ok(Self { settings, client: ApiClient::new(&edge.ops, Some(token)), plan, text })
    }

    /// # Errors
    /// When sites have not done it within `wait`.
    pub(super) fn run(self, wait: Duration) -> Result<(), Failure> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
        runtime.block_on(async {
            let Plan { author, reason, .. } = self.plan.clone();
            let request = PlayRequest { text: self.text.clone(), author, reason };
            self.client.publish_play(&request).await.context("the node does not take the plan")?;
            // From now on the sites execute it, even if this process ends.
            if let Ok(done) = timeout(wait, self.until_done()).await {
                done?;
                print("All sites that change have done so.\n")?;
                return Ok(());
            }
            if executed(self.settings, &self.text)?.is_none() {
                return Err(anyhow!(
                    "the plan is published, but `tidings edge run` does not judge it here: is it running?"
                )
                .into());
            }
            if !self.has_begun().await? {
                return Err(anyhow!("emergency mode has not begun yet: the log of `tidings edge run` says why").into());
            }
            let sites = self.waiting().await?.join(", ");
            Err(anyhow!("these sites have not done it yet, and will when they can: {sites}").into())
        })
    }

    /// Waits until this site has judged the plan, and all others are as it wants them.
    async fn until_done(&self) -> Result<(), Failure> {
        loop {
            match executed(self.settings, &self.text)? {
                Some(Outcome::Executed) if self.has_begun().await? && self.waiting().await?.is_empty() => return Ok(()),
                Some(Outcome::Refused(reason)) => {
                    return Err(Failure::Settings(anyhow!("the plan is refused: {reason}")));
                }
                _ => sleep(EVERY).await,
            }
        }
    }

    /// Whether the node is in emergency mode, if the plan wants that.
    async fn has_begun(&self) -> Result<bool, Failure> {
        if self.plan.emergency == 0 {
            return Ok(true);
        }
        Ok(self.client.emergency().await.context("the node does not answer")?.seconds_left > 0)
    }

    /// The sites that are to change and have not reported that they are as wanted.
    async fn waiting(&self) -> Result<Vec<String>, Failure> {
        let nodes = self.client.nodes().await.context("the node does not answer")?.nodes;
        let wanted = read(self.settings)?.state.digest();
        let is_done = |site: &String| {
            let report = nodes.iter().find(|node| node.id == *site).and_then(|node| node.report.as_ref());
            report.and_then(|report| report.site.as_ref()).is_some_and(|site| site.plays == wanted)
        };
        Ok(self.plan.changes.keys().filter(|site| !is_done(site)).cloned().collect())
    }
}

/// What this site knows now.
fn read(settings: &PlaySettings) -> Result<Known, Failure> {
    let path = settings.state();
    let mut known = Known::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    known.state.advance(SystemClock::start().now().wall_millis);
    Ok(known)
}

/// The outcome of a plan at this site, if it has judged it.
fn executed(settings: &PlaySettings, text: &str) -> Result<Option<Outcome>, Failure> {
    if !settings.audit().exists() {
        return Ok(None);
    }
    let records = Audit::verify(&settings.audit(), None).map_err(|error| anyhow!(error))?;
    Ok(records.into_iter().rev().find(|record| record.text == text).map(|record| record.outcome))
}
