//! Deterministic simulation tests on virtual time.

mod cluster;
mod injected_bugs;
mod link;
mod repair_bugs;
