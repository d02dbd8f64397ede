//! `tidings load`: a load generator whose peers behave like real ones.
//!
//! `args` checks the command line and makes a `spec` of it. `population` has the peers, `workload` and `verify` decide what
//! they send. `engine` runs each `phase` over `udp` or `http`; `pacer` and `flights` keep the time, `tally` counts, and
//! `report` prints. `live` is the load of `tidings demo`, and `census` finds peers that it has lost.

mod answer;
mod args;
mod census;
mod engine;
mod flights;
mod http;
mod interrupt;
mod job;
mod live;
mod pacer;
mod phase;
mod population;
mod progress;
mod report;
mod run;
mod sockets;
mod spec;
mod tally;
mod timeline;
mod udp;
mod verify;
mod workload;

pub use args::Args;
pub(super) use live::LiveLoad;
