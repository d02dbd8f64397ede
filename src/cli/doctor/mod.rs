//! `tidings doctor`: finds what will cause trouble on a host and in its cluster, and says what to do about it.
//!
//! `host`, `network`, `files`, `ports` and `cluster` each gather facts, and then check them without I/O; `report` holds what
//! they find, and `run` puts it all together.

mod args;
mod cluster;
mod files;
mod host;
mod network;
mod ports;
mod report;
mod run;
#[cfg(test)]
mod tests;

pub use args::Args;
