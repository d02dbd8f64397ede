//! The time budget for forwarding a request.

use std::time::Duration;

use tidings_cluster::link::Link;
use tidings_common::clock::Uptime;
use tidings_swarm::Partition;

use super::Routes;

/// Number of attempts that may time out before the client gets a stale reply.
pub(super) const MAX_TIMEOUTS: u32 = 2;
/// No node can reply sooner.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// Limits the attempts of one request to [`MAX_TIMEOUTS`] times `cluster.request_timeout`, plus the allowance of the
/// links that they use. A distant holder therefore never delays failover between nearby ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    request_timeout: Duration,
    /// Uptime at which the budget is spent, not counting any allowance.
    deadline: Uptime,
    /// The greatest allowance of the attempts so far.
    allowance: Duration,
}

impl Budget {
    /// Starts the budget of a request at the uptime `now`.
    pub(super) fn new(request_timeout: Duration, now: Uptime) -> Self {
        Self { request_timeout, deadline: now + request_timeout * MAX_TIMEOUTS, allowance: Duration::ZERO }
    }

    /// Returns the base timeout of the next attempt, or `None` if the budget is spent.
    pub(super) fn remaining(&self, now: Uptime) -> Option<Duration> {
        let left = (self.deadline + self.allowance).duration_since(now).min(self.request_timeout);
        if left < MIN_TIMEOUT { None } else { Some(left) }
    }

    /// Records an attempt on a link with the given [`allowance`], and returns its timeout.
    pub(super) fn attempt(&mut self, base: Duration, allowance: Duration) -> Duration {
        self.allowance = self.allowance.max(allowance);
        base + allowance
    }
}

/// Returns the time that a link adds to a timeout for its round trip and for retransmissions.
pub(super) fn allowance(link: &Link) -> Duration {
    link.timeout(Duration::ZERO)
}

/// Returns how much longer the attempts of a request for a partition can take than on short links.
pub(super) fn max_extension(routes: &Routes, partition: Partition) -> Duration {
    let holders = routes.table.candidates(partition).iter().filter_map(|node| routes.remote(*node));
    holders.map(|holder| allowance(&holder.link)).max().unwrap_or_default() * MAX_TIMEOUTS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timeouts of the attempts on unresponsive holders with the given allowances, in milliseconds.
    fn timeouts(allowances: [u64; 3]) -> Vec<u128> {
        let mut now = Uptime::from_secs(7);
        let mut budget = Budget::new(Duration::from_millis(250), now);
        let attempt = |allowance| {
            let base = budget.remaining(now)?;
            let timeout = budget.attempt(base, Duration::from_millis(allowance));
            now += timeout;
            assert!(now <= budget.deadline + budget.allowance * MAX_TIMEOUTS);
            Some(timeout.as_millis())
        };
        allowances.into_iter().map_while(attempt).collect()
    }

    #[test]
    fn allows_two_timeouts_at_any_distance() {
        assert_eq!(timeouts([0, 0, 2000]), [250, 250]);
        assert_eq!(timeouts([0, 2000, 2000]), [250, 2250]);
        assert_eq!(timeouts([2000, 0, 0]), [2250, 250]);
        assert_eq!(timeouts([1000, 2000, 3000]), [1250, 2250]);
    }
}
