//! Integration tests: one node or a small cluster on loopback.

mod access;
mod admin;
mod announce;
mod backup;
mod cli;
mod console;
mod default_dir;
mod docs;
mod frozen_rpc;
mod frozen_storage;
mod fuzz;
mod http;
mod install;
mod lan;
mod load;
mod operator;
mod private;
mod probe;
mod reload;
mod slo;
mod status;
mod stored_settings;
mod traces;
mod udp_outcomes;
mod warm_restart;
mod webtorrent;
