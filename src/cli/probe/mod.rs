//! `tidings probe`: announces to trackers as clients do, and checks every byte of the answers.
//!
//! `args` checks the command line. A `round` checks each `target` through a `session`, with the peers of `identity` and the
//! answers that `expect` defines; `replication` looks for the peers of one target at the others; `report` prints.
//!
//! As a `service` it answers HTTP with the `outcome` as metrics; the `module` of a request says what to check.

mod args;
mod check;
mod expect;
mod identity;
mod module;
mod outcome;
mod reason;
mod replication;
mod report;
mod round;
mod run;
mod service;
mod session;
mod target;
mod torrent;
mod trust;

pub use args::Args;
pub(super) use args::{Limits, Output, Spec};
pub(super) use check::Checker;
pub(super) use identity::Trace;
pub(super) use session::Session;
pub(super) use trust::client_config;
