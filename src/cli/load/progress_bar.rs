//! Progress bar for a load test phase.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tidings_load::Progress;

const REDRAW_INTERVAL: Duration = Duration::from_millis(50);

/// The expected length of a phase.
#[derive(Clone, Copy)]
pub(super) enum Length {
    Responses(u64),
    Time(Duration),
    Unknown,
}

/// Runs `phase`, drawing `progress` on standard error if `visible`.
pub(super) fn with_progress_bar<T>(
    visible: bool,
    name: &'static str,
    length: Length,
    progress: &Progress,
    phase: impl FnOnce() -> T,
) -> T {
    if !visible {
        return phase();
    }
    let (bar, template) = match length {
        Length::Responses(count) => (ProgressBar::new(count), "{prefix} {wide_bar} {msg}"),
        Length::Time(time) => (ProgressBar::new(time.as_millis() as u64), "{prefix} {wide_bar} {msg}"),
        Length::Unknown => (ProgressBar::new_spinner(), "{prefix} {spinner} {msg}"),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = bar.with_style(style).with_prefix(name);
    std::thread::scope(|scope| {
        // Dropping the sender ends the thread, even if `phase` panics.
        let (_running, done) = mpsc::channel::<()>();
        scope.spawn(move || {
            while done.recv_timeout(REDRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let responses = progress.responses();
                let elapsed = bar.elapsed();
                let is_timed = matches!(length, Length::Time(_));
                bar.set_position(if is_timed { elapsed.as_millis() as u64 } else { responses });
                bar.set_message(format!("{responses} responses, {:.0}/s", responses as f64 / elapsed.as_secs_f64()));
            }
            bar.finish_and_clear();
        });
        phase()
    })
}
