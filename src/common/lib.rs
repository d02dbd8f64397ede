//! Configuration, telemetry, time and file utilities shared by the Tidings crates.

pub mod clock;
pub mod config;
pub mod faults;
pub mod files;
pub mod slo;
pub mod telemetry;
