//! Deterministic simulation tests on virtual time.

mod accounting;
mod cluster;
mod injected_bugs;
mod lifecycle;
mod link;
mod model;
mod repair_bugs;
mod sizing;
mod webtorrent;
mod webtorrent_sweep;
