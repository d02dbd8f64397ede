//! Standard error for the log. A reader that stalls costs lines, and holds up no thread for long.
//!
//! Lines are written by the thread that logs them, so none waits in a queue when the process ends.

use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// A pipe that is ready takes so many bytes without blocking (`PIPE_BUF`).
const PART_BYTES: usize = 4096;
/// The wait for a reader that has kept up so far.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

static DROPPED: AtomicU64 = AtomicU64::new(0);
static IS_STALLED: AtomicBool = AtomicBool::new(false);
/// Whether a line was cut, so that the next must first end it.
static IS_IN_LINE: AtomicBool = AtomicBool::new(false);

/// Returns the number of lines that were dropped or cut since the start.
pub fn dropped_lines() -> u64 {
    DROPPED.load(Relaxed)
}

/// Takes each write for one line.
pub(crate) struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        let line_end = IS_IN_LINE.load(Relaxed).then_some(&b"\n"[..]);
        for part in line_end.into_iter().chain(line.chunks(PART_BYTES)) {
            let patience = if IS_STALLED.load(Relaxed) { Timespec::default() } else { PATIENCE };
            let wait = || poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&patience));
            let is_stalled = rustix::io::retry_on_intr(wait) == Ok(0);
            IS_STALLED.store(is_stalled, Relaxed);
            if is_stalled || stderr.write_all(part).is_err() {
                DROPPED.fetch_add(1, Relaxed);
                break;
            }
            IS_IN_LINE.store(!part.ends_with(b"\n"), Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
