//! Deterministic simulation tests on virtual time.

mod repair_faults;
mod seeds;
mod sim_faults;
mod simulated_links;
