//! Polls for conditions, with a timeout.

#![expect(clippy::disallowed_methods, reason = "waits for processes and threads in real time")]

use std::fmt::{Debug, Display};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Timeout for conditions in tests. It detects hangs and is not a latency bound.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `condition` returns true. Panics after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// Polls until `poll` returns a value. Panics after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    wait_for_ok(what, || poll().ok_or("condition not met"))
}

/// Polls until `poll` succeeds. Panics with the last error after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_for_ok<T, E: Display>(what: &str, mut poll: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match poll() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?}: {what}: {error}"),
        }
        sleep(POLL_INTERVAL);
    }
}

/// Polls until `observe` returns `expected`. Panics with the last value after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn assert_converges<T: PartialEq + Debug>(what: &str, expected: T, mut observe: impl FnMut() -> T) {
    wait_for_ok(what, || {
        let found = observe();
        if found == expected { Ok(()) } else { Err(format!("expected {expected:?}, found {found:?}")) }
    });
}
