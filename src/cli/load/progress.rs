//! The progress of running phases, for other threads and on the terminal.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::tally::Tally;

/// What running phases have done so far, and whether they should go on.
#[derive(Debug, Default)]
pub struct Progress {
    answers: AtomicU64,
    failed: AtomicU64,
    resent: AtomicU64,
    slowest: AtomicU64,
    ended: AtomicBool,
}

/// The part of a phase that its worker has reported.
#[derive(Debug, Default)]
pub struct Reported {
    answers: u64,
    failed: u64,
    resent: u64,
}

impl Progress {
    /// Adds what a worker has done since its last report.
    pub fn report(&self, reported: &mut Reported, tally: &mut Tally) {
        let Reported { answers, failed, resent } = *reported;
        *reported = Reported { answers: tally.all_answers(), failed: tally.failures(), resent: tally.resent };
        self.answers.fetch_add(reported.answers - answers, Relaxed);
        self.failed.fetch_add(reported.failed - failed, Relaxed);
        self.resent.fetch_add(reported.resent - resent, Relaxed);
        self.slowest.fetch_max(std::mem::take(&mut tally.slowest), Relaxed);
    }

    /// Ends phases that run for a time. They still wait for the requests under way.
    pub fn end(&self) {
        self.ended.store(true, Relaxed);
    }

    pub fn is_ended(&self) -> bool {
        self.ended.load(Relaxed)
    }

    /// Correct answers of all kinds.
    pub fn answers(&self) -> u64 {
        self.answers.load(Relaxed)
    }

    /// Requests that were lost, not sent, or answered with an error or incorrectly.
    pub fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// Requests that were sent again.
    pub fn resent(&self) -> u64 {
        self.resent.load(Relaxed)
    }

    /// The longest time from when a request was due until its answer, since the last call.
    pub fn take_slowest(&self) -> Duration {
        Duration::from_nanos(self.slowest.swap(0, Relaxed))
    }
}

/// A progress bar over a number of answers, or over a time.
pub struct Bar {
    bar: ProgressBar,
    time: Option<Duration>,
}

impl Bar {
    /// A bar over a number of answers or a time; hidden unless `show`.
    pub fn new(show: bool, name: &'static str, answers: Option<u64>, time: Option<Duration>) -> Self {
        let length = answers.or(time.map(|time| time.as_millis() as u64));
        let bar = match (show, length) {
            (false, _) => ProgressBar::hidden(),
            (true, None) => ProgressBar::new_spinner(),
            (true, Some(length)) => ProgressBar::new(length),
        };
        let template = if length.is_some() { "{prefix} {wide_bar} {msg}" } else { "{prefix} {spinner} {msg}" };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        Self { bar: bar.with_style(style).with_prefix(name), time }
    }

    /// Shows how many requests were answered so far.
    pub fn show(&self, answers: u64) {
        let elapsed = self.bar.elapsed();
        self.bar.set_position(if self.time.is_some() { elapsed.as_millis() as u64 } else { answers });
        let rate = answers as f64 / elapsed.as_secs_f64().max(1e-3);
        self.bar.set_message(format!("{answers} answers, {rate:.0}/s"));
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
