//! Example traces for the buckets of a histogram (exemplars of OpenMetrics 1.0).

use std::time::Duration;

use opentelemetry::trace::TraceId;
use parking_lot::Mutex;

use super::histogram::{BUCKETS, bucket};

/// A duration whose trace was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exemplar {
    pub trace: TraceId,
    pub duration: Duration,
    /// When it ended, since the Unix epoch.
    pub at: Duration,
}

pub type BucketExemplars = [Option<Exemplar>; BUCKETS];

/// The last exemplar of each bucket of a histogram.
#[derive(Debug, Default)]
pub struct Exemplars(Mutex<BucketExemplars>);

impl Exemplars {
    /// Replaces the exemplar of its bucket.
    pub fn put(&self, exemplar: Exemplar) {
        self.0.lock()[bucket(exemplar.duration)] = Some(exemplar);
    }

    pub fn all(&self) -> BucketExemplars {
        *self.0.lock()
    }
}
