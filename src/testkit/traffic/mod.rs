//! A client population for long runs. Unlike `tidings load`, it keeps to the announce interval and lets peers expire.

#![expect(clippy::disallowed_methods, reason = "announces in real time")]

mod clients;
mod population;

pub use population::{Activity, Audit, Population, Schedule};
