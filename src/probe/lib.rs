//! Synthetic monitoring for BitTorrent trackers.
//!
//! A [`Round`] announces random peers to a new swarm on each target of a [`Spec`]. The swarm's contents are therefore
//! known, and every response is validated exactly. [`Exporter`] publishes results to Prometheus, [`Checker`] reduces
//! them to a health check, and a [`Survey`] probes every node of a cluster over every transport.

#![warn(unreachable_pub)]

mod check;
mod error;
mod expect;
mod exporter;
mod identity;
mod loss;
mod metrics;
mod module;
mod replication;
mod report;
mod round;
mod session;
mod spec;
mod survey;
mod target;
mod trust;
mod webtorrent;

pub use check::{CheckError, Checker};
pub use error::ProbeError;
pub use exporter::Exporter;
pub use identity::Trace;
pub use round::Round;
pub use session::{Reply, Session};
pub use spec::{Limits, Spec};
pub use survey::{Nodes, Survey};
pub use trust::{TrustError, client_config};
