//! Ctrl-C ends the mixed load early, so that its results are not lost.

use std::io::{self, Write};
use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};

use super::progress::Progress;

/// From now on, SIGINT ends the phase that reports to `progress`, or the process if that phase has been ended already.
pub fn end_on_interrupt(progress: Arc<Progress>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut interrupts = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        while runtime.block_on(interrupts.recv()).is_some() {
            if progress.is_ended() {
                // If even this cannot be written, there is nothing left to do.
                let _ = writeln!(io::stderr(), "error: ended by a signal before the results were complete");
                std::process::exit(1);
            }
            progress.end();
        }
    })?;
    Ok(())
}
