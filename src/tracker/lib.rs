//! The path of an announce.
//!
//! A [`frontend`] parses and admits a request, the [`router`] finds the owner of its swarm, and that owner actor, in
//! [`partition`], applies it, replies and replicates the change. `tidings-node` assembles these parts into a server.

#![warn(unreachable_pub)]

pub mod access;
pub mod frontend;
pub mod metadata;
pub mod net;
pub mod outcomes;
pub mod partition;
pub mod private;
pub mod router;
pub mod tables;
pub mod webtorrent;
pub mod workers;
