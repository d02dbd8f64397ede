//! Waiting for a condition. Tests never wait for a fixed time in which something should have happened, so a busy machine
//! makes them slower but does not fail them.

#![expect(clippy::disallowed_methods, reason = "waits for processes and threads in real time")]

use std::fmt::{Debug, Display};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::figures::is_full;

/// Only what will never happen takes this long.
pub const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);

/// Waits until `holds` returns true.
///
/// # Panics
///
/// If it does not within [`DEADLINE`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}

/// Waits until `look` finds something, and returns it.
///
/// # Panics
///
/// If it does not within [`DEADLINE`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    wait_while(what, || look().ok_or("not yet"))
}

/// Waits while `look` returns a reason to, and returns what it finds then.
///
/// # Panics
///
/// With the last reason, if there still is one after [`DEADLINE`].
#[track_caller]
pub fn wait_while<T, E: Display>(what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        match look() {
            Ok(found) => return found,
            Err(reason) => assert!(Instant::now() < deadline, "still waiting after {DEADLINE:?}: {what}: {reason}"),
        }
        sleep(POLL);
    }
}

/// Checks what holds at once unless the machine is busy: full scale looks once, the quick form waits for it.
///
/// # Panics
///
/// If `look` does not return `expected`.
#[track_caller]
pub fn settles_at<T: PartialEq + Debug>(what: &str, expected: T, mut look: impl FnMut() -> T) {
    wait_while(what, || {
        let found = look();
        assert!(found == expected || !is_full(), "{what}: {found:?} instead of {expected:?}");
        if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
    });
}

/// [`wait_until`] for conditions that have to be awaited.
///
/// # Panics
///
/// If it does not hold within [`DEADLINE`].
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !holds().await {
        assert!(Instant::now() < deadline, "still waiting after {DEADLINE:?}: {what}");
        tokio::time::sleep(POLL).await;
    }
}
