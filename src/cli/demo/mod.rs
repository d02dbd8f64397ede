//! `tidings demo`: a cluster of processes on this machine, with clients, whose nodes and regions can be made to fail.
//!
//! `args` checks the command line, `run` starts everything and waits, and `remote` is what a second terminal runs. `place` is
//! the directory of a demo, `plan` its nodes and addresses, `nodes` their processes (`spawn`), `relay` the network between
//! them, which can be cut. The `stage` carries out requests from `control` and from keys on the `screen`; an `outcome`
//! reports what `clients` saw of it.

mod args;
mod clients;
mod control;
mod cuts;
mod nodes;
mod outcome;
mod place;
mod plan;
mod relay;
mod remote;
mod request;
mod run;
mod screen;
mod spawn;
mod stage;

pub use args::Args;
