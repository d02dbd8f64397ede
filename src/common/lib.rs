//! Configuration, telemetry, time and file utilities shared by the Tidings crates.

#![warn(unreachable_pub)]

pub mod clock;
pub mod config;
pub mod database;
pub mod faults;
pub mod files;
pub mod http;
pub mod slo;
pub mod systemd;
pub mod telemetry;
