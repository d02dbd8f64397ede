//! Time, file and process utilities shared by the Tidings crates.

#![warn(unreachable_pub)]

pub mod clock;
#[cfg(feature = "database")]
pub mod database;
pub mod disk;
pub mod faults;
pub mod files;
pub mod systemd;
