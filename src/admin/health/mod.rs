//! The health model: every rule that decides whether something is wrong.
//!
//! Each node raises [`Condition`]s about itself and about what it sees of the others. `status`, `doctor`, the
//! console, `/readyz` and `tidings_condition` only present them.

mod causes;
mod certificate;
mod cluster;
pub(crate) mod demotion;
mod kind;
mod merge;
mod node;
pub mod outliers;
mod requests;
mod serving;
mod setup;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_api::Condition;
use tokio::time::sleep;

use self::kind::Onsets;
pub use self::kind::{Kind, RESTART_GRACE, Raised, link_subject};
pub(super) use self::merge::merge;
pub use self::node::{BACKGROUND_STALL, check_disk, raise_damaged};
use self::outliers::Outliers;
use self::serving::Contact;
pub use self::serving::ISOLATION_TIMEOUT;
use super::context::Context;
use super::load::{LOAD_WINDOW, MINUTE};
use crate::setup::with_values;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks for which a condition must last to be logged. Every join and restart raises brief ones.
const LASTING_CHECKS: u32 = 10;

/// The state that health rules keep between evaluations.
#[derive(Debug, Default)]
pub struct Health {
    contact: Mutex<Contact>,
    outliers: Outliers,
    onsets: Mutex<Onsets>,
}

/// Returns the conditions that hold now, errors first. It waits for nothing, so a stuck component cannot block it.
pub(super) fn conditions(context: &Context) -> Vec<Condition> {
    let mut raised = Raised::new(&context.settings.node.id);
    let load = context.load.load(LOAD_WINDOW);
    let is_starved = node::check_cpu(&load, &mut raised);
    for feature in context.features() {
        feature.check(context, is_starved, &mut raised);
    }
    node::check(context, is_starved, &mut raised);
    if let Some(view) = &context.cluster {
        serving::check(context, view, &mut raised);
        certificate::check(context, view, &mut raised);
        demotion::check(context, view, &mut raised);
        cluster::Facts::gather(context, view, is_starved).check(&mut raised);
    }
    setup::check(&context.setup.findings.load(), &context.current(), &mut raised);
    requests::check(&load.requests, &context.load.load(MINUTE).requests, context.clock.uptime(), &mut raised);
    outliers::check(context, &mut raised);
    raised.excuse_recent(&mut context.health.onsets.lock(), context.clock.uptime());
    let mut conditions = raised.finish();
    let kinds = [Kind::ClientsAffected, Kind::RequestsFailing];
    for condition in conditions.iter_mut().filter(|it| kinds.iter().any(|kind| kind.is(it))) {
        condition.cause = with_values(&condition.cause, &context.current().settings.all);
    }
    conditions
}

/// Logs the conditions that last, and supplies what gossip needs to know. Never returns.
pub async fn monitor(context: Arc<Context>) {
    let mut log = ConditionLog::default();
    loop {
        let conditions = conditions(&context);
        if let Some(view) = &context.cluster {
            let is_own = |condition: &Condition| condition.subject == context.settings.node.id;
            view.clocks.set_starved(conditions.iter().any(|it| Kind::CpuStarved.is(it) && is_own(it)));
        }
        log.update(&conditions);
        sleep(context.clock.until_tick(CHECK_INTERVAL)).await;
    }
}

/// The number of checks for which each condition has held, by name and subject.
#[derive(Default)]
struct ConditionLog(BTreeMap<(String, String), u32>);

impl ConditionLog {
    fn update(&mut self, conditions: &[Condition]) {
        let mut before = std::mem::take(&mut self.0);
        let is_logged_elsewhere = |condition: &Condition| Kind::LOGGED_AT_SOURCE.iter().any(|kind| kind.is(condition));
        for Condition { name, subject, cause, .. } in conditions.iter().filter(|it| !is_logged_elsewhere(it)) {
            let key = (name.clone(), subject.clone());
            let checks = before.remove(&key).unwrap_or_default().saturating_add(1);
            if checks == LASTING_CHECKS {
                tracing::warn!(event = "condition_raised", condition = %name, %subject, "{cause}");
            }
            self.0.insert(key, checks);
        }
        for ((name, subject), _) in before.into_iter().filter(|(_, checks)| *checks >= LASTING_CHECKS) {
            tracing::info!(event = "condition_cleared", condition = %name, %subject, "the condition has cleared");
        }
    }
}
