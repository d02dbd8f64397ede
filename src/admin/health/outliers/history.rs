//! The requests of the last hour, step by step.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::Transport;
use tidings_tracker::outcomes::{AffectedHosts, HostCounts};

use super::STEP;
use super::counts::Counts;

/// Returns the number of steps in a time.
pub(super) const fn steps(time: Duration) -> usize {
    (time.as_secs() / STEP.as_secs()) as usize
}

pub(super) const MINUTE: usize = steps(Duration::from_secs(60));
const HOUR: usize = 60 * MINUTE;

/// What happened between two comparisons.
#[derive(Debug)]
pub(super) struct Step {
    pub counts: Counts,
    /// Kept for a minute.
    pub hosts: BTreeMap<(Transport, Reason), HostCounts>,
}

impl Step {
    pub(super) fn new(counts: Counts, affected: &AffectedHosts) -> Self {
        let mut hosts = BTreeMap::new();
        for transport in Transport::ALL {
            for reason in Reason::ALL {
                let counts = affected.take(transport, reason);
                if counts != HostCounts::default() {
                    hosts.insert((transport, reason), counts);
                }
            }
        }
        Self { counts, hosts }
    }
}

/// Steps, newest first.
#[derive(Debug, Default)]
pub(super) struct RequestHistory(VecDeque<Step>);

impl RequestHistory {
    pub(super) fn push(&mut self, step: Step) {
        self.0.push_front(step);
        self.0.truncate(HOUR);
        if let Some(step) = self.0.get_mut(MINUTE) {
            step.hosts.clear();
        }
    }

    /// Returns all steps, newest first.
    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.0.iter()
    }

    /// Returns the steps of the last minute.
    pub(super) fn window(&self) -> impl Iterator<Item = &Step> {
        self.steps().take(MINUTE)
    }

    /// Returns the requests of each minute before the last. The oldest may be only half a minute.
    pub(super) fn past_minutes(&self) -> Vec<Counts> {
        let past: Vec<&Step> = self.steps().skip(MINUTE).collect();
        let minutes = past.chunks(MINUTE).filter(|minute| minute.len() * 2 >= MINUTE);
        minutes.map(|minute| sum(minute.iter().copied())).collect()
    }
}

pub(super) fn sum<'a>(steps: impl Iterator<Item = &'a Step>) -> Counts {
    let mut sum = Counts::default();
    for (series, count) in steps.flat_map(|step| step.counts.iter()) {
        sum.add(series, count);
    }
    sum
}
