//! Time, file, process and TLS utilities shared by the Tidings crates.

#![warn(unreachable_pub)]

pub mod clock;
pub mod coalescing;
pub mod disk;
pub mod faults;
pub mod files;
pub mod format;
#[cfg(any(test, feature = "test-util"))]
pub mod frozen;
pub mod identity;
pub mod record_log;
pub mod systemd;
pub mod task;
pub mod text;
pub mod tls;
pub mod volume;
