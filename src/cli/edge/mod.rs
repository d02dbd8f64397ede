//! `tidings edge`: keeps traffic away from sites whose tracker does not work, by routes and DNS, and renews the shared
//! certificate.

mod args;
mod certificate;
mod dns;
mod drain;
mod execution;
mod file;
mod follow;
mod play;
mod run;

pub use args::Args;
