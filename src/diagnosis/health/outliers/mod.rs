//! Finds harm to clients by comparison, without a rule for any one fault.
//!
//! Every few seconds, a node looks for reasons that are far more frequent than on other nodes or in its own past.
//! It also reports a reason that affects most requests, since all nodes may have had that fault from the start.
//!
//! The few hosts that are refused most often are discounted, so that one broken client raises nothing. The comparison
//! uses medians, because most clusters have too few nodes for a meaningful standard deviation.

mod counts;
mod harm;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tidings_telemetry::outcome::Reason;
use tidings_tracker::member::LocalMember;
use tokio::time::sleep;

pub(crate) use self::counts::CountsReport;
use self::counts::{Counts, RequestHistory, Step};
use super::kind::{Kind, Raised};
use crate::fanout::{self, ReportRequest};

/// The time between two comparisons.
const STEP: Duration = Duration::from_secs(5);
/// The number of other nodes that a node compares itself with.
const MAX_REFERENCES: usize = 8;

/// The result of the latest comparison.
#[derive(Debug, Default)]
pub(crate) struct Outliers(ArcSwap<Comparison>);

#[derive(Debug, Default)]
struct Comparison {
    /// This node's requests of the last minute, for the other nodes to compare with.
    minute: Counts,
    /// Describes the reasons that stand out on this node.
    harm: Option<String>,
}

impl Outliers {
    pub(super) fn check(&self, raised: &mut Raised<'_>) {
        if let Some(harm) = &self.0.load().harm {
            raised.own(Kind::ClientsAffected, harm.clone());
        }
    }

    /// Returns this node's requests of the last minute.
    pub(crate) fn report(&self) -> CountsReport {
        CountsReport::from(&self.0.load().minute)
    }

    /// Compares this node with the others and with its past. Never returns.
    pub(super) async fn compare(&self, local: &LocalMember) {
        let me = &local.settings.node.id;
        let mut history = RequestHistory::default();
        let mut before = Counts::read(&local.outcomes);
        loop {
            sleep(local.clock.until_tick(STEP)).await;
            let totals = Counts::read(&local.outcomes);
            history.push(Step::new(totals.since(&before), &local.outcomes.hosts));
            before = totals;

            let mut suspects = harm::suspects(&history);
            if local.access.lists().is_closed() {
                // Refusing strangers is what an allow list is for.
                suspects.retain(|suspect| suspect.reason != Reason::DeniedTorrent);
            }
            // A node without a frequent reason sends nothing.
            let others = if suspects.is_empty() { Vec::new() } else { references(local).await };
            let harm = harm::find(me, suspects, &history, &others);
            let minute = counts::sum(history.window());
            self.0.store(Arc::new(Comparison { minute, harm }));
        }
    }
}

async fn references(local: &LocalMember) -> Vec<Counts> {
    let reports = fanout::query_nearest::<CountsReport>(local, ReportRequest::Requests, MAX_REFERENCES).await;
    reports.iter().map(Counts::from).collect()
}
