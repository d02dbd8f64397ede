//! Hedged requests (Dean and Barroso, "The Tail at Scale", 2013): their budget, and the hedging of reads.

use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::timeout;

use super::ClusterRouting;

/// Forwarded requests that pay for one hedge.
const REQUESTS_PER_HEDGE: u64 = 100;
/// Hedges that can be saved up. Requests bypass a node while it is behind, so a stall costs only those in flight.
const BURST: u64 = 1_000;

/// A token bucket that limits hedges to 1 % of the forwarded requests, like gRPC's retry throttling. Starts full.
#[derive(Debug, Default)]
pub struct HedgeBudget {
    /// The requests that have yet to pay for earlier hedges.
    debt: AtomicU64,
}

impl HedgeBudget {
    pub(super) fn earn(&self, requests: usize) {
        let repay = |debt: u64| match debt {
            // Saves the write.
            0 => None,
            _ => Some(debt.saturating_sub(requests as u64)),
        };
        let _ = self.debt.fetch_update(Relaxed, Relaxed, repay);
    }

    fn try_spend(&self) -> bool {
        let borrow = |debt: u64| {
            let debt = debt + REQUESTS_PER_HEDGE;
            if debt <= BURST * REQUESTS_PER_HEDGE { Some(debt) } else { None }
        };
        self.debt.fetch_update(Relaxed, Relaxed, borrow).is_ok()
    }
}

impl ClusterRouting {
    /// Takes a hedge from the budget, or counts it as throttled.
    pub(super) fn may_hedge(&self) -> bool {
        let is_allowed = self.hedges.try_spend();
        if !is_allowed {
            self.metrics.hedges_throttled.fetch_add(1, Relaxed);
        }
        is_allowed
    }

    pub(super) fn count_hedge(&self, has_won: bool) {
        let counter = if has_won { &self.metrics.hedges_won } else { &self.metrics.hedges_lost };
        counter.fetch_add(1, Relaxed);
    }

    /// Awaits `first`, and also `next` once that has failed or is overdue. Returns the earlier result, but one of `next`
    /// that is not complete only if `first` fails.
    pub(super) async fn hedged<T>(
        &self,
        hedge_delay: Duration,
        first: impl Future<Output = Option<T>>,
        next: impl Future<Output = T>,
        is_complete: impl FnOnce(&T) -> bool,
    ) -> T {
        self.hedges.earn(1);
        let mut first = pin!(first);
        let unhedged = match timeout(hedge_delay, &mut first).await {
            Ok(result) => result,
            Err(_) if !self.may_hedge() => first.await,
            Err(_) => return self.race(first, next, is_complete).await,
        };
        match unhedged {
            Some(result) => result,
            None => next.await,
        }
    }

    async fn race<T>(
        &self,
        first: impl Future<Output = Option<T>> + Unpin,
        next: impl Future<Output = T>,
        is_complete: impl FnOnce(&T) -> bool,
    ) -> T {
        let (has_won, result) = match select(first, pin!(next)).await {
            Either::Left((Some(result), _)) => (false, result),
            Either::Left((None, next)) => (true, next.await),
            Either::Right((result, first)) => {
                if is_complete(&result) {
                    (true, result)
                } else {
                    (false, first.await.unwrap_or(result))
                }
            }
        };
        self.count_hedge(has_won);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_a_burst_and_then_one_percent() {
        let budget = HedgeBudget::default();
        budget.earn(1_000_000);
        assert!((0..BURST).all(|_| budget.try_spend()));
        assert!(!budget.try_spend(), "idle time must not raise the burst");
        let mut hedges = 0;
        for _ in 0..10_000 {
            budget.earn(1);
            hedges += u32::from(budget.try_spend());
        }
        assert_eq!(hedges, 100);
    }
}
