//! Per-second statistics.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::in_flight::Nanos;
use crate::sockets::SECOND;

const MICRO: Nanos = 1000;
/// Maximum rows: one hour, at about 11 kB per row.
const MAX_ROWS: usize = 3600;
/// Upper bound of the histograms in microseconds. Longer latencies are clamped.
const MAX_LATENCY: u64 = 120_000_000;

/// Request outcomes, grouped by the second for which the request was scheduled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    rows: Vec<Row>,
}

#[derive(Clone, Debug, Default)]
struct Row {
    sent: u64,
    responses: u64,
    errors: u64,
    /// Microseconds, with two significant digits.
    latency: Option<Histogram<u32>>,
}

impl Timeline {
    /// Records a first attempt. `due` is relative to the start of the phase.
    pub(crate) fn sent(&mut self, due: Nanos) {
        if let Some(row) = self.row(due) {
            row.sent += 1;
        }
    }

    /// Records a valid response.
    pub(crate) fn succeeded(&mut self, due: Nanos, latency: Nanos) {
        let Some(row) = self.row(due) else { return };
        row.responses += 1;
        if row.latency.is_none() {
            // The constant bounds are valid.
            row.latency = Histogram::new_with_bounds(1, MAX_LATENCY, 2).ok();
        }
        if let Some(histogram) = &mut row.latency {
            histogram.saturating_record(latency / MICRO);
        }
    }

    /// Records a request that was lost, was never sent, or got an error or a malformed response.
    pub(crate) fn failed(&mut self, due: Nanos) {
        if let Some(row) = self.row(due) {
            row.errors += 1;
        }
    }

    fn row(&mut self, due: Nanos) -> Option<&mut Row> {
        let second = (due / SECOND) as usize;
        if second >= MAX_ROWS {
            return None;
        }
        if second >= self.rows.len() {
            self.rows.resize_with(second + 1, Row::default);
        }
        self.rows.get_mut(second)
    }

    /// Adds the timeline of another worker.
    pub(crate) fn merge(&mut self, other: &Self) {
        if self.rows.len() < other.rows.len() {
            self.rows.resize_with(other.rows.len(), Row::default);
        }
        for (mine, theirs) in self.rows.iter_mut().zip(&other.rows) {
            mine.sent += theirs.sent;
            mine.responses += theirs.responses;
            mine.errors += theirs.errors;
            match (&mut mine.latency, &theirs.latency) {
                // Both have the same bounds, so this cannot fail.
                (Some(mine), Some(theirs)) => _ = mine.add(theirs),
                (mine, theirs) => *mine = mine.take().or_else(|| theirs.clone()),
            }
        }
    }

    /// Returns an array with one object per second.
    pub(crate) fn json(&self) -> Value {
        let row = |(second, row): (usize, &Row)| {
            let micros = |quantile| row.latency.as_ref().map_or(0, |latency| latency.value_at_quantile(quantile));
            json!({
                "second": second,
                "sent": row.sent,
                "responses": row.responses,
                "errors": row.errors,
                "p99_us": micros(0.99),
                "p99.9_us": micros(0.999),
                "max_us": micros(1.0),
            })
        };
        self.rows.iter().enumerate().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_in_their_scheduled_second() {
        let mut one = Timeline::default();
        let mut other = Timeline::default();
        one.sent(SECOND - 1);
        // Answered two seconds later, but counted in the first.
        one.succeeded(SECOND - 1, 2 * SECOND);
        other.sent(2 * SECOND);
        other.failed(2 * SECOND);
        other.sent(u64::MAX);
        one.merge(&other);
        let json = one.json();
        assert_eq!(json.as_array().unwrap().len(), 3);
        assert_eq!((&json[0]["sent"], &json[0]["responses"], &json[0]["errors"]), (&1.into(), &1.into(), &0.into()));
        assert!((1_980_000..=2_020_000).contains(&json[0]["max_us"].as_u64().unwrap()), "{json}");
        assert_eq!((&json[1]["sent"], &json[1]["max_us"]), (&0.into(), &0.into()));
        assert_eq!((&json[2]["errors"], &json[2]["responses"]), (&1.into(), &0.into()));
    }
}
