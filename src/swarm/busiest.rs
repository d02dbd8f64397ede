//! Heavy-hitter estimation for swarms and clients, using the Space-Saving algorithm (Metwally, Agrawal, El Abbadi,
//! 2005) on a sample of requests. A full table evicts its rarest key and records the new key's maximum overcount.

use std::collections::HashMap;
use std::hash::Hash;
use std::iter::StepBy;
use std::ops::Range;
use std::time::Duration;

/// Sampling interval: one in this many requests is counted.
pub const SAMPLED: usize = 16;
/// Table size. Any key with more than `1 / COUNTERS` of the samples is guaranteed to be tracked.
const COUNTERS: usize = 128;
/// Counting period. Results cover the current and the previous period.
const PERIOD: Duration = Duration::from_secs(300);

/// Tracks the most requested keys of the last five to ten minutes.
#[derive(Debug)]
pub struct Busiest<K> {
    current: Vec<Counter<K>>,
    previous: Vec<Counter<K>>,
    /// Uptimes at the start of the current and the previous period. This crate does not depend on the clock's types.
    began: [Duration; 2],
}

#[derive(Clone, Copy, Debug)]
struct Counter<K> {
    key: K,
    count: u32,
    /// Maximum overcount, inherited from the evicted key.
    error: u32,
}

/// Selects one in [`SAMPLED`] requests, across batch boundaries.
#[derive(Debug, Default)]
pub struct Sampler {
    /// Requests to skip before the next sample.
    skip: usize,
}

impl Sampler {
    /// Returns the indexes to sample from the next batch of `batch` requests.
    #[inline]
    pub fn sample(&mut self, batch: usize) -> StepBy<Range<usize>> {
        let first = self.skip;
        self.skip = match first.checked_sub(batch) {
            Some(left) => left,
            None => (SAMPLED - (batch - first) % SAMPLED) % SAMPLED,
        };
        (first..batch).step_by(SAMPLED)
    }
}

impl<K> Default for Busiest<K> {
    fn default() -> Self {
        Self { current: Vec::new(), previous: Vec::new(), began: [Duration::ZERO; 2] }
    }
}

impl<K: Copy + Ord + Hash> Busiest<K> {
    /// Records a sampled request.
    pub fn count(&mut self, key: K, uptime: Duration) {
        self.begin_period(uptime);
        if let Some(counter) = self.current.iter_mut().find(|counter| counter.key == key) {
            counter.count += 1;
        } else if self.current.len() < COUNTERS {
            self.current.push(Counter { key, count: 1, error: 0 });
        } else if let Some(rarest) = self.current.iter_mut().min_by_key(|counter| counter.count) {
            *rarest = Counter { key, count: rarest.count + 1, error: rarest.count };
        }
    }

    /// Returns up to `limit` keys, busiest first, each with a lower bound on its requests per second.
    pub fn list(&mut self, uptime: Duration, limit: usize) -> Vec<(K, f64)> {
        self.begin_period(uptime);
        let mut counts: HashMap<K, u32> = HashMap::new();
        for counter in self.current.iter().chain(&self.previous) {
            *counts.entry(counter.key).or_default() += counter.count - counter.error;
        }
        let mut counts: Vec<_> = counts.into_iter().filter(|(_, count)| *count > 0).collect();
        counts.sort_by_key(|(key, count)| (std::cmp::Reverse(*count), *key));
        counts.truncate(limit);
        let seconds = uptime.saturating_sub(self.began[1]).as_secs_f64().max(1.0);
        let rate = |count: u32| f64::from(count) * SAMPLED as f64 / seconds;
        counts.into_iter().map(|(key, count)| (key, rate(count))).collect()
    }

    fn begin_period(&mut self, uptime: Duration) {
        let age = uptime.saturating_sub(self.began[0]);
        if age < PERIOD {
            return;
        }
        let last = std::mem::take(&mut self.current);
        // After more than one idle period, as after a pause or when an owner starts, the last counts are stale.
        (self.previous, self.began) =
            if age < 2 * PERIOD { (last, [uptime, self.began[0]]) } else { (Vec::new(), [uptime; 2]) };
    }
}

#[cfg(test)]
mod tests {
    use tidings_protocol::InfoHash;

    use super::*;

    fn hash(number: usize) -> InfoHash {
        let mut info_hash = InfoHash([0; 20]);
        info_hash.0[..8].copy_from_slice(&number.to_be_bytes());
        info_hash
    }

    #[test]
    fn sampling_ignores_batch_boundaries() {
        for sizes in [&[1][..], &[64], &[3, 0, 40, 1, 17], &[16], &[15, 17]] {
            let mut sampler = Sampler::default();
            let mut previous = 0;
            let mut counted = Vec::new();
            for size in sizes.iter().cycle().take(200) {
                counted.extend(sampler.sample(*size).map(|at| previous + at));
                previous += size;
            }
            let expected: Vec<_> = (0..previous).step_by(SAMPLED).collect();
            assert_eq!(counted, expected, "{sizes:?}");
        }
    }

    #[test]
    fn finds_heavy_hitters() {
        let mut busiest = Busiest::default();
        for number in 0..100_000usize {
            // Every tenth announce is for one of three swarms.
            let swarm = if number.is_multiple_of(10) { number / 10 % 3 } else { 1000 + number };
            busiest.count(hash(swarm), Duration::from_millis(number as u64 / 1000));
        }
        let list = busiest.list(Duration::from_secs(100), 3);
        let mut found: Vec<_> = list.iter().map(|(info_hash, _)| *info_hash).collect();
        found.sort_by_key(|info_hash| info_hash.0);
        assert_eq!(found, [hash(0), hash(1), hash(2)]);
        // 3,333 of each in the sample, within 100 s.
        let true_rate = 3333.0 * SAMPLED as f64 / 100.0;
        assert!(list.iter().all(|(_, rate)| (0.7 * true_rate..=1.01 * true_rate).contains(rate)), "{list:?}");
        assert_eq!(busiest.current.len(), COUNTERS);
    }

    #[test]
    fn old_counts_expire() {
        let mut busiest = Busiest::default();
        busiest.count(hash(1), Duration::from_secs(10));
        busiest.count(hash(2), Duration::from_secs(310));
        assert_eq!(busiest.list(Duration::from_secs(400), 9).len(), 2);
        assert_eq!(busiest.list(Duration::from_secs(650), 9).len(), 1);
        assert_eq!(busiest.list(Duration::from_secs(2000), 9), []);
        busiest.count(hash(3), Duration::from_secs(2001));
        assert_eq!(busiest.list(Duration::from_secs(2002), 9), [(hash(3), 8.0)]);
    }
}
