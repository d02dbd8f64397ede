//! Bookkeeping for queued and in-flight UDP requests.

use crate::in_flight::Nanos;
use crate::job::Job;

/// A job waiting for a connection ID, with its scheduled time and number of previous attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedJob {
    pub job: Job,
    pub scheduled: Nanos,
    pub attempts: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// Obtain a connection ID for the source.
    Connect,
    /// Obtain a connection ID for a single job (`Spec::connect_each`).
    ConnectFor(Job),
    Job(Job),
}

/// An in-flight request, with its target index and number of previous attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub purpose: Purpose,
    pub target: usize,
    pub attempts: u32,
}
