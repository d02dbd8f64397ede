//! OpenMetrics exemplars, which link histogram buckets to traces.

use std::time::{Duration, SystemTime};

use opentelemetry::trace::TraceId;
use parking_lot::Mutex;

use super::histogram::{BUCKETS, bucket};

/// An observation with a recorded trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exemplar {
    pub trace: TraceId,
    pub duration: Duration,
    /// The wall-clock time at which it ended.
    pub at: SystemTime,
}

pub type BucketExemplars = [Option<Exemplar>; BUCKETS];

/// The last exemplar of each bucket of a histogram.
#[derive(Debug, Default)]
pub struct Exemplars(Mutex<BucketExemplars>);

impl Exemplars {
    /// Stores `exemplar` in the bucket for its duration, replacing the previous one.
    pub fn put(&self, exemplar: Exemplar) {
        self.0.lock()[bucket(exemplar.duration)] = Some(exemplar);
    }

    pub fn all(&self) -> BucketExemplars {
        *self.0.lock()
    }
}
